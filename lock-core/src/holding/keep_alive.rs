//! Renews held locks in the background, until they are over.
//!
//! Such a lock is either in the timetable of its client, or with the one task that is renewing it.
//! That task puts it back.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::batch::{self, Outcome};
use super::hold::Hold;
use super::interval::After;
use crate::backend::MAX_BATCH;
use crate::engine::timetable::Timer;

/// Begins to renew a hold, unless that has begun before (bug B-W16).
pub(crate) fn keep_alive(hold: &Arc<Hold>) {
    if !std::mem::replace(&mut hold.state().auto_renewing, true) {
        schedule(hold, After::Grant);
    }
}

/// Enters the next renewal in the timetable.
fn schedule(hold: &Arc<Hold>, after: After) {
    // The state stays locked, so that neither the end nor a new deadline misses the entry.
    let state = hold.state();
    if state.over.is_some() {
        return;
    }
    let due = hold.next_due(&state, after);
    let timer = hold.bound.engine.timetables.insert(&hold.bound, due, Arc::<Hold>::clone(hold));
    drop(state);
    if let Some(timer) = timer {
        hold.bound.runtime.spawn(dispatch(timer));
    }
}

/// Starts a task for each request that is due. So a request that hangs delays no other.
async fn dispatch(timer: Timer) {
    while let Some(due) = timer.take_due().await {
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        for hold in due.into_iter().filter_map(|held| held.downcast::<Hold>().ok()) {
            classes.entry(class(&hold)).or_default().push(hold);
        }
        for (class, holds) in classes {
            for holds in holds.chunks(if class.is_some() { MAX_BATCH } else { 1 }) {
                match holds {
                    [hold] => drop(tokio::spawn(renew_alone(Arc::clone(hold)))),
                    _ => drop(tokio::spawn(renew_together(holds.to_vec()))),
                }
            }
        }
        // If locks are due all the time, this loop would never let those tasks run.
        tokio::task::consume_budget().await;
    }
}

/// Returns what the locks of a batch have in common, or `None` for a lock that joins no batch.
///
/// A batch has the shortest time limit of its locks. So these limits differ by less than a factor
/// of two: a lock with a short ttl must not make the renewals of the others fail.
fn class(hold: &Hold) -> Option<(u64, u32)> {
    if hold.state().rare.as_ref().is_some_and(|rare| rare.avoids_batches()) {
        return None;
    }
    // A panic of the backend must not end the timer (bug B-W4).
    let group = || Some(hold.bound.engine.provider.as_renew_batch()?.group(hold.bound.key()));
    let group = catch_unwind(AssertUnwindSafe(group)).ok()??;
    Some((group, hold.renewal_limit().as_millis().checked_ilog2()?))
}

/// Renews one lock, and returns whether that has succeeded.
async fn renew_alone(hold: Arc<Hold>) -> bool {
    if let Some(rare) = &mut hold.state().rare {
        rare.renews_alone = false;
    }
    let is_renewed = hold.renew(None).await.is_ok();
    schedule(&hold, if is_renewed { After::Renewal } else { After::Failure });
    is_renewed
}

/// Renews locks in one request, and then each one that it has not confirmed.
///
/// If a batch fails, the store may be down. Then thousands of single requests would
/// only delay its recovery. Or only batches fail, as when one key hangs. So one lock is renewed
/// alone, as a probe. If that succeeds, the others follow it.
async fn renew_together(holds: Vec<Arc<Hold>>) {
    let (mut failed, mut probe) = (Vec::new(), None);
    let follow_up = |hold: &Arc<Hold>, outcome| match outcome {
        Outcome::Renewed => schedule(hold, After::Renewal),
        Outcome::Unconfirmed => drop(tokio::spawn(renew_alone(Arc::clone(hold)))),
        Outcome::Failed(_) if probe.is_none() && hold.over().is_none() => {
            probe = Some(Arc::clone(hold));
        }
        Outcome::Failed(error) | Outcome::NotSent(error) => {
            hold.record_failure(error);
            schedule(hold, After::Failure);
            failed.push(Arc::clone(hold));
        }
    };
    batch::renew(&holds, follow_up).await;
    if let Some(probe) = probe
        && Box::pin(renew_alone(probe)).await
    {
        for hold in failed {
            if let Some(rare) = &mut hold.state().rare {
                rare.renews_alone = rare.at_risk.is_some();
            }
        }
    }
}
