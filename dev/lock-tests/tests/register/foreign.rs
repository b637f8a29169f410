//! Another lock library that uses the same objects.

use std::assert_matches;

use lock_core::LockProvider;
use lock_core::backend::{Attempt, Claim, Signal};
use tokio::time::{Instant, sleep, timeout};

use crate::api::{Api, Options, ms, name, secs};
use crate::queue::{hold, wait};
use crate::server::DAY;

/// Covers X1.
#[tokio::test(start_paused = true)]
async fn waiters_write_nothing_until_the_foreign_lease_expires() {
    let api = Api::start();
    let began = Instant::now();
    api.set_foreign("k", Some(secs(100)));
    let process = api.connect(Options::watching());
    let waiter = wait(&process).await;
    let occupancy = process.locks.inspect("k").await.unwrap();
    assert_eq!(occupancy.holders()[0].metadata().as_bytes(), b"scheduler-1");
    sleep(secs(99)).await;
    assert_eq!(process.take_requests().writes, 0);

    let _guard = waiter.await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 100);
}

/// Covers X1.
#[tokio::test(start_paused = true)]
async fn a_foreign_takeover_is_a_loss_and_stays_in_place() {
    let api = Api::start();
    let process = api.connect(Options::default());
    let guard = hold(&process).await;
    api.set_foreign("k", Some(secs(100)));
    assert!(guard.renew().await.unwrap_err().is_lost());
    assert!(process.locks.lock("k").try_acquire().await.unwrap_err().is_held_by_another());

    api.set_foreign("k", None);
    assert!(process.locks.inspect("k").await.unwrap().is_free());
}

/// Covers X1.
#[tokio::test(start_paused = true)]
async fn the_other_library_sees_our_holder() {
    let api = Api::start();
    let holder = || api.state().objects[&name("k")].holder;
    let lock = api.connect(Options::default()).locks.lock("k").ttl(secs(30)).no_renewal();
    let guard = lock.acquire().await.unwrap();
    let own = holder().unwrap();
    assert_eq!((own.is_writer, own.as_of, own.remaining), (true, api.now(), secs(30)));

    // A waiter's write must neither change the holder nor extend its lease.
    sleep(secs(10)).await;
    let waiter = wait(&api.connect(Options::default())).await;
    let seen = holder().unwrap();
    assert_eq!((seen.owner, seen.is_writer), (own.owner, false));
    assert_eq!(seen.as_of + seen.remaining, own.as_of + own.remaining);

    guard.release().await.unwrap();
    waiter.await.unwrap().release().await.unwrap();
    assert_eq!(holder(), None);
}

/// The other library never changes the record, so all of its releases look alike.
///
/// Covers N1.
#[tokio::test(start_paused = true)]
async fn every_foreign_release_wakes_the_waiter() {
    let api = Api::start();
    let lock = api.connect(Options::watching()).provider.lock(Claim::mint("k", DAY).unwrap());
    let queue = lock.as_queue().unwrap();
    let mut signals = queue.subscribe().await.unwrap();
    for _ in 0..3 {
        api.set_foreign("k", Some(DAY));
        assert_matches!(queue.try_acquire_or_enqueue().await.unwrap(), Attempt::Held(_));
        assert_eq!(timeout(secs(1), signals.next()).await.ok(), None);
        api.set_foreign("k", None);
        assert_eq!(timeout(ms(1), signals.next()).await.ok(), Some(Some(Signal::Hint)));
    }
}

/// Covers G5, X1.
#[tokio::test(start_paused = true)]
async fn the_sweep_spares_objects_of_the_other_library() {
    let api = Api::start();
    let process = api.connect(Options::default());
    for key in ["ours", "taken over"] {
        process.locks.lock(key).acquire().await.unwrap().release().await.unwrap();
    }
    api.set_foreign("taken over", Some(secs(10)));
    api.set_foreign("theirs", None);
    sleep(2 * DAY).await;
    api.connect(Options::default()).provider.sweep().await;
    assert!(api.state().objects.keys().eq(&[name("taken over"), name("theirs")]));
}
