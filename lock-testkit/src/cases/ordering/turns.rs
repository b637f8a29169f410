//! Fairness between clients (M3): the order in which their waiters are served, and what happens to
//! a client that is unresponsive or not allowed to queue.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::Signal;
use lock_core::{Backoff, Capability, Error, ErrorKind, Fairness};
use lock_memory::{Fault, Verb};

use crate::cases::support::elapsed;
use crate::subject::Subject;

/// Queues waiters from three clients one at a time, and returns the order in which they were
/// served.
async fn order_of_service(subject: &Subject, fairness: Fairness) -> Vec<usize> {
    let key = subject.key("k");
    let clients = [(); 3].map(|()| subject.faulty_client());
    let holder = clients[0].0.lock(&key).acquire().await.unwrap();
    clients.iter().for_each(|(_, faults)| faults.forget_calls());

    let served = Arc::new(Mutex::new(Vec::new()));
    let mut waiters = Vec::new();
    for number in 0..12 {
        let (client, faults) = &clients[number % clients.len()];
        let acquire = client.lock(&key).fairness(fairness);
        let served = Arc::clone(&served);
        waiters.push(tokio::spawn(async move {
            let guard = acquire.acquire().await.unwrap();
            served.lock().unwrap().push(number);
            guard.release().await.unwrap();
        }));
        subject.pass(subject.units(1) / 4).await;

        // A waiter is in the store's queue once an attempt after its subscription has been
        // rejected.
        let listening = if fairness == Fairness::Fifo { number / clients.len() + 1 } else { 1 };
        let has_joined = || {
            let calls = faults.calls();
            let completed = calls.iter().filter(|call| call.answer.is_some());
            let subscriptions = completed.filter(|call| call.verb == Verb::Subscribe).count();
            let ends_with_attempt = calls
                .last()
                .is_some_and(|call| call.verb == Verb::TryAcquire && call.answer.is_some());
            subscriptions >= listening && ends_with_attempt
        };
        subject.until("the waiter has joined the queue", has_joined).await;
    }

    holder.release().await.unwrap();
    for waiter in waiters {
        waiter.await.unwrap();
    }
    Arc::into_inner(served).unwrap().into_inner().unwrap()
}

/// Under [`Fairness::Fifo`], waiters from several clients are served in arrival order.
pub(crate) async fn m3_fifo_serves_all_clients_in_the_order_of_arrival(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let served = order_of_service(subject, Fairness::Fifo).await;
    let in_order = served.len() == 12 && served.is_sorted();
    assert!(
        in_order,
        "guarantee M3: `Fifo` should serve all 12 waiters in arrival order, but the order was \
         {served:?}"
    );
}

/// Under [`Fairness::Turns`], each client serves its own waiters in arrival order, and none is
/// starved.
pub(crate) async fn m3_turns_serve_each_client_in_the_order_of_arrival(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let served = order_of_service(subject, Fairness::Turns).await;
    for client in 0..3 {
        let own: Vec<_> = served.iter().filter(|number| *number % 3 == client).collect();
        assert!(
            own.len() == 4 && own.is_sorted(),
            "guarantee M3: client {client} should serve its waiters in arrival order, but the \
             order was {own:?}"
        );
    }
}

/// A client that always has waiters does not keep another client out for more than a turn.
pub(crate) async fn m3_a_busy_client_lets_others_have_their_turn(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let busy = subject.client();
    let (other, faults) = subject.faulty_client();
    let key = subject.key("k");

    let served = Arc::new(AtomicU32::new(0));
    let workers: Vec<_> = (0..4)
        .map(|_| {
            let client = busy.clone();
            let key = key.clone();
            let served = Arc::clone(&served);
            tokio::spawn(async move {
                loop {
                    let guard = client.lock(&key).acquire().await.unwrap();
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    served.fetch_add(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    let count = || served.load(Ordering::SeqCst);
    subject.until("the busy client has made progress", || count() > 20).await;

    // A client's first wait may have to open the connection for release notifications.
    other.lock(&key).acquire().await.unwrap().release().await.unwrap();
    for _ in 0..5 {
        faults.forget_calls();
        let waiting = tokio::spawn(other.lock(&key).acquire());

        // The busy client may continue until the other has joined the queue, which can take many
        // holds on a slow machine. A subscription that was interrupted by a retry does not count.
        let has_joined = || {
            let calls = faults.calls();
            let mut completed = calls.iter().filter(|call| call.answer.is_some());
            let joined = completed.any(|call| call.verb == Verb::Subscribe)
                && completed.any(|call| call.verb == Verb::TryAcquire);
            joined || waiting.is_finished()
        };
        subject.until("the waiter has joined the queue", has_joined).await;

        let before = count();
        let began = subject.clock().now();
        let guard = waiting.await.unwrap().unwrap();
        let busy_holds = count() - before;
        let waited = elapsed(subject.clock(), began);
        guard.release().await.unwrap();

        // A turn may have just started, and one more hold may be in progress. On a slow machine,
        // the client may also confirm a grant too late and miss a turn.
        let missed_turns = waited.as_millis() / Signal::CONFIRM_WINDOW.as_millis();
        let turns = 2 + u32::try_from(missed_turns).unwrap_or(u32::MAX);
        let max = turns.saturating_mul(u32::from(Fairness::TURN) + 1);
        assert!(
            busy_holds <= max,
            "guarantee M3: a client queued for `{key}` should wait for at most {max} holds by a \
             busy client, but waited for {busy_holds}, over {waited:?}"
        );
    }

    for worker in workers {
        worker.abort();
    }
}

/// A waiter that is cancelled at the head of the queue is skipped immediately.
pub(crate) async fn g5_bp5_a_cancelled_waiter_at_the_head_is_passed_over(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();

    let clients = [(); 2].map(|()| subject.faulty_client());
    let mut waiters = Vec::new();
    for (client, faults) in &clients {
        let acquire = client.lock(&key).retry(Backoff::fixed(subject.units(15)));
        waiters.push(tokio::spawn(acquire.acquire()));
        // The third request is the attempt that follows the subscription.
        let has_joined = || {
            let calls = faults.calls();
            calls.len() >= 3 && calls.iter().all(|call| call.answer.is_some())
        };
        subject.until("the waiter has joined the queue", has_joined).await;
    }

    let next = waiters.pop().unwrap();
    let head = waiters.pop().unwrap();
    head.abort();
    drop(head.await);
    subject
        .until("the cancelled waiter has left the queue", || clients[0].1.count(Verb::Release) >= 1)
        .await;
    subject.pass(subject.units(1) / 10).await;

    let freed = subject.clock().now();
    holder.release().await.unwrap();
    drop(next.await.unwrap().unwrap());
    let waited = elapsed(subject.clock(), freed);
    assert!(
        waited < subject.units(5),
        "guarantee G5: a cancelled waiter should not delay the next one, which waited {waited:?}"
    );
}

/// A client that misses all its notifications is skipped within one confirmation window, and still
/// gets the key eventually.
pub(crate) async fn n1_bp5_a_client_that_hears_nothing_is_served_later(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (builder, faults) = subject.faulty_builder();
    let deaf = builder.retry(Backoff::fixed(subject.units(4))).build().unwrap();
    faults.always(Verb::Subscribe, Fault::MuteSubscription);
    let other = subject.client();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();

    // It may retry just as the queue grants it the key, so it releases immediately to stay out of
    // the way.
    let acquire = deaf.lock(&key).acquire();
    let first = tokio::spawn(async move { acquire.await?.release().await });
    subject.until("the waiter has retried", || faults.count(Verb::TryAcquire) >= 2).await;
    let second = tokio::spawn(other.lock(&key).acquire());
    subject.pass(subject.units(1) / 4).await;

    let freed = subject.clock().now();
    holder.release().await.unwrap();
    second.await.unwrap().unwrap().release().await.unwrap();
    let waited = elapsed(subject.clock(), freed);
    let max = Signal::CONFIRM_WINDOW + subject.units(5);
    assert!(
        waited < max,
        "guarantee M3: an unresponsive waiter should be skipped within {max:?}, but the next one \
         waited {waited:?}"
    );
    first.await.unwrap().unwrap();
}

/// A waiter without permission to queue falls back to polling.
pub(crate) async fn w3_a_waiter_that_may_not_queue_polls(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let short = subject.units(1) / 5;
    // The subscription must open before the delay elapses, so that the next attempt tries to queue.
    let long = subject.units(2);
    for (verb, delay) in [(Verb::Subscribe, short), (Verb::TryAcquire, long)] {
        let (builder, faults) = subject.faulty_builder();
        let client = builder.retry(Backoff::fixed(delay)).build().unwrap();
        let key = subject.key(&format!("{verb:?}"));
        let holder = subject.client().lock(&key).acquire().await.unwrap();

        let denied = Fault::Fail(Error::new(ErrorKind::Denied, "injected: no permission to queue"));
        match verb {
            Verb::Subscribe => faults.always(verb, denied),
            // The first attempt is a plain one. The second tries to queue and is replaced by a
            // plain one.
            _ => {
                faults.next(verb, 1, Fault::DelayAnswer(Duration::ZERO));
                faults.next(verb, 1, denied);
            }
        }

        let waiter = tokio::spawn(client.lock(&key).acquire());
        subject.until("the waiter is polling", || faults.count(Verb::TryAcquire) >= 4).await;
        holder.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();

        let times = faults.count(Verb::Subscribe);
        assert!(
            times <= 2,
            "guarantee W2: a denied subscription should be tried at most twice, but was tried \
             {times} times"
        );
    }
}
