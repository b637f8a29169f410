//! Cases that put one client under load: a burst of jobs, many held locks, racing revocations.

use std::time::Duration;

use lock_core::Capability::{Fencing, Revoke};
use lock_core::{CancellationToken, Error, LockClient, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::store::{Store, Verdict, builder, ms, time_limit, ttl};
use crate::base::skip::{Skip, SkipKind};

/// Thousands of short jobs start at once, each under its own key, while a renewed lock is held.
///
/// The client has the default request timeout, which time spent queueing must not count against.
/// Timeouts are excused only if a second, otherwise idle client found the store just as slow.
pub(super) async fn a_burst_fails_no_job_and_loses_no_lock(store: &Store) -> Verdict {
    let locks = builder(store.provider().await).build().unwrap();
    let idle = store.client(&[]).await?;
    let ttl = ttl(&locks, ms(10_000));
    let stalls = store.stalls();

    let over = CancellationToken::new();
    let burst = async {
        let _over = over.clone().drop_guard();
        let held = locks.lock("held").ttl(ttl).acquire().await.unwrap();
        let mut jobs = JoinSet::new();
        for job in 0..store.scaled(2_000) {
            // A slow store may need longer than the default wait for all of them.
            let lock = locks.lock(format!("job/{job}")).wait_at_most(time_limit());
            jobs.spawn(lock.run(async |_| sleep(ms(100)).await));
        }

        let mut failed = errors(jobs).await;
        let next = async { locks.lock("next").try_acquire().await?.release().await };
        failed.extend(next.await.err());
        failed.extend(held.release().await.err());
        failed
    };
    let (failed, slowest) = tokio::join!(burst, slowest_request(&idle, &over));

    // Prefer an error other than `Unavailable`, since a slow store cannot excuse it.
    let Some(worst) = failed.iter().find(|error| !error.is_unavailable()).or(failed.first()) else {
        return Ok(());
    };
    stalls.excuse(ttl)?;
    if worst.is_unavailable()
        && !store.is_virtual()
        && slowest >= LockClient::DEFAULT_REQUEST_TIMEOUT / 2
    {
        let reason = format!("a request of an idle client took {slowest:.1?}");
        return Err(Skip { kind: SkipKind::Slow, reason });
    }
    panic!("{} operations failed in a burst, including: {worst:#}", failed.len());
}

/// Sends one request at a time until `over`, and returns how long the slowest one took.
async fn slowest_request(locks: &LockClient, over: &CancellationToken) -> Duration {
    let mut slowest = Duration::ZERO;
    while !over.is_cancelled() {
        let began = Instant::now();
        let guard = locks.lock("probe").try_acquire().await;
        let acquired = Instant::now();
        if let Ok(guard) = guard {
            let _ = guard.release().await;
        }
        slowest = slowest.max(acquired - began).max(acquired.elapsed());
        sleep(ms(50)).await;
    }
    slowest
}

/// An operator revokes a grant while its holder releases it and the next owner acquires the key.
pub(super) async fn revocation_never_harms_the_next_holder(store: &Store) -> Verdict {
    let locks = store.client(&[Fencing, Revoke]).await?;
    for race in 0..store.scaled(200) {
        let key = format!("race/{}", race % 7);
        let first = locks.lock(&*key).acquire().await.unwrap();
        let token = first.fencing_token().unwrap();

        let succession = async {
            // Varies whether the release comes before, between or after the operator's requests.
            for _ in 0..race * 37 % 1_500 {
                tokio::task::yield_now().await;
            }
            let _ = first.release().await; // lost if the operator was faster
            locks.lock(&*key).acquire().await.unwrap()
        };
        let (second, revoked) = tokio::join!(succession, locks.revoke(&*key, token));

        revoked.unwrap();
        second.renew().await.expect("revoking a grant should not end the next one");
        second.release().await.expect("revoking a grant should not end the next one");
    }
    Ok(())
}

/// Hundreds of locks are held for longer than their TTL, so each one depends on its renewals.
pub(super) async fn many_renewed_locks_are_kept(store: &Store) -> Verdict {
    let locks = store.client(&[]).await?;
    let count = store.scaled(500);
    let ttl = ttl(&locks, ms(10_000));
    let stalls = store.stalls();

    let mut acquiring = JoinSet::new();
    for number in 0..count {
        acquiring.spawn(locks.lock(format!("held/{number}")).ttl(ttl).acquire());
    }
    let guards = acquiring.join_all().await;

    tokio::time::sleep(ttl + ttl / 10).await;
    let mut releasing = JoinSet::new();
    for guard in guards {
        releasing.spawn(async move {
            let guard = guard?;
            guard.check(ms(0))?;
            guard.release().await
        });
    }
    if let lost @ [first, ..] = &errors(releasing).await[..] {
        stalls.excuse(ttl)?;
        panic!("{} of {count} renewed locks were not kept, the first with: {first:#}", lost.len());
    }
    Ok(())
}

async fn errors(tasks: JoinSet<Result<()>>) -> Vec<Error> {
    tasks.join_all().await.into_iter().filter_map(Result::err).collect()
}
