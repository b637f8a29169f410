//! What happens to every client one day: a burst of work, a pause, and several runtimes. The tests
//! of the stores include this file.
//!
//! Environment variables make the tests larger: `LOCK_TEST_JOBS`, `LOCK_TEST_HELD`,
//! `LOCK_TEST_SECONDS`, `LOCK_TEST_PAUSES` and `LOCK_TEST_RUNTIMES`.

#![allow(clippy::print_stdout, reason = "the tests report what they measure")]

use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use lock_core::{LockClient, LockProvider, Result};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// The limit for what takes a moment, on a loaded machine.
const SOON: Duration = Duration::from_secs(30);

/// Makes a client whose requests have more time than these tests. So a request that hangs makes its
/// test fail, and a slow machine does not.
#[allow(dead_code, reason = "the store in memory is never slow")]
pub(crate) fn patient(provider: impl LockProvider) -> LockClient {
    LockClient::builder(provider).request_timeout(2 * SOON).build().unwrap()
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns a number from the environment, by which a test can be made larger.
fn from_env(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Holds a renewed lock while thousands of short jobs start at once, each under its own key.
///
/// No job fails, the lock is not lost, and the next acquisition does not wait.
pub(crate) async fn a_burst_costs_time_and_no_lock(locks: LockClient) {
    let jobs = from_env("LOCK_TEST_JOBS", 2_000);
    let held = locks.lock("held").ttl(ms(10_000)).auto_renew().acquire().await.unwrap();
    let began = Instant::now();
    let mut running = JoinSet::new();
    for job in 0..jobs {
        let work = locks.lock(format!("job/{job}"));
        running.spawn(async move { work.run(async |_| tokio::time::sleep(ms(100)).await).await });
    }
    let results = running.join_all().await;
    let took = began.elapsed();
    let failed: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    let next = Instant::now();
    let after = locks.lock("after").try_acquire().await;
    println!(
        "{jobs} jobs in {took:.1?}: {} failed, the lock {}; the next acquisition took {:.1?}",
        failed.len(),
        if held.is_held() { "is held" } else { "was lost" },
        next.elapsed()
    );
    assert!(failed.is_empty(), "{} jobs failed, the first with {:#}", failed.len(), failed[0]);
    held.release().await.unwrap();
    after.unwrap().release().await.unwrap();
}

/// An operator ends a grant while its holder releases and the next one acquires. The next one keeps
/// the key.
pub(crate) async fn no_revocation_harms_a_successor(locks: LockClient) {
    let races = from_env("LOCK_TEST_RACES", 200);
    let (mut ended, began) = (0, Instant::now());
    for race in 0..races {
        let key = format!("race/{}", race % 7);
        let first = locks.lock(&*key).acquire().await.unwrap();
        let token = first.fencing_token().unwrap();
        let succeed = async {
            // The release comes before, between and after the requests of the operator.
            for _ in 0..race * 37 % 1_500 {
                tokio::task::yield_now().await;
            }
            let _ = first.release().await; // says lost if the operator was faster
            locks.lock(&*key).acquire().await.unwrap()
        };
        let (second, revoked) = tokio::join!(succeed, locks.revoke(&*key, token));
        let revoked = revoked.unwrap();
        ended += usize::from(revoked);
        second.renew().await.unwrap();
        second.release().await.unwrap();
    }
    println!(
        "{races} races in {:.1?}: {ended} grants were ended, no successor was harmed",
        began.elapsed()
    );
}

/// Holds many renewed locks for some time, and loses none of them. On a machine that is too slow
/// for the ttl, it does so again with a longer one.
pub(crate) async fn many_renewed_locks_are_kept(locks: LockClient) {
    let (count, seconds) =
        (from_env("LOCK_TEST_HELD", 500), from_env("LOCK_TEST_SECONDS", 5) as u64);
    for longer in [1, 4, 16] {
        let held =
            renewed_for(&locks, count, ms(1_000 * seconds * longer), ms(10_000 * longer)).await;
        if held == count {
            return;
        }
    }
    panic!("some locks were lost with every ttl");
}

/// Holds this many renewed locks for a time, and returns how many are held in the end.
async fn renewed_for(locks: &LockClient, count: usize, time: Duration, ttl: Duration) -> usize {
    let mut acquiring = JoinSet::new();
    for number in 0..count {
        let lock = locks.lock(format!("held/{number}")).ttl(ttl).auto_renew();
        acquiring.spawn(lock.acquire());
    }
    let guards: Vec<_> = acquiring.join_all().await.into_iter().map(Result::unwrap).collect();
    tokio::time::sleep(time).await;
    let held = guards.iter().filter(|guard| guard.is_held()).count();
    println!("{held} of {count} renewed locks are held after {time:?}, with a ttl of {ttl:?}");
    let mut releasing = JoinSet::new();
    guards.into_iter().for_each(|guard| drop(releasing.spawn(guard.release())));
    let released = releasing.join_all().await.into_iter().filter(Result::is_ok).count();
    held.min(released)
}

/// Sends each kind of request after a pause in which the server has closed all connections. Each
/// succeeds at the first attempt.
///
/// `connect` makes a client for a current-thread runtime. `cut` closes its connections. It blocks,
/// so the client can notice nothing meanwhile.
pub(crate) fn the_first_request_after_a_pause_succeeds(
    connect: impl AsyncFnOnce() -> LockClient,
    cut: impl Fn(),
) {
    let rounds = from_env("LOCK_TEST_PAUSES", 20);
    let check = |what: &str, round: usize, result: Result<()>| {
        assert!(result.is_ok(), "{what} {round} of {rounds}: {:#}", result.unwrap_err());
    };
    runtime().block_on(async {
        let locks = connect().await;
        for round in 1..=rounds {
            let lock = || locks.lock(format!("k{round}")).ttl(SOON);
            cut();
            let guard = lock().try_acquire().await;
            check("acquisition", round, guard.as_ref().map(|_| ()).map_err(Clone::clone));
            let guard = guard.unwrap();
            cut();
            check("renewal", round, guard.renew().await);
            cut();
            check("inspection", round, locks.inspect(format!("k{round}")).await.map(drop));
            let waiter = tokio::spawn(lock().wait_at_most(SOON).acquire());
            while locks.counts().acquiring == 0 {
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(ms(1)).await; // its first attempt is refused
            cut();
            check("hand-over", round, guard.release().await);
            let next = waiter.await.unwrap();
            check("waiter", round, next.as_ref().map(|_| ()).map_err(Clone::clone));
            cut();
            check("release", round, next.unwrap().release().await);
        }
    });
    println!("{rounds} of {rounds} for each verb");
}

/// Runs tests side by side that share a client, as a `static` is shared. Each has a runtime of its
/// own, and the runtime that has connected ends first.
pub(crate) fn one_client_serves_many_runtimes(connect: impl AsyncFnOnce() -> LockClient) {
    const TESTS: usize = 8;
    let rounds = from_env("LOCK_TEST_RUNTIMES", 10);
    let first = runtime();
    let locks = first.block_on(connect());
    let began = Instant::now();
    let mut first = Some(first);
    for round in 0..rounds {
        let (key, round_began) = (format!("round/{round}"), Instant::now());
        let start = Arc::new(Barrier::new(TESTS));
        let tests = (0..TESTS).map(|test| {
            let (locks, key, start, own) =
                (locks.clone(), key.clone(), Arc::clone(&start), first.take());
            std::thread::spawn(move || {
                let runtime = own.unwrap_or_else(runtime);
                start.wait();
                runtime.block_on(async {
                    let guard = locks.lock(&key).acquire().await?;
                    tokio::time::sleep(ms(test as u64)).await;
                    guard.release().await
                })
            })
        });
        for test in tests.collect::<Vec<_>>() {
            test.join().unwrap().unwrap();
        }
        let left = runtime().block_on(locks.inspect(&key)).unwrap();
        assert!(left.is_free(), "{left:?}");
        assert!(round_began.elapsed() < SOON, "somebody had to wait for a time limit");
    }
    println!("{rounds} rounds of {TESTS} runtimes in {:.1?}", began.elapsed());
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}
