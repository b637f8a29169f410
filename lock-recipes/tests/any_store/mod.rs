//! What the recipes promise on every store. The tests of the stores include this file.

#![allow(dead_code, reason = "each store uses a part of it")]
#![allow(clippy::print_stdout, reason = "the tests report what they measure")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::{Acquire, CancellationToken, Error, LockClient, LockProvider, OwnerToken};
use lock_memory::{Fault, Faults, Verb};
use lock_recipes::{
    Candidate, Election, Job, Leadership, LockSet, Occurrence, Once, Run, Skipped, observe,
};
use tokio::task::JoinSet;

/// For how long occurrences are remembered. A quorum keeps no lease for longer than a minute by
/// default.
const REMEMBER: Duration = Duration::from_secs(50);
const TTL: Duration = Duration::from_secs(2);

/// Shows every law, side by side, with times that a server can keep.
pub(crate) async fn every_law(locks: &LockClient, occurrences: usize) {
    let unit = ms(200);
    tokio::join!(
        each_occurrence_is_done_once(locks, occurrences),
        a_crashed_run_is_done_again(locks),
        a_request_is_done_once(locks),
        runs_keep_their_distance(locks, unit),
        an_overlong_run_ends_before_the_next_begins(locks, unit),
        one_leads_and_hands_over(locks),
        a_set_is_all_or_nothing(locks, unit),
        the_first_loss_ends_a_set(locks, unit),
        the_first_loss_ends_the_work(locks, unit),
    );
}

/// Shows what the recipes make of a store that fails, and of a stop while another one leads.
pub(crate) async fn every_law_with_faults(store: impl LockProvider, unit: Duration) {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(store));
    a_release_that_fails_keeps_no_other_key(&locks, &faults).await;
    a_stopped_follower_leaves_at_once(&locks, unit).await;
    a_dead_store_is_not_a_missing_leader(&locks, &faults, unit).await;
}

async fn a_release_that_fails_keeps_no_other_key(locks: &LockClient, faults: &Faults) {
    let keys = ["failing/a", "failing/b", "failing/c"];
    let set = LockSet::new(locks, keys).acquire().await.unwrap();
    faults.next(Verb::Release, 1, Fault::unavailable());
    let _ = set.release().await;
    locks.drain().await;
    for key in keys {
        assert!(locks.inspect(key).await.unwrap().is_free(), "{key}");
    }
}

async fn a_stopped_follower_leaves_at_once(locks: &LockClient, unit: Duration) {
    let leader = locks.lock("stopped").auto_renew().acquire().await.unwrap();
    let candidate = Election::new(locks, "stopped").candidate("a").unwrap();
    let stop = candidate.stop_token();
    let (led, ()) = tokio::join!(candidate.run(async |_| ()), async {
        tokio::time::sleep(unit).await;
        stop.cancel();
    });
    assert_eq!(led.unwrap(), None);
    leader.release().await.unwrap();
}

/// Who leads is then unknown, and a set that cannot be acquired is no contention.
async fn a_dead_store_is_not_a_missing_leader(locks: &LockClient, faults: &Faults, unit: Duration) {
    let mut seen = observe(locks, "dead", unit).unwrap();
    let election = Election::new(locks, "dead").interval(unit);
    let candidate = election.candidate("a").unwrap();
    seen.wait_for(|state| matches!(state, Leadership::Nobody)).await.unwrap();
    faults.always(Verb::Inspect, Fault::unavailable());
    faults.always(Verb::TryAcquire, Fault::unavailable());
    let is_unknown = seen.wait_for(|state| matches!(state, Leadership::Unknown));
    drop(tokio::time::timeout(100 * unit, is_unknown).await.expect("it asks often").unwrap());
    let running = tokio::spawn({
        let candidate = candidate.clone();
        async move { candidate.run(async |term: lock_recipes::Term| term.over().await).await }
    });
    let set = LockSet::new(locks, ["dead/a", "dead/b"]).wait_at_most(10 * unit);
    assert!(set.acquire().await.unwrap_err().is_unavailable());
    assert!(!candidate.is_leader() && candidate.unknown_for() > unit);
    faults.clear();
    seen.wait_for(|state| state.leader().as_deref() == Some("a")).await.unwrap();
    wait_until_it_leads(&candidate).await;
    running.abort(); // as when its future is dropped
    assert!(running.await.unwrap_err().is_cancelled());
    assert!(matches!(&*candidate.watch_leader().borrow(), Leadership::Unknown));
}

/// Others may see the grant before its answer has arrived.
async fn wait_until_it_leads(candidate: &Candidate) {
    let mut states = candidate.watch_leader();
    let leads = states.wait_for(|state| matches!(state, Leadership::Leading(_)));
    drop(leads.await.unwrap());
    assert!(candidate.is_leader() && candidate.unknown_for().is_zero());
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn job(locks: &LockClient, name: &str) -> Job {
    Job::builder(locks, name).remember(REMEMBER).ttl(TTL).build().unwrap()
}

/// Five machines are due for the same occurrences, at about the same time.
pub(crate) async fn each_occurrence_is_done_once(locks: &LockClient, occurrences: usize) {
    let done = Arc::new(AtomicUsize::new(0));
    let mut machines = JoinSet::new();
    for machine in 0..5 {
        let (job, done) = (job(locks, "often"), Arc::clone(&done));
        machines.spawn(async move {
            let mut own = 0;
            for number in 0..occurrences {
                tokio::time::sleep(ms((number as u64 * 7 + machine) % 5)).await;
                let work = async |_| {
                    tokio::time::sleep(ms(1)).await;
                    done.fetch_add(1, Ordering::SeqCst);
                    Ok::<_, Error>(())
                };
                match job.run(Occurrence::named(number.to_string()), work).await.unwrap() {
                    Run::Done(()) => own += 1,
                    Run::Skipped(why) => assert_eq!(why, Skipped::DoneAlready),
                }
            }
            own
        });
    }
    let runs: usize = machines.join_all().await.into_iter().sum();
    assert_eq!((runs, done.load(Ordering::SeqCst)), (occurrences, occurrences));
}

/// A machine dies in the middle of a run. Another one, which waits, does it again after one ttl.
pub(crate) async fn a_crashed_run_is_done_again(locks: &LockClient) {
    let dying = locks.lock("crashed").ttl(TTL).acquire().await.unwrap();
    dying.forget(); // as when the process is killed
    let began = locks.clock().now();
    let run = job(locks, "crashed").run(Occurrence::named("1"), async |_| Ok::<_, Error>(7)).await;
    assert_eq!(run.unwrap(), Run::Done(7));
    let waited = locks.clock().now().since(began);
    assert!(waited > TTL / 2 && waited < TTL * 10, "{waited:?}");
}

/// From the beginning of one run to that of the next, it is never less than asked for.
pub(crate) async fn runs_keep_their_distance(locks: &LockClient, unit: Duration) {
    let job = Job::builder(locks, "distance").remember(REMEMBER).at_least(10 * unit);
    let (job, clock) = (job.build().unwrap(), locks.clock());
    let begins = Mutex::new(Vec::new());
    let work = async |_| {
        begins.lock().unwrap().push(clock.now());
        tokio::time::sleep(4 * unit).await;
        Ok::<_, Error>(())
    };
    assert_eq!(job.run_now(work).await.unwrap(), Run::Done(()));
    let _ = job.run_now(work).await.unwrap(); // on a slow machine, it is not too soon any more
    assert_eq!(job.run(Occurrence::named("1"), work).await.unwrap(), Run::Done(()));
    let begins = begins.into_inner().unwrap();
    for pair in begins.windows(2) {
        let distance = pair[1].since(pair[0]);
        assert!(distance >= 10 * unit, "{distance:?}");
    }
}

/// The work is dropped before another run can begin.
pub(crate) async fn an_overlong_run_ends_before_the_next_begins(
    locks: &LockClient,
    unit: Duration,
) {
    /// Notes that the work was dropped.
    struct Ends<'a>(&'a AtomicUsize);
    impl Drop for Ends<'_> {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::SeqCst);
        }
    }
    let job = Job::builder(locks, "overlong").remember(REMEMBER).at_most(20 * unit);
    let (job, working) = (job.build().unwrap(), AtomicUsize::new(0));
    let (begin, began) = tokio::sync::oneshot::channel();
    let endless = job.run(Occurrence::named("1"), async |_| {
        working.fetch_add(1, Ordering::SeqCst);
        let _ends = Ends(&working);
        begin.send(()).unwrap();
        std::future::pending::<Result<(), Error>>().await
    });
    let next = async {
        began.await.unwrap();
        let work = async |_| Ok::<_, Error>(working.load(Ordering::SeqCst));
        let now = job.run_now(work).await.unwrap();
        // On a slow machine, the endless run may have ended by now.
        assert!([Run::Skipped(Skipped::RunningElsewhere), Run::Done(0)].contains(&now), "{now:?}");
        job.run(Occurrence::named("2"), work).await.unwrap()
    };
    let (endless, next) = tokio::join!(endless, next);
    assert!(endless.unwrap_err().is_lost());
    assert_eq!(next, Run::Done(0));
}

/// A set that does not get its last key in time, or is cancelled, keeps none.
pub(crate) async fn a_set_is_all_or_nothing(locks: &LockClient, unit: Duration) {
    let held = locks.lock("set/c").auto_renew().acquire().await.unwrap();
    let set = || LockSet::new(locks, ["set/a", "set/b", "set/c"]);
    let clock = locks.clock();
    let mut wait = 5 * unit;
    let (refused, began) = loop {
        let began = clock.now();
        let refused = set().wait_at_most(wait).acquire().await.unwrap_err();
        // On a slow machine, the time may be over before the store has answered for each key.
        if !refused.is_unavailable() || wait > 50 * unit {
            break (refused, began);
        }
        wait *= 4;
    };
    assert!(refused.is_timed_out() && refused.key() == Some("set/c"), "{refused}");
    assert!(clock.now().since(began) >= wait);
    let stop = CancellationToken::new();
    let (refused, ()) = tokio::join!(set().cancelled_by(stop.clone()).acquire(), async {
        while locks.inspect("set/b").await.unwrap().is_free() {
            tokio::time::sleep(unit / 10).await;
        }
        stop.cancel();
    });
    assert!(refused.unwrap_err().is_cancelled());
    for key in ["set/a", "set/b"] {
        assert!(locks.inspect(key).await.unwrap().is_free(), "{key}");
    }
    held.release().await.unwrap();
    set().acquire().await.unwrap().release().await.unwrap();
}

/// The error names the key, while the set waits for others and while it works.
pub(crate) async fn the_first_loss_ends_a_set(locks: &LockClient, unit: Duration) {
    // The keys are taken in this order, so their owners are known.
    let (keys, owners) =
        (["loss/a", "loss/b", "loss/c"], [(); 3].map(|()| OwnerToken::mint().unwrap()));
    let set = || {
        let mut owners = owners.into_iter().cycle();
        let next = Mutex::new(move || owners.next().unwrap());
        let each = move |lock: Acquire| lock.ttl(50 * unit).owner_token(next.lock().unwrap()());
        LockSet::new(locks, keys).wait_forever().each(each)
    };
    let lose = async |number: usize| {
        let key = keys[number];
        while locks.inspect(key).await.unwrap().is_free() {
            tokio::time::sleep(unit / 10).await;
        }
        locks.resume(key, owners[number]).await.unwrap().release().await.unwrap();
    };
    let held = locks.lock("loss/c").ttl(100 * unit).auto_renew().acquire().await.unwrap();
    // On a slow machine, the set may lose its first key by itself, before anybody has seen it.
    let refused = tokio::select! {
        refused = set().acquire() => refused.unwrap_err(),
        () = async { lose(0).await; std::future::pending().await } => unreachable!(),
    };
    assert!(refused.is_lost() && refused.to_string().contains("`loss/a`"), "{refused}");
    held.release().await.unwrap();
    for key in keys {
        assert!(locks.inspect(key).await.unwrap().is_free(), "{key}");
    }
}

/// The same while the set works.
pub(crate) async fn the_first_loss_ends_the_work(locks: &LockClient, unit: Duration) {
    let set = LockSet::new(locks, ["work/a", "work/b"]).each(move |lock| lock.ttl(25 * unit));
    let work = set.run(async |set: lock_recipes::SetLease| {
        let lost = &set.leases()[1];
        let stranger = locks.resume(lost.key().clone(), *lost.owner_token()).await.unwrap();
        stranger.release().await.unwrap();
        std::future::pending::<()>().await;
    });
    let stopped = work.await.unwrap_err();
    assert!(stopped.is_lost() && stopped.to_string().contains("`work/b`"), "{stopped}");
    assert!(locks.inspect("work/a").await.unwrap().is_free());
}

/// One of three candidates leads, and a planned stop hands over without a break.
pub(crate) async fn one_leads_and_hands_over(locks: &LockClient) {
    let mut seen = observe(locks, "leader", ms(20)).unwrap();
    let leading = Arc::new(AtomicUsize::new(0));
    let mut candidates = Vec::new();
    let mut running = JoinSet::new();
    for name in ["a", "b", "c"] {
        let election = Election::new(locks, "leader").interval(ms(20));
        let candidate = election.candidate(name).unwrap();
        candidates.push((name, candidate.clone()));
        let leading = Arc::clone(&leading);
        running.spawn(async move {
            let work = async |term: lock_recipes::Term| {
                assert_eq!(leading.fetch_add(1, Ordering::SeqCst), 0, "two lead");
                term.over().await;
                leading.fetch_sub(1, Ordering::SeqCst);
                term.number()
            };
            candidate.run(work).await.unwrap().expect("it has led")
        });
    }
    let mut terms = Vec::new();
    for _ in 0..candidates.len() {
        let leader = loop {
            let state = seen.borrow_and_update().clone();
            let name = state.leader();
            let still = candidates.iter().position(|(one, _)| Some(*one) == name.as_deref());
            if let Some(at) = still {
                break at;
            }
            seen.changed().await.unwrap();
        };
        let (name, candidate) = candidates.remove(leader);
        for (_, follower) in &candidates {
            let mut states = follower.watch_leader();
            let follows = states.wait_for(|state| state.leader().as_deref() == Some(name));
            let Leadership::Following(leader) = &*follows.await.unwrap() else { panic!("{name}") };
            assert!(!follower.is_leader() && leader.fencing().is_some());
        }
        wait_until_it_leads(&candidate).await;
        candidate.stop_token().cancel();
        terms.push(running.join_next().await.unwrap().unwrap());
    }
    assert!(terms.is_sorted() && terms[0] < terms[2], "{terms:?}");
    seen.wait_for(|state| matches!(state, Leadership::Nobody)).await.unwrap();
}

/// Leaders resign as soon as an observer has seen them. Terms grow, and no two lead together.
pub(crate) async fn every_leader_is_seen(locks: &LockClient, changes: usize) {
    let seen = observe(locks, "often", ms(5)).unwrap();
    let (leading, terms) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let ended = Arc::new(Mutex::new((locks.clock().now(), Vec::new())));
    let mut candidates = JoinSet::new();
    for name in ["a", "b", "c"] {
        let candidate = Election::new(locks, "often").ttl(5 * TTL).candidate(name).unwrap();
        let (seen, leading, terms) = (seen.clone(), Arc::clone(&leading), Arc::clone(&terms));
        let (ended, clock) = (Arc::clone(&ended), Arc::clone(locks.clock()));
        candidates.spawn(async move {
            while terms.lock().unwrap().len() < changes {
                let led = candidate.run(|term| {
                    let (mut seen, leading, terms) = (seen.clone(), &leading, &terms);
                    let (ended, clock) = (&ended, &clock);
                    async move {
                        {
                            let (last, gaps) = &mut *ended.lock().unwrap();
                            gaps.push(clock.now().since(*last));
                        }
                        assert_eq!(leading.fetch_add(1, Ordering::SeqCst), 0, "two lead");
                        terms.lock().unwrap().push(term.number());
                        let mine = seen.wait_for(|state| state.term() == Some(term.number()));
                        assert_eq!(mine.await.unwrap().leader().as_deref(), Some(name));
                        assert!(term.is_held());
                        leading.fetch_sub(1, Ordering::SeqCst);
                        ended.lock().unwrap().0 = clock.now();
                    }
                });
                assert_eq!(led.await.unwrap(), Some(()));
            }
        });
    }
    candidates.join_all().await;
    let gaps = &mut ended.lock().unwrap().1;
    gaps.sort_unstable();
    println!(
        "{} planned changes; nobody led for {:?} (p50), {:?} at most",
        gaps.len(),
        gaps[gaps.len() / 2],
        gaps[gaps.len() - 1]
    );
    let terms = terms.lock().unwrap();
    assert!(terms.len() >= changes && terms.windows(2).all(|pair| pair[0] < pair[1]));
}

/// Sets of the same keys, in opposite orders, never wait for each other.
pub(crate) async fn sets_never_deadlock(one: &LockClient, other: &LockClient, rounds: usize) {
    let inside = Arc::new(AtomicUsize::new(0));
    let mut workers = JoinSet::new();
    for worker in 0..4 {
        let (one, other, inside) = (one.clone(), other.clone(), Arc::clone(&inside));
        workers.spawn(async move {
            for _ in 0..rounds {
                let set = match worker % 2 {
                    0 => LockSet::new(&one, ["a", "b"]).and(&other, ["a", "b"]),
                    _ => LockSet::new(&other, ["b", "a"]).and(&one, ["b", "a", "b"]),
                };
                let work = async |set: lock_recipes::SetLease| {
                    assert!(set.is_held());
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                };
                set.run(work).await.unwrap();
            }
        });
    }
    workers.join_all().await;
}

/// Requests with one idempotency key are done once, also if they come together.
pub(crate) async fn a_request_is_done_once(locks: &LockClient) {
    let payments = Once::new(locks, "payment", REMEMBER).unwrap();
    let pay = async || {
        let work = async |_| {
            tokio::time::sleep(ms(20)).await;
            Ok::<_, Error>(())
        };
        payments.run("7", work).await.unwrap()
    };
    let both = <[Run<()>; 2]>::from(tokio::join!(pay(), pay()));
    assert_eq!(both.iter().filter(|run| **run == Run::Done(())).count(), 1, "{both:?}");
    assert_eq!(pay().await, Run::Skipped(Skipped::DoneAlready));
}
