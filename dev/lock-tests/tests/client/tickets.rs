//! Tickets under faults. The client suite has the cases without them.

use std::time::Duration;

use lock_core::backend::{Claim, Ttl};
use lock_core::{Error, LockClient, LockKey, LockProvider as _, OwnerToken, Ticket};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    store: MemoryProvider,
    faults: Faults,
    locks: LockClient,
}

impl World {
    fn new() -> Self {
        let store = MemoryProvider::new();
        let faults = Faults::new();
        Self { locks: LockClient::new(faults.around(store.clone())), store, faults }
    }

    async fn ticket(&self) -> Ticket {
        self.locks.lock("k").ttl(600 * SECOND).acquire().await.unwrap().pass_on().await.unwrap()
    }

    async fn is_free(&self) -> bool {
        self.locks.drain().await;
        self.locks.inspect("k").await.unwrap().is_free()
    }
}

/// Covers H1.
#[tokio::test(start_paused = true)]
async fn lost_responses_neither_spend_a_ticket_nor_duplicate_it() {
    let world = World::new();
    world.faults.next(Verb::HandOver, 2, Fault::LoseAnswer);
    let ticket = world.ticket().await;
    world.faults.next(Verb::HandOver, 2, Fault::LoseAnswer);
    let guard = world.locks.redeem(&ticket).await.unwrap();
    assert_eq!((guard.key().as_str(), guard.ttl()), ("k", 600 * SECOND));
    assert!(world.locks.redeem(&ticket).await.unwrap_err().is_lost());
    guard.release().await.unwrap();
}

/// Covers H1, U1.
#[tokio::test(start_paused = true)]
async fn redemption_with_an_unknown_outcome_is_undone() {
    for is_dropped in [false, true] {
        let world = World::new();
        let ticket = world.ticket().await;
        world.faults.always(Verb::HandOver, Fault::DelayAnswer(60 * SECOND));
        let limit = if is_dropped { SECOND } else { 60 * SECOND };
        let result = timeout(limit, world.locks.redeem(&ticket)).await;
        assert_eq!(result.is_ok_and(|result| result.unwrap_err().is_unavailable()), !is_dropped);
        assert!(world.is_free().await);
    }
}

/// Covers H1.
#[tokio::test(start_paused = true)]
async fn ticket_survives_a_redemption_that_was_never_sent() {
    let world = World::new();
    let ticket = world.ticket().await;
    world.faults.always(Verb::HandOver, Fault::unavailable());
    assert!(world.locks.redeem(&ticket).await.unwrap_err().is_unavailable());
    world.faults.clear();
    assert!(!world.is_free().await);
    world.locks.redeem(&ticket).await.unwrap().release().await.unwrap();
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn lock_that_cannot_be_passed_on_is_released() {
    for fault in [Fault::unavailable(), Fault::LoseAnswer, Fault::Late(3 * SECOND)] {
        let world = World::new();
        let guard = world.locks.lock("k").acquire().await.unwrap();
        let lease = guard.lease();
        world.faults.always(Verb::HandOver, fault);
        let failed = guard.pass_on().await.unwrap_err();
        assert!(failed.error().is_unavailable() && !lease.is_held(), "{failed}");
        assert!(failed.into_guard().is_none());
        sleep(5 * SECOND).await;
        assert!(world.is_free().await);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_live_exclusive_lock_is_passed_on() {
    let world = World::new();
    for lock in [world.locks.lock("r").shared(), world.locks.semaphore("s", 2)] {
        let failed = lock.acquire().await.unwrap().pass_on().await.unwrap_err();
        assert!(failed.error().is_invalid(), "{failed}");
        failed.into_guard().unwrap().release().await.unwrap();
    }
    let guard = world.locks.lock("k").acquire().await.unwrap();
    world.store.expire_now("k");
    assert!(guard.pass_on().await.unwrap_err().is_lost());
}

/// A late copy of the hand-over would give the key to the ticket again.
///
/// Covers H1.
#[tokio::test(start_paused = true)]
async fn owner_token_that_is_used_again_cannot_revive_a_ticket() {
    let world = World::new();
    let token = OwnerToken::from_text("order 7");
    let lock = || world.locks.lock("k").owner_token(token);
    let ticket = lock().acquire().await.unwrap().pass_on().await.unwrap();
    world.locks.redeem(&ticket).await.unwrap().release().await.unwrap();

    drop(lock().acquire().await.map(lock_core::LockGuard::forget));
    let claim = |owner| Claim::new(LockKey::new("k").unwrap(), owner, Ttl::new(SECOND).unwrap());
    let ticket_owner = ticket.expose().rsplit('.').next().unwrap().parse().unwrap();
    let late = world.store.lock(claim(token));
    let _ = late.as_hand_over().unwrap().hand_over(&claim(ticket_owner)).await.unwrap();
    assert!(world.locks.redeem(&ticket).await.is_err_and(|error: Error| error.is_lost()));
}

#[tokio::test(start_paused = true)]
async fn local_waiter_gets_the_key_as_soon_as_another_client_has_used_the_ticket() {
    let world = World::new();
    let guard = world.locks.lock("k").acquire().await.unwrap();
    let waiter = tokio::spawn(world.locks.lock("k").acquire());
    sleep(SECOND).await;
    let ticket = guard.pass_on().await.unwrap();
    let worker = LockClient::new(world.store.clone());
    worker.redeem(&ticket).await.unwrap().run(|_| sleep(10 * SECOND)).await.unwrap();
    let released = Instant::now();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(released.elapsed() < SECOND / 10, "{:?}", released.elapsed());
}

/// A client that redeems its own tickets could otherwise keep the key forever.
///
/// Covers M3.
#[tokio::test(start_paused = true)]
async fn redeeming_does_not_start_a_turn_ahead_of_other_clients() {
    let world = World::new();
    let ticket = world.ticket().await;
    let other = LockClient::new(world.store.clone());
    let earlier = tokio::spawn(other.lock("k").acquire());
    sleep(SECOND).await;
    let later = tokio::spawn(world.locks.lock("k").acquire());
    sleep(SECOND).await;
    world.locks.redeem(&ticket).await.unwrap().release().await.unwrap();
    sleep(SECOND).await;
    assert!(earlier.is_finished() && !later.is_finished());
}

/// Covers H1.
#[tokio::test(start_paused = true)]
async fn passing_on_retries_the_clean_up_after_a_lost_response() {
    let world = World::new();
    world.faults.next(Verb::TryAcquire, 1, Fault::LoseAnswer);
    let guard = world.locks.lock("k").acquire().await.unwrap();

    world.faults.next(Verb::Release, 3, Fault::unavailable());
    let ticket = guard.pass_on().await.unwrap();
    assert_eq!(world.faults.count(Verb::Release), 4);
    world.locks.redeem(&ticket).await.unwrap().release().await.unwrap();
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn lengthened_lock_that_cannot_be_passed_on_is_released_after_an_outage() {
    for limit in [SECOND, 10 * SECOND] {
        let world = World::new();
        let guard = world.locks.lock("k").ttl(10 * SECOND).acquire().await.unwrap();
        guard.renew_to(3_600 * SECOND).await.unwrap();

        world.faults.set_down(true);
        let result = timeout(limit, guard.pass_on()).await;
        assert!(!matches!(result, Ok(Ok(_))));
        sleep(30 * SECOND).await;
        world.faults.set_down(false);
        assert!(world.is_free().await, "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lock_cannot_be_passed_on_after_its_maximum_hold_time() {
    let world = World::new();
    let guard = world.locks.lock("k").max_hold(SECOND).acquire().await.unwrap();
    sleep(2 * SECOND).await;

    let failed = guard.pass_on().await.unwrap_err();
    assert!(failed.is_lost() && failed.to_string().contains("maximum hold time"), "{failed}");
    assert!(world.is_free().await);
}
