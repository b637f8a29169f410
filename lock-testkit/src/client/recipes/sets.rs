//! Cases for sets of locks.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use lock_core::Capability::Inspect;
use lock_core::backend::Prefixed;
use lock_core::{CancellationToken, Error, LockClient, OwnerToken};
use lock_memory::{Fault, Verb};
use lock_recipes::{LockSet, SetLease};
use tokio::task::JoinSet;

use super::{UNIT, faulty_client};
use crate::base::soak::allow_for_load;
use crate::client::store::{SOON, Store, Verdict, builder, require, ttl};

/// A set acquires its keys in this order.
const KEYS: [&str; 3] = ["a", "b", "c"];

async fn assert_free(locks: &LockClient, keys: &[&str]) {
    for key in keys {
        let left = locks.inspect(*key).await.unwrap();
        assert!(left.is_free(), "the set should have released `{key}`, but it is {left:?}");
    }
}

/// Returns a set of [`KEYS`], and a token that is cancelled when it holds all but the last one.
fn watched_set(
    locks: &LockClient,
    options: impl Fn(usize, lock_core::Acquire) -> lock_core::Acquire + Send + Sync + 'static,
) -> (LockSet, CancellationToken) {
    let at_last_key = CancellationToken::new();
    let next = AtomicUsize::new(0);
    let signal = at_last_key.clone();
    let set = LockSet::new(locks, KEYS).wait_forever().each(move |lock| {
        let index = next.fetch_add(1, Ordering::SeqCst);
        if index == KEYS.len() - 1 {
            signal.cancel();
        }
        options(index, lock)
    });
    (set, at_last_key)
}

fn is_loss_of(key: &str, error: &Error) -> bool {
    error.is_lost() && error.to_string().contains(&format!("`{key}`"))
}

pub(in crate::client) async fn s1_a_set_that_times_out_keeps_no_key(store: &Store) -> Verdict {
    let locks = store.client(&[Inspect]).await?;
    let held = locks.lock("c").acquire().await.unwrap();
    let wait = 25 * UNIT;
    let stalls = store.stalls();
    let began = locks.clock().now();
    let error = LockSet::new(&locks, KEYS).wait_at_most(wait).acquire().await.unwrap_err();
    if error.is_unavailable() {
        stalls.excuse(wait)?;
    }
    assert!(error.is_timed_out() && error.key() == Some("c"), "{error:#}");
    assert!(locks.clock().now().since(began) >= wait, "the set gave up early");
    assert_free(&locks, &KEYS[..2]).await;
    held.release().await.unwrap();
    LockSet::new(&locks, KEYS).acquire().await.unwrap().release().await.unwrap();
    Ok(())
}

pub(in crate::client) async fn s1_a_cancelled_set_keeps_no_key(store: &Store) -> Verdict {
    let locks = store.client(&[Inspect]).await?;
    let held = locks.lock("c").acquire().await.unwrap();
    let (set, at_last_key) = watched_set(&locks, |_, lock| lock);
    let stop = CancellationToken::new();
    let (result, ()) = tokio::join!(set.cancelled_by(stop.clone()).acquire(), async {
        at_last_key.cancelled().await;
        tokio::time::sleep(UNIT).await;
        stop.cancel();
    });
    assert!(result.unwrap_err().is_cancelled());
    assert_free(&locks, &KEYS[..2]).await;
    held.release().await.unwrap();
    LockSet::new(&locks, KEYS).acquire().await.unwrap().release().await.unwrap();
    Ok(())
}

pub(in crate::client) async fn s3_losing_a_key_ends_a_waiting_set(store: &Store) -> Verdict {
    let locks = store.client(&[Inspect]).await?;
    let ttl = ttl(&locks, 50 * UNIT);
    let stalls = store.stalls();
    let owners = KEYS.map(|_| OwnerToken::mint().unwrap());
    let held = locks.lock("c").acquire().await.unwrap();
    let (set, at_last_key) =
        watched_set(&locks, move |index, lock| lock.ttl(ttl).owner_token(owners[index]));

    let steal = async {
        at_last_key.cancelled().await;
        locks.resume("a", owners[0]).await?.release().await
    };
    let (result, stolen) = tokio::join!(set.acquire(), steal);

    let error = result.unwrap_err();
    if stolen.is_err() || !is_loss_of("a", &error) {
        stalls.excuse(ttl)?;
        panic!("releasing `a` behind its back ({stolen:?}) ended the set with: {error:#}");
    }

    held.release().await.unwrap();
    // The set abandoned its wait for `c`, which is undone in the background (guarantee G5). Until
    // then, a queue may still grant it the key.
    locks.drain().await;
    assert_free(&locks, &KEYS).await;
    Ok(())
}

pub(in crate::client) async fn s3_losing_a_key_ends_the_work_of_a_set(store: &Store) -> Verdict {
    let locks = store.client(&[Inspect]).await?;
    let ttl = ttl(&locks, 50 * UNIT);
    let stalls = store.stalls();
    let set = LockSet::new(&locks, ["a", "b"]).each(move |lock| lock.ttl(ttl));

    let work = set.run(async |set: SetLease| {
        let lease = &set.leases()[1];
        let thief = locks.resume(lease.key().clone(), *lease.owner_token()).await.unwrap();
        thief.release().await.unwrap();
        pending::<()>().await;
    });
    let error = work.await.unwrap_err();

    if !is_loss_of("b", &error) {
        stalls.excuse(ttl)?;
        panic!("releasing `b` behind its back ended the work with: {error:#}");
    }
    assert_free(&locks, &["a"]).await;
    Ok(())
}

/// Sets name the same keys of two clients in opposite orders (guarantee S2).
pub(in crate::client) async fn sets_never_deadlock(store: &Store) -> Verdict {
    let client = async |name| {
        let provider = Prefixed::new(store.provider().await, name).unwrap();
        allow_for_load(builder(provider).name(name), SOON).build().unwrap()
    };
    let one = client("one/").await;
    let other = client("other/").await;
    let rounds = store.scaled(if store.is_virtual() { 200 } else { 50 });
    let working = Arc::new(AtomicBool::new(false));

    let mut workers = JoinSet::new();
    for worker in 0..4 {
        let set = match worker % 2 {
            0 => LockSet::new(&one, ["a", "b"]).and(&other, ["a", "b"]),
            _ => LockSet::new(&other, ["b", "a"]).and(&one, ["b", "a", "b"]),
        };
        let working = Arc::clone(&working);
        workers.spawn(async move {
            for _ in 0..rounds {
                let work = async |set: SetLease| {
                    assert!(set.is_held());
                    assert!(!working.swap(true, Ordering::SeqCst), "two sets hold the same keys");
                    tokio::task::yield_now().await;
                    working.store(false, Ordering::SeqCst);
                };
                // A deadlock runs into the timeout of the case.
                set.clone().wait_forever().run(work).await.unwrap();
            }
        });
    }
    workers.join_all().await;
    Ok(())
}

pub(in crate::client) async fn a_set_reports_an_outage_as_unavailable(store: &Store) -> Verdict {
    let (locks, faults) = faulty_client(store).await;
    faults.always(Verb::TryAcquire, Fault::unavailable());
    let error = LockSet::new(&locks, KEYS).wait_at_most(10 * UNIT).acquire().await.unwrap_err();
    assert!(error.is_unavailable(), "{error:#}");
    Ok(())
}

/// The other keys are released at once, and the failed one in the background (guarantee S4).
pub(in crate::client) async fn a_failed_release_leaves_no_key_of_a_set_held(
    store: &Store,
) -> Verdict {
    let (locks, faults) = faulty_client(store).await;
    require(&locks, &[Inspect])?;
    let set = LockSet::new(&locks, KEYS).acquire().await.unwrap();
    faults.next(Verb::Release, 1, Fault::unavailable());
    let _ = set.release().await;
    locks.drain().await;
    assert_free(&locks, &KEYS).await;
    Ok(())
}
