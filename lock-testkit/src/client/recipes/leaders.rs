//! Cases for leader election.

#![allow(clippy::print_stdout, reason = "one case reports the failover time")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lock_core::Capability::{self, Fencing, Inspect, Metadata};
use lock_memory::{Fault, Verb};
use lock_recipes::{Candidate, Election, Leadership, Term, observe};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{UNIT, faulty_client};
use crate::client::store::{SOON, Store, Verdict, ms, require};

pub(in crate::client) const NEEDS: &[Capability] = &[Fencing, Inspect, Metadata];

/// Observers may see a grant before the candidate has received it.
async fn wait_until_it_leads(candidate: &Candidate) {
    let mut states = candidate.watch_leader();
    drop(states.wait_for(|state| matches!(state, Leadership::Leading(_))).await.unwrap());
    assert!(candidate.is_leader() && candidate.unknown_for().is_zero());
}

/// One of three candidates leads at a time, and stopping it makes another one lead (guarantee L1).
pub(in crate::client) async fn one_candidate_leads_and_hands_over(store: &Store) -> Verdict {
    let locks = store.client(NEEDS).await?;
    let mut seen = observe(&locks, "leader", ms(20)).unwrap();
    let leading = Arc::new(AtomicBool::new(false));

    let mut candidates = Vec::new();
    let mut running = JoinSet::new();
    for name in ["a", "b", "c"] {
        let candidate = Election::new(&locks, "leader").interval(ms(20)).candidate(name).unwrap();
        candidates.push((name, candidate.clone()));
        let leading = Arc::clone(&leading);
        running.spawn(async move {
            let work = async |term: Term| {
                assert!(!leading.swap(true, Ordering::SeqCst), "two candidates lead at once");
                term.over().await;
                leading.store(false, Ordering::SeqCst);
                term.number()
            };
            candidate.run(work).await.unwrap().expect("the candidate should have led")
        });
    }

    // Stop each leader in turn, once the remaining candidates follow it.
    let mut terms = Vec::new();
    while !candidates.is_empty() {
        let position = |state: &Leadership| {
            candidates.iter().position(|(name, _)| Some(*name) == state.leader().as_deref())
        };
        let leader = position(&seen.wait_for(|state| position(state).is_some()).await.unwrap());
        let (name, candidate) = candidates.remove(leader.unwrap());

        for (_, follower) in &candidates {
            let mut states = follower.watch_leader();
            let state = states.wait_for(|state| state.leader().as_deref() == Some(name));
            let state = state.await.unwrap().clone();
            let Leadership::Following(leader) = &state else { panic!("a follower is {state:?}") };
            assert!(!follower.is_leader() && leader.fencing().is_some());
        }

        wait_until_it_leads(&candidate).await;
        candidate.stop_token().cancel();
        terms.push(running.join_next().await.unwrap().unwrap());
    }

    assert!(terms.is_sorted_by(|a, b| a < b), "terms should increase: {terms:?}");
    seen.wait_for(|state| matches!(state, Leadership::Nobody)).await.unwrap();
    Ok(())
}

/// Each leader resigns as soon as an observer has seen it. Terms only increase (guarantee L2).
pub(in crate::client) async fn observers_see_every_leader(store: &Store) -> Verdict {
    let locks = store.client(NEEDS).await?;
    let changes = store.scaled(if store.is_virtual() { 1_000 } else { 50 }) as usize;
    let seen = observe(&locks, "leader", ms(5)).unwrap();
    let leading = Arc::new(AtomicBool::new(false));
    // The number, start and end of each term.
    let terms = Arc::new(Mutex::new(Vec::new()));

    let mut candidates = JoinSet::new();
    for name in ["a", "b", "c"] {
        let candidate = Election::new(&locks, "leader").candidate(name).unwrap();
        let seen = seen.clone();
        let leading = Arc::clone(&leading);
        let terms = Arc::clone(&terms);
        let clock = Arc::clone(locks.clock());
        candidates.spawn(async move {
            while terms.lock().unwrap().len() < changes {
                let led = candidate.run(|term| {
                    let mut seen = seen.clone();
                    let leading = &leading;
                    let terms = &terms;
                    let clock = &clock;
                    async move {
                        let began = clock.now();
                        assert!(!leading.swap(true, Ordering::SeqCst), "two lead at once");

                        // The name may be missing until a grant by the queue is confirmed
                        // (guarantee I1).
                        let mine = seen.wait_for(|state| {
                            state.term() == Some(term.number()) && state.leader().is_some()
                        });
                        assert_eq!(mine.await.unwrap().leader().as_deref(), Some(name));
                        assert!(term.is_held());
                        terms.lock().unwrap().push((term.number(), began, clock.now()));
                        leading.store(false, Ordering::SeqCst);
                    }
                });
                assert_eq!(led.await.unwrap(), Some(()));
            }
        });
    }
    candidates.join_all().await;

    let terms = terms.lock().unwrap();
    assert!(terms.is_sorted_by(|a, b| a.0 < b.0), "terms should increase: {terms:?}");

    let mut gaps: Vec<_> = terms.windows(2).map(|pair| pair[1].1.since(pair[0].2)).collect();
    gaps.sort_unstable();
    let median = gaps[gaps.len() / 2];
    let longest = gaps[gaps.len() - 1];
    println!("failover time over {} changes: median {median:?}, at most {longest:?}", gaps.len());
    Ok(())
}

pub(in crate::client) async fn l3_an_outage_is_not_reported_as_a_missing_leader(
    store: &Store,
) -> Verdict {
    let (locks, faults) = faulty_client(store).await;
    require(&locks, NEEDS)?;
    let mut seen = observe(&locks, "leader", UNIT).unwrap();
    let candidate = Election::new(&locks, "leader").interval(UNIT).candidate("a").unwrap();
    seen.wait_for(|state| matches!(state, Leadership::Nobody)).await.unwrap();

    faults.always(Verb::Inspect, Fault::unavailable());
    faults.always(Verb::TryAcquire, Fault::unavailable());
    let unknown = timeout(SOON, seen.wait_for(|state| matches!(state, Leadership::Unknown)));
    drop(unknown.await.expect("the observer should notice the outage").unwrap());
    let running = tokio::spawn({
        let candidate = candidate.clone();
        async move { candidate.run(async |term: Term| term.over().await).await }
    });
    tokio::time::sleep(10 * UNIT).await;
    assert!(!candidate.is_leader() && candidate.unknown_for() > UNIT);

    faults.clear();
    seen.wait_for(|state| state.leader().as_deref() == Some("a")).await.unwrap();
    wait_until_it_leads(&candidate).await;
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    assert!(matches!(&*candidate.watch_leader().borrow(), Leadership::Unknown));
    Ok(())
}

pub(in crate::client) async fn l4_a_stopped_follower_leaves_at_once(store: &Store) -> Verdict {
    let locks = store.client(NEEDS).await?;
    let leader = locks.lock("leader").acquire().await.unwrap();
    let candidate = Election::new(&locks, "leader").candidate("a").unwrap();
    let (led, ()) = tokio::join!(timeout(SOON, candidate.run(async |_| ())), async {
        sleep(UNIT).await;
        candidate.stop_token().cancel();
    });
    assert_eq!(led.expect("a stopped follower should not keep waiting").unwrap(), None);
    leader.release().await.unwrap();
    Ok(())
}
