//! Cases for scheduled jobs and idempotency keys.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use lock_core::Capability::SharedLocks;
use lock_core::{Error, LockClient};
use lock_recipes::{Job, JobBuilder, Occurrence, Once, Run, Skipped};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{UNIT, remember};
use crate::client::store::{Store, Verdict, ms, ttl};

fn job(locks: &LockClient) -> JobBuilder {
    Job::builder(locks, "job").remember(remember(locks))
}

/// Five replicas are due for the same occurrences at about the same time (guarantee J1).
pub(in crate::client) async fn each_occurrence_runs_once(store: &Store) -> Verdict {
    let locks = store.client(&[SharedLocks]).await?;
    let job = job(&locks).build().unwrap();
    let runs = Arc::new(AtomicU32::new(0));

    // The replicas stay within a few occurrences of each other, so that even on a slow machine none
    // of them arrives after a store with short leases has forgotten a run.
    for batch in 0..store.scaled(if store.is_virtual() { 20 } else { 10 }) {
        let mut replicas = JoinSet::new();
        for replica in 0..5 {
            let job = job.clone();
            let runs = Arc::clone(&runs);
            replicas.spawn(async move {
                let mut done = Vec::new();
                for number in 0..10 {
                    sleep(ms((number * 7 + replica) % 5)).await;
                    let work = async |_| {
                        sleep(ms(1)).await;
                        runs.fetch_add(1, Ordering::SeqCst);
                        Ok::<_, Error>(())
                    };
                    let due = Occurrence::named(format!("{batch}-{number}"));
                    match job.run(due, work).await.unwrap() {
                        Run::Done(()) => done.push(number),
                        Run::Skipped(why) => assert_eq!(why, Skipped::DoneAlready),
                    }
                }
                done
            });
        }

        let mut done = replicas.join_all().await.concat();
        done.sort_unstable();
        assert_eq!(done, Vec::from_iter(0..10), "each occurrence should run exactly once");
        assert_eq!(runs.swap(0, Ordering::SeqCst), 10, "only runs that count should do the work");
    }
    Ok(())
}

/// A replica dies in the middle of a run, and a waiting one repeats it after one TTL (guarantee
/// J2).
pub(in crate::client) async fn a_crashed_run_is_repeated(store: &Store) -> Verdict {
    let locks = store.client(&[SharedLocks]).await?;
    let ttl = ttl(&locks, 10 * UNIT);
    let stalls = store.stalls();
    let began = locks.clock().now();
    locks.lock("job").ttl(ttl).acquire().await.unwrap().forget();
    let work = async |_| Ok::<_, Error>(locks.clock().now().since(began));
    let run = job(&locks).build().unwrap().run(Occurrence::named("1"), work).await.unwrap();
    let waited = run.output().expect("the run of a crashed replica should be repeated");
    assert!(waited > ttl - ttl / 10, "a run began {waited:?} into a lease of {ttl:?}");
    if waited >= 10 * ttl {
        stalls.excuse(10 * ttl)?;
        panic!("the run was repeated after {waited:?}, but the lease lasted only {ttl:?}");
    }
    Ok(())
}

/// The time from the start of one run to the start of the next is never below `at_least` (guarantee
/// J3).
pub(in crate::client) async fn runs_keep_their_minimum_distance(store: &Store) -> Verdict {
    let locks = store.client(&[SharedLocks]).await?;
    let distance = ttl(&locks, 10 * UNIT);
    let job = job(&locks).at_least(distance).build().unwrap();
    let starts = Mutex::new(Vec::new());

    let work = async |_| {
        starts.lock().unwrap().push(locks.clock().now());
        sleep(2 * UNIT).await;
        Ok::<_, Error>(())
    };

    assert_eq!(job.run_now(work).await.unwrap(), Run::Done(()));
    let _ = job.run_now(work).await.unwrap(); // too soon, except on a slow machine
    assert_eq!(job.run(Occurrence::named("1"), work).await.unwrap(), Run::Done(()));

    for pair in starts.into_inner().unwrap().windows(2) {
        let apart = pair[1].since(pair[0]);
        assert!(apart >= distance, "two runs began {apart:?} apart instead of {distance:?}");
    }
    Ok(())
}

/// Work that exceeds `at_most` is dropped before another run can begin (guarantee J3).
pub(in crate::client) async fn an_overlong_run_ends_before_the_next_begins(
    store: &Store,
) -> Verdict {
    let locks = store.client(&[SharedLocks]).await?;
    let job = job(&locks).at_most(20 * UNIT).build().unwrap();
    let working = tokio::sync::Mutex::new(());
    let (begin, began) = tokio::sync::oneshot::channel();

    let endless = job.run(Occurrence::named("1"), async |_| {
        let _working = working.lock().await;
        begin.send(()).unwrap();
        std::future::pending::<Result<(), Error>>().await
    });

    let next = async {
        began.await.unwrap();
        let work = async |_| {
            assert!(working.try_lock().is_ok(), "a run began before the previous one was dropped");
            Ok::<_, Error>(())
        };
        // On a slow machine, the endless run may have been stopped by now.
        let early = job.run_now(work).await.unwrap();
        assert!(
            matches!(early, Run::Skipped(Skipped::RunningElsewhere) | Run::Done(())),
            "{early:?}"
        );
        job.run(Occurrence::named("2"), work).await.unwrap()
    };

    let (endless, next) = tokio::join!(endless, next);
    assert!(endless.unwrap_err().is_lost());
    assert_eq!(next, Run::Done(()));
    Ok(())
}

/// Of two concurrent requests and a later one with the same key, only one is processed (guarantee
/// J1).
pub(in crate::client) async fn an_idempotency_key_runs_once(store: &Store) -> Verdict {
    let locks = store.client(&[SharedLocks]).await?;
    let payments = Once::new(&locks, "payment", remember(&locks)).unwrap();
    let pay = async || {
        let work = async |_| {
            sleep(ms(20)).await;
            Ok::<_, Error>(())
        };
        payments.run("7", work).await.unwrap()
    };
    let both = <[Run<()>; 2]>::from(tokio::join!(pay(), pay()));
    assert_eq!(both.iter().filter(|run| **run == Run::Done(())).count(), 1, "{both:?}");
    assert_eq!(pay().await, Run::Skipped(Skipped::DoneAlready));
    Ok(())
}
