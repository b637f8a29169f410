//! Cases in which a fault in one place must not cost healthy holders their locks.

use std::time::Duration;

use lock_core::Capability::SharedLocks;
use lock_core::{Acquire, CancellationToken, LockClient, LockGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::store::{SOON, Store, Verdict, builder, ms, needs, patient, require, ttl};
use crate::base::skip::{Skip, SkipKind};

/// The TTL of the locks that must survive for longer than one lease.
const TTL: Duration = Duration::from_secs(10);

/// A burst fills the client's pool, and then all of its connections go silent while new ones work.
/// A client that tries the idle connections one by one runs out of time.
///
///
pub(super) async fn silent_connections_cost_no_lock(store: &Store) -> Verdict {
    /// One timeout reveals the silence. The others allow for a store that is slow to connect to.
    const MAX_FAILURES: u32 = 4;
    let blackhole = store.server.blackhole();
    let blackhole = blackhole.ok_or_else(|| needs("`ClientSubject::blackhole_with`"))?;
    let locks = builder(store.provider().await).request_timeout(SOON).unavailable_after(3 * SOON);
    let locks = locks.build().unwrap();
    let stalls = store.stalls();
    drop(acquire_all(100, |job| locks.lock(format!("job/{job}"))).await);
    locks.drain().await;
    let request = LockClient::DEFAULT_REQUEST_TIMEOUT;
    let ttl = ttl(&locks, 2 * SOON);
    let lock = locks.lock("held").ttl(ttl).no_renewal().renewal_timeout(request);
    let guard = lock.acquire().await.unwrap();

    blackhole.await;
    let mut failures = 0;
    while let Err(error) = guard.renew().await {
        failures += 1;
        if failures > MAX_FAILURES {
            stalls.excuse(request * MAX_FAILURES)?;
            panic!(
                "{failures} renewals failed although new connections work, the last with: {error:#}"
            );
        }
    }
    guard.release().await.expect("a release should not use one of the silent connections");
    let next = locks.lock("held").wait_at_most(3 * SOON).acquire().await;
    drop(next.expect("acquisitions should use new connections too"));
    Ok(())
}

/// Readers far from the store renew and release while nearby readers keep changing the same key.
/// With plain compare-and-swap, the distant ones would lose every race.
///
/// Covers M2.
pub(super) async fn distant_readers_keep_their_locks(store: &Store) -> Verdict {
    let mut distant = Vec::new();
    let mut near = Vec::new();
    for _ in 0..4 {
        distant.push(patient(store.distant_provider().await?));
        near.push(store.client(&[SharedLocks]).await?);
    }
    let ttl = ttl(&near[0], TTL);
    let stalls = store.stalls();
    let over = CancellationToken::new();

    let mut guards = Vec::new();
    for locks in &distant {
        guards.push(locks.lock("read").shared().ttl(ttl).acquire().await.unwrap());
    }

    let mut visitors = JoinSet::new();
    for locks in near {
        let over = over.clone();
        visitors.spawn(async move {
            let mut visits = 0_u32;
            while !over.is_cancelled() {
                let reader = locks.lock("read").shared().wait_at_most(SOON);
                reader.run(async |_| sleep(ms(10)).await).await.unwrap();
                sleep(ms(10)).await;
                visits += 1;
            }
            visits
        });
    }

    tokio::time::sleep(ttl + ttl / 10).await;
    let kept = release_all(store, guards, ttl, "distant readers").await;
    over.cancel();
    kept?;

    // The case proves little unless the nearby readers kept the key busy.
    let visits: u32 = visitors.join_all().await.into_iter().sum();
    if visits < 50 {
        stalls.excuse(ttl)?;
        let reason = format!("the nearby readers took the key only {visits} times");
        return Err(Skip { kind: SkipKind::Inconclusive, reason });
    }
    Ok(())
}

/// A key with more readers and waiters than the client has connections is blocked in the store.
/// Other keys stay usable, and abandoned requests do not pile up as sessions on the server.
///
/// Covers M2, R-25.
pub(super) async fn a_blocked_key_delays_no_other_key(store: &Store) -> Verdict {
    let key = format!("{}blocked", store.prefix);
    let stall = |on| store.server.stall(&key, on);
    let (block, unblock) =
        stall(true).zip(stall(false)).ok_or_else(|| needs("`ClientSubject::stall_with`"))?;
    let sessions =
        || store.server.sessions().ok_or_else(|| needs("`ClientSubject::sessions_with`"));
    let (max_sessions, _) = sessions()?;

    let locks = persistent(store).await;
    require(&locks, &[SharedLocks])?;
    let long = ttl(&locks, SOON);
    let ttl = ttl(&locks, TTL);
    let stalls = store.stalls();
    let reader = |_| locks.lock("blocked").shared().ttl(long).renew_every(ttl / 10);
    let _readers = acquire_all(30, reader).await;
    let other = |number| locks.lock(format!("other/{number}")).ttl(ttl);
    let others = acquire_all(store.scaled(50), other).await;

    block.await;
    let began = Instant::now();
    let mut impatient = JoinSet::new();
    let mut over_limit = 0;
    while began.elapsed() < ttl + ttl / 10 {
        for _ in 0..3 {
            impatient.spawn(locks.lock("blocked").shared().wait_at_most(ms(100)).acquire());
        }
        if let Err(error) = locks.lock("free").wait_at_most(ttl).acquire().await {
            stalls.excuse(ttl)?;
            panic!("a free key could not be acquired while another was blocked: {error:#}");
        }

        // A session that the client has just closed may still be listed.
        let open = sessions()?.1.await;
        over_limit = if open > max_sessions { over_limit + 1 } else { 0 };
        assert!(over_limit < 5, "the client has {open} sessions, but its limit is {max_sessions}");
        sleep(ms(250)).await;
    }

    let kept = release_all(store, others, ttl, "locks on other keys").await;
    unblock.await;
    kept
}

/// The store freezes while hundreds of renewals compete for the client's request slots. Their
/// timeouts must not pass for responses, which would keep other calls waiting for a slot.
///
/// Covers G4, R-13.
pub(super) async fn calls_time_out_while_the_store_is_frozen(store: &Store) -> Verdict {
    let mute = |on| store.server.mute(on);
    let (freeze, thaw) =
        mute(true).zip(mute(false)).ok_or_else(|| needs("`ClientSubject::mute_with`"))?;
    let locks = persistent(store).await;
    let request = LockClient::DEFAULT_REQUEST_TIMEOUT;
    let ttl = ttl(&locks, SOON);
    let held = |number| locks.lock(format!("held/{number}")).ttl(ttl).renewal_timeout(request / 2);
    let mut guards = acquire_all(store.scaled(300), held).await;
    let stalls = store.stalls();
    let last = guards.pop().unwrap();

    freeze.await;
    // Explicit renewals are not batched, so each of them asks for a slot.
    let renew = |guard: LockGuard| async move {
        while guard.is_held() {
            let _ = guard.renew().await;
            sleep(ms(10)).await;
        }
    };
    let _renewing: JoinSet<()> = guards.into_iter().map(renew).collect();
    tokio::time::sleep(request).await;

    // A call waits for a slot, for a renewal in flight and for its response, with a timeout each.
    let limit = 6 * request;
    let (released, acquired) = tokio::join!(
        timeout(limit, last.release()),
        timeout(limit, async { locks.lock("free").try_acquire().await.map(drop) })
    );
    thaw.await;

    for (call, result) in [("release", released), ("try_acquire", acquired)] {
        let Ok(result) = result else {
            stalls.excuse(limit)?;
            panic!("`{call}` took more than {limit:?} with a request timeout of {request:?}");
        };
        let error = result.expect_err("a frozen store should not respond");
        assert!(error.is_unavailable() || error.is_lost(), "`{call}` failed with: {error:#}");
    }
    Ok(())
}

/// Connects a client with the default request timeout, whose acquisitions outlast slow requests.
async fn persistent(store: &Store) -> LockClient {
    builder(store.provider().await).unavailable_after(2 * SOON).build().unwrap()
}

async fn acquire_all(count: u32, lock: impl Fn(u32) -> Acquire) -> Vec<LockGuard> {
    let acquiring = (0..count).map(|number| lock(number).wait_at_most(2 * SOON).acquire());
    acquiring.collect::<JoinSet<_>>().join_all().await.into_iter().map(Result::unwrap).collect()
}

/// Releases locks that must have been held until now.
async fn release_all(store: &Store, guards: Vec<LockGuard>, ttl: Duration, what: &str) -> Verdict {
    let count = guards.len();
    let release = |guard: LockGuard| async { guard.check(ms(0)).and(guard.release().await) };
    let results = guards.into_iter().map(release).collect::<JoinSet<_>>().join_all().await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    let Some(first) = errors.first() else { return Ok(()) };
    store.stalls.excuse(ttl)?;
    panic!("{} of {count} {what} were not kept, the first with: {first:#}", errors.len());
}
