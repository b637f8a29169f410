//! Waiters that follow a record through a watch, and what they do when it fails.

use std::assert_matches;
use std::time::Duration;

use lock_core::LockProvider;
use lock_core::backend::{Attempt, Claim, Signal};
use tokio::time::{sleep, timeout};

use crate::api::{Api, Options, Requests, Watches, ms, secs};
use crate::queue::{hold, wait};

/// Slows down the client's own retries, so that only the follower can wake a waiter in time.
const SLOW: Duration = secs(600);

/// Covers N1.
#[tokio::test(start_paused = true)]
async fn only_the_release_wakes_a_waiter() {
    for (queues, expected) in [(false, Signal::Hint), (true, Signal::Granted)] {
        let api = Api::start();
        let holder = api.connect(Options::default()).locks.lock("k").ttl(secs(3));
        let holder = holder.acquire().await.unwrap();
        let claim = Claim::mint("k", secs(30)).unwrap();
        let lock = api.connect(Options::watching()).provider.lock(claim);
        let queue = lock.as_queue().unwrap();
        let mut signals = queue.subscribe().await.unwrap();
        let attempt =
            if queues { queue.try_acquire_or_enqueue() } else { queue.try_acquire_or_listen() };
        assert_matches!(attempt.await.unwrap(), Attempt::Held(_));
        assert_eq!(timeout(secs(100), signals.next()).await.ok(), None);

        holder.release().await.unwrap();
        assert_eq!(timeout(ms(1), signals.next()).await.ok(), Some(Some(expected)));
    }
}

/// It extends its place twice a minute, and reads the record before and after that.
#[tokio::test(start_paused = true)]
async fn a_watching_standby_sends_few_requests_and_none_once_it_has_left() {
    let api = Api::start();
    let _holder = hold(&api.connect(Options::default())).await;
    let standby = api.connect(Options { poll_interval: SLOW, ..Options::watching() });
    let waiter = wait(&standby).await;
    standby.take_requests();
    sleep(secs(300)).await;
    assert_eq!(standby.take_requests(), Requests { reads: 20, writes: 10, watches: 0 });

    waiter.abort();
    sleep(secs(5)).await;
    standby.take_requests();
    sleep(secs(300)).await;
    assert_eq!(standby.take_requests(), Requests::default());
}

/// Covers N1.
#[tokio::test(start_paused = true)]
async fn waiters_poll_while_the_watch_fails() {
    for (watches, started) in [(Watches::AreDenied, 2), (Watches::End, 51), (Watches::Hang, 3)] {
        let api = Api::start();
        let holder = hold(&api.connect(Options::default())).await;
        let process = api.connect(Options { watches, poll_interval: SLOW, ..Options::default() });
        let waiter = wait(&process).await;
        sleep(secs(101)).await;
        let requests = process.take_requests();
        assert!(requests.watches == started && requests.reads < 350, "{watches:?}: {requests:?}");

        holder.release().await.unwrap();
        assert!(timeout(ms(510), waiter).await.is_ok(), "{watches:?}");
    }
}

/// Covers N1.
#[tokio::test(start_paused = true)]
async fn a_watch_that_goes_silent_is_replaced() {
    let api = Api::start();
    let holder = hold(&api.connect(Options::default())).await;
    let watches = Watches::GoSilent;
    let process = api.connect(Options { watches, poll_interval: SLOW, ..Options::default() });
    let waiter = wait(&process).await;
    // The waiter last read the record when it extended its place, at 30 seconds.
    sleep(secs(35)).await;
    holder.release().await.unwrap();
    assert!(timeout(secs(11), waiter).await.is_ok());
}
