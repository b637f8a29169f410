//! Waiting: bounded time (W1), bounded load (W2) and accurate errors (W3).

use std::error::Error as _;
use std::time::Duration;

use lock_core::backend::Effect;
use lock_core::{Backoff, Capability, Error, ErrorKind};
use lock_memory::{Fault, Verb};
use tokio_util::sync::CancellationToken;

use crate::base::skip::SkipKind;
use crate::cases::support::check::assert_kind;
use crate::cases::support::{each, elapsed, expect_held};
use crate::subject::Subject;

/// A waiter gets a key that is released while it waits.
pub(crate) async fn w1_bl20_a_waiter_gets_a_key_that_is_released_in_time(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    // Hold the key from another client, because a release in the same client wakes the waiter
    // directly.
    let holder = subject.client().lock(&key).acquire().await.unwrap();
    let waiting = client.lock(&key).wait_at_most(subject.units(20)).acquire();
    let (waited, ()) = tokio::join!(waiting, async {
        subject.pass(subject.units(1)).await;
        holder.release().await.unwrap();
    });
    drop(waited.unwrap());
}

/// A final attempt is made at the deadline, even if the backoff delay is longer.
pub(crate) async fn w1_bl21_a_last_attempt_is_made_at_the_deadline(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    faults.next(Verb::Subscribe, 1_000, Fault::MuteSubscription);
    let client = builder.retry(Backoff::fixed(subject.units(1_000))).build().unwrap();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();

    let waiting = client.lock(&key).wait_at_most(subject.units(4)).acquire();
    // One attempt before subscribing, and another afterwards if the store has hints.
    let initial_attempts = if subject.has(Capability::Hints) { 2 } else { 1 };
    let (outcome, ()) = tokio::join!(waiting, async {
        subject
            .until("the waiter has made its initial attempts", || {
                faults.count(Verb::TryAcquire) >= initial_attempts
            })
            .await;
        holder.release().await.unwrap();
    });

    match outcome {
        Ok(guard) => drop(guard),
        // The final attempt was made, but a momentarily slow store responded too late.
        Err(error) => {
            let attempts = faults.calls().into_iter().filter(|call| call.verb == Verb::TryAcquire);
            let last = attempts.skip(initial_attempts).last();
            assert!(
                !subject.is_exact() && last.is_some_and(|call| call.answer.is_none()),
                "guarantee W1: a final attempt at the deadline should find `{key}` free, but got: \
                 {error}"
            );
        }
    }
}

/// A wait ends at its deadline rather than a backoff delay later, and the error reports the
/// attempts.
pub(crate) async fn w1_bl22_a_wait_does_not_overshoot(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let _holder = client.lock(&key).acquire().await.unwrap();

    let started = subject.clock().now();
    let wait = subject.units(2);
    let backoff = Backoff::fixed(subject.units(3) / 2);
    let error = client.lock(&key).wait_at_most(wait).retry(backoff).acquire().await.unwrap_err();
    let waited = elapsed(subject.clock(), started);

    assert_kind(&error, ErrorKind::TimedOut, "another owner holds the key");
    assert!(
        waited >= wait,
        "guarantee W1: the wait should last {wait:?}, but ended after {waited:?}"
    );
    let timeout = if subject.is_exact() { wait } else { wait + Duration::from_secs(5) };
    assert!(
        waited <= timeout,
        "guarantee W1: the wait should end after {wait:?}, but took {waited:?}"
    );

    let effort = error.effort().unwrap();
    assert!(
        effort.attempts >= 2 && effort.waited >= wait,
        "guarantee W3: the error should report at least 2 attempts over at least {wait:?}, but \
         got {effort:?}"
    );
    let message = error.to_string();
    assert!(
        message.contains(key.as_str()) && message.contains("attempts: "),
        "guarantee W3: the error should name `{key}` and the number of attempts, but got: \
         {message}"
    );
}

/// Even the first attempt of a bounded wait times out soon after the deadline: within half a second
/// while the backend's latency is unknown, and sooner once it has responded quickly.
pub(crate) async fn w1_a_wait_for_a_frozen_backend_ends_soon_after_its_deadline(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    let client = builder.request_timeout(subject.units(60)).build().unwrap();
    let wait = Duration::from_millis(300);
    let slack = Duration::from_millis(if subject.is_exact() { 1 } else { 5_000 });

    let wait_while_frozen = async || {
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(subject.units(60)));
        let started = subject.clock().now();
        let acquire = client.lock(subject.key("k")).ttl(subject.long());
        let error = acquire.wait_at_most(wait).acquire().await.unwrap_err();
        assert_kind(&error, ErrorKind::Unavailable, "the store did not respond");
        elapsed(subject.clock(), started)
    };
    let assert_soon = |waited: Duration, grace: u64| {
        assert!(
            waited <= wait + Duration::from_millis(grace) + slack,
            "guarantee W1: the wait should end within {wait:?} plus a grace period of {grace} ms, \
             but took {waited:?}"
        );
    };

    assert_soon(wait_while_frozen().await, 500);
    client.lock(subject.key("other")).acquire().await.unwrap().release().await.unwrap();
    assert_soon(wait_while_frozen().await, 100);
}

/// The final attempt gets as long as the backend needs, so a key that was free in time is granted.
pub(crate) async fn w1_a_slow_backend_answers_the_last_attempt(subject: &Subject) {
    // The grace period is at most one second (guarantee W1), and includes the delay injected below.
    if subject.latency() > Duration::from_millis(750) {
        return subject
            .skip(SkipKind::Slow, "a round trip takes longer than the grace period allows");
    }

    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();

    // The grace period is twice the latency, so the delay is also the margin for the store. Where
    // possible, it exceeds the 250 ms below which the runner does not count a request as slow.
    let ms = Duration::from_millis;
    let delay = ms(750).saturating_sub(subject.latency()).min(subject.units(1));
    faults.next(Verb::TryAcquire, 1_000, Fault::DelayAnswer(delay.clamp(ms(120), ms(300))));
    faults.next(Verb::Subscribe, 1_000, Fault::unavailable()); // no release notifications

    let long_backoff = Backoff::fixed(subject.units(60));
    let waiting = client.lock(&key).wait_at_most(subject.units(2)).retry(long_backoff).acquire();
    let (guard, ()) = tokio::join!(waiting, async {
        subject.pass(subject.units(1)).await;
        holder.release().await.unwrap();
    });
    drop(guard.unwrap());
}

/// A final attempt with no response does not prove that the key was still held, so the error says
/// only what is known.
pub(crate) async fn w3_a_last_attempt_without_an_answer_is_reported_as_that(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let _holder = subject.client().lock(&key).acquire().await.unwrap();

    faults.next(Verb::Subscribe, 1_000, Fault::unavailable());
    let long_backoff = Backoff::fixed(subject.units(60));
    let waiting = client.lock(&key).wait_at_most(subject.units(2)).retry(long_backoff).acquire();
    let (error, ()) = tokio::join!(async { waiting.await.unwrap_err() }, async {
        subject
            .until("the waiter has made an attempt", || faults.count(Verb::TryAcquire) >= 1)
            .await;
        faults.next(Verb::TryAcquire, 1, Fault::DelayAnswer(subject.units(60)));
    });

    assert_kind(&error, ErrorKind::TimedOut, "another owner held the key at first");
    let message = error.to_string();
    assert!(
        message.contains("got no response within") && message.contains(" ago: "),
        "guarantee W3: the error should say that the final attempt got no response and what the \
         previous one found, but got: {message}"
    );
}

/// The TTL starts at the grant, so a long wait does not reduce it.
pub(crate) async fn t1_bl23_waiting_does_not_shorten_the_lease(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).acquire().await.unwrap();
    let ttl = subject.units(10);
    let waiting = client.lock(&key).ttl(ttl).acquire();
    let (guard, ()) = tokio::join!(waiting, async {
        subject.pass(subject.units(8)).await;
        holder.release().await.unwrap();
    });
    let guard = guard.unwrap();
    let left = guard.held_until().unwrap().since(client.clock().now());
    assert!(
        left > ttl / 2,
        "guarantee T1: the TTL of {ttl:?} should start at the grant, but only {left:?} is left"
    );
}

/// A waiter retries as soon as the holder's lease expires.
pub(crate) async fn w1_an_expired_holder_is_succeeded_at_once(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    client.lock(&key).ttl(subject.units(2)).acquire().await.unwrap().forget();
    let started = subject.clock().now();
    if expect_held(&subject.lock(&key, subject.long())).await.is_none() {
        // Without a remaining time, a waiter just follows its retry strategy.
        return subject.unsupported("the store does not report the remaining time");
    }

    let long_backoff = Backoff::fixed(subject.units(30));
    let late = subject.lateness();
    let waiting = client.lock(&key).wait_at_most(subject.units(30) + late).retry(long_backoff);
    drop(waiting.acquire().await.unwrap());
    let waited = elapsed(subject.clock(), started);
    assert!(
        waited < subject.units(20) + late,
        "guarantee W1: a waiter should retry when the holder's lease expires, but took {waited:?}"
    );
}

/// Contention, a timeout, cancellation and exhausted retries produce distinguishable errors, each
/// reporting its attempts.
pub(crate) async fn w3_bl41_each_way_to_give_up_has_its_own_kind(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let _holder = client.lock(&key).acquire().await.unwrap();

    let expect = |error: &Error, kind, attempts, why| {
        assert_kind(error, kind, why);
        let effort = error.effort();
        assert!(
            effort.is_some_and(|effort| effort.attempts >= attempts),
            "guarantee W3: the error should report at least {attempts} attempts, but got {error:?}"
        );
    };

    let rejected = client.lock(&key).try_acquire().await.unwrap_err();
    expect(&rejected, ErrorKind::Contended, 1, "another owner holds the key");

    let contended = client.lock(&key).no_wait().acquire().await.unwrap_err();
    subject.assert_remaining(contended.remaining(), subject.long());
    expect(&contended, ErrorKind::Contended, 1, "`no_wait` was set");

    let two_retries = Backoff::fixed(Duration::from_millis(1)).max_retries(2);
    let exhausted = client.lock(&key).retry(two_retries).acquire().await.unwrap_err();
    expect(&exhausted, ErrorKind::Contended, 3, "both retries were used up");

    let timed_out = client.lock(&key).wait_at_most(subject.units(1)).acquire().await.unwrap_err();
    expect(&timed_out, ErrorKind::TimedOut, 1, "the wait timed out");

    let token = CancellationToken::new();
    let waiting = client.lock(&key).wait_forever().cancelled_by(token.clone()).acquire();
    let (cancelled, ()) = tokio::join!(waiting, async {
        subject.pass(subject.units(1)).await;
        token.cancel();
    });
    expect(
        &cancelled.unwrap_err(),
        ErrorKind::Cancelled,
        1,
        "the cancellation token was triggered",
    );
}

/// An unreachable backend is reported as unavailable, with the cause, in bounded time.
pub(crate) async fn w3_bl40_a_dead_backend_is_unavailable_not_contended(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    let cause = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
    let dead = Error::new(ErrorKind::Unavailable, "gone").with_source(cause);
    faults.next(Verb::TryAcquire, 100_000, Fault::Fail(dead.with_effect(Effect::NotApplied)));
    let client = builder.unavailable_after(subject.units(2)).build().unwrap();

    let started = subject.clock().now();
    let error = client.lock(subject.key("k")).wait_forever().acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "the store is down");
    let has_cause = error.source().is_some_and(|cause| cause.is::<std::io::Error>());
    assert!(
        has_cause,
        "guarantee W3: the error should have the I/O error as its source, but got {error:?}"
    );

    let attempts = |error: &Error| error.effort().map(|effort| effort.attempts);
    assert!(
        attempts(&error) > Some(1),
        "guarantee W3: an unreachable store should be retried, but got {error:?}"
    );
    let waited = elapsed(subject.clock(), started);
    let max = subject.units(20);
    assert!(
        waited < max,
        "guarantee W3: an unreachable store should be reported within {max:?}, but took {waited:?}"
    );

    let error = client.lock(subject.key("k")).try_acquire().await.unwrap_err();
    assert_kind(&error, ErrorKind::Unavailable, "the store is down");
    assert!(
        attempts(&error) == Some(1),
        "guarantee W3: `try_acquire` should make exactly one attempt, but got {error:?}"
    );
}

/// A permanent error from the backend ends the wait immediately.
pub(crate) async fn w3_bl19_a_refusing_backend_ends_the_wait_at_once(subject: &Subject) {
    for kind in
        [ErrorKind::Denied, ErrorKind::Misconfigured, ErrorKind::Foreign, ErrorKind::Corrupt]
    {
        let (client, faults) = subject.faulty_client();
        faults.next(Verb::TryAcquire, 1, Fault::Fail(Error::new(kind, "refused")));
        let error = client.lock(subject.key("k")).wait_forever().acquire().await.unwrap_err();
        assert_kind(&error, kind, "the store returned that error");
        let tries = faults.count(Verb::TryAcquire);
        assert!(
            tries == 1,
            "guarantee W3: {kind:?} should end the wait after the first attempt, but there were \
             {tries}"
        );
    }
}

/// An acquisition survives a transient failure.
pub(crate) async fn w3_a_passing_failure_is_survived(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    faults.next(Verb::TryAcquire, 3, Fault::unavailable());
    let guard = client.lock(subject.key("k")).acquire().await.unwrap();
    guard.release().await.unwrap();
    let tries = faults.count(Verb::TryAcquire);
    assert!(
        tries == 4,
        "guarantee W3: three failures and a grant should take 4 attempts, but took {tries}"
    );
}

/// Two hundred waiters in one client each make a first and a final attempt, and in between cost the
/// backend no more than a single waiter.
pub(crate) async fn w2_bl42_200_waiters_do_not_flood_the_backend(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let key = subject.key("k");
    let holder = subject.client().lock(&key).ttl(subject.long());
    let holder = holder.acquire().await.unwrap();

    // Wait longer on a slow machine, where some waiters would otherwise get no response at all and
    // correctly report the store as unavailable.
    let started = subject.clock().now();
    each(0..200, |_| {
        let probe = subject.lock(&key, subject.long());
        async move { expect_held(&probe).await }
    })
    .await;
    let wait = subject.units(4).max(elapsed(subject.clock(), started) * 4);

    let started = subject.clock().now();
    let waiters: Vec<_> = (0..200)
        .map(|_| {
            let acquire = client.lock(&key).wait_at_most(wait).retry(Backoff::fixed(wait / 20));
            tokio::spawn(async move { acquire.acquire().await.map(drop) })
        })
        .collect();
    for waiter in waiters {
        let error = waiter.await.unwrap().unwrap_err();
        assert_kind(&error, ErrorKind::TimedOut, "another client holds the key");
    }

    let waits = elapsed(subject.clock(), started).as_secs_f64() / wait.as_secs_f64();
    let tries = faults.count(Verb::TryAcquire) as f64;
    // If the deadlines differ, a waiter may briefly reach the head of the local queue before its
    // own.
    assert!(
        tries <= 200.0 * (4.0 + waits),
        "guarantee W2: 200 waiters in one client should poll like one, apart from their first and \
         final attempts, but made {tries} requests in {waits:.1} wait periods"
    );
    drop(holder); // the store may still be busy with the final attempts
}

/// Waiters in a client's local queue are served in turn, and a retry limit also applies while they
/// are queued.
pub(crate) async fn w2_every_waiter_in_line_is_served_or_gives_up_as_it_wished(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let holder = client.lock(&key).acquire().await.unwrap();
    let waiters: Vec<_> = (0..20)
        .map(|_| {
            let acquire = client.lock(&key).wait_forever();
            tokio::spawn(async move { acquire.run(|_| async {}).await })
        })
        .collect();

    let short = Backoff::fixed(subject.units(1) / 10).max_retries(3);
    let exhausted = client.lock(&key).wait_forever().retry(short).acquire().await.unwrap_err();
    assert_kind(&exhausted, ErrorKind::Contended, "all three retries were used up");

    holder.release().await.unwrap();
    for waiter in waiters {
        waiter.await.unwrap().unwrap();
    }
}

/// When the backend fails, all waiters in the local queue get the error together rather than one
/// after another.
pub(crate) async fn w3_a_dead_backend_is_reported_to_everybody_in_line(subject: &Subject) {
    let (builder, faults) = subject.faulty_builder();
    let client = builder.unavailable_after(subject.units(2)).build().unwrap();
    let key = subject.key("k");
    let _holder = subject.client().lock(&key).acquire().await.unwrap();

    let waiters: Vec<_> = (0..50)
        .map(|_| {
            let acquire = client.lock(&key).wait_forever();
            tokio::spawn(async move { acquire.acquire().await.map(drop) })
        })
        .collect();
    subject
        .until("the first waiter has made an attempt", || faults.count(Verb::TryAcquire) >= 1)
        .await;
    subject.pass(subject.units(1)).await; // let the others queue behind it

    faults.next(Verb::TryAcquire, 100_000, Fault::unavailable());
    let died = subject.clock().now();
    for waiter in waiters {
        let error = waiter.await.unwrap().unwrap_err();
        assert_kind(&error, ErrorKind::Unavailable, "the store is down");
    }

    // The first waiter notices the outage at its next poll.
    let max = subject.units(12) + client.info().poll_interval();
    let took = elapsed(subject.clock(), died);
    assert!(
        took < max,
        "guarantee W3: all 50 waiters should get the error within {max:?}, but took {took:?}"
    );
}
