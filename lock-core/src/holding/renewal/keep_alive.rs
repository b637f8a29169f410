//! Background renewal of held locks.
//!
//! An auto-renewed lock is always either in its client's renewal queue or owned by the single task
//! that is renewing it, which puts it back afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::batch::{self, FollowUp};
use super::interval::{After, next_due};
use super::single::renew_in_background;
use super::{failure, limits};
use crate::__private::spawn;
use crate::backend::MAX_BATCH;
use crate::engine::batch::Route;
use crate::holding::hold::Hold;
use crate::holding::tasks;
use crate::limiter::Budget;

/// Starts renewing a hold, unless it is already being renewed (bug B-W16).
pub(crate) fn keep_alive(hold: &Arc<Hold>) {
    hold.stop_if_due(); // a lease that ran out before this call is not blamed on the runtime
    if !std::mem::replace(&mut hold.state().auto_renewing, true) {
        schedule(hold, After::Grant);
        if limits::has_too_short_ttl(hold)
            && !hold.bound.engine.has_warned_of_short_ttl.swap(true, Relaxed)
        {
            tracing::warn!(key = %hold.bound.key(), "{}", limits::describe_short_ttl(hold));
        }
    }
}

/// Adds the hold's next renewal to the renewal queue.
fn schedule(hold: &Arc<Hold>, after: After) {
    // Keep the state locked, so that a concurrent end or deadline change cannot miss the entry.
    let mut state = hold.state();
    if state.over.is_some() {
        return;
    }

    state.renewal_started = false;
    let due = next_due(hold, &state, after);
    let timer = hold.renewal_queues.insert(hold, due, dispatch);
    drop(state);

    if let Some(timer) = timer {
        timer.start(&hold.bound.runtime);
    }
}

/// Spawns a task for each due request, so that one hanging request cannot delay the others.
fn dispatch(due: Vec<Arc<Hold>>) {
    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for hold in due {
        // Checked first, so that a lease that expired while the runtime was blocked says so.
        hold.stop_if_due();
        tasks::check_limits(&hold);
        hold.state().renewal_started = true;
        classes.entry(class(&hold)).or_default().push(hold);
    }

    for (class, holds) in classes {
        for holds in holds.chunks(if class.is_some() { MAX_BATCH } else { 1 }) {
            match holds {
                [hold] => spawn_renewal(hold),
                _ => drop(spawn(renew_together(holds.to_vec()))),
            }
        }
    }
}

/// Returns the key by which locks are grouped into batches, or `None` if this one renews alone.
///
/// A batch uses the shortest timeout among its locks, so only timeouts within a factor of two are
/// grouped. Otherwise a lock with a short TTL could make the other renewals fail.
fn class(hold: &Hold) -> Option<(Route, u32)> {
    if hold.state().renewal().avoids_batches() {
        return None;
    }
    let route = hold.bound.engine.route(hold.bound.key())?;
    let budget = limits::budget(hold, Budget::new(hold.bound.engine.request_timeout));
    Some((route, budget.limit().as_millis().checked_ilog2()?))
}

fn spawn_renewal(hold: &Arc<Hold>) {
    let hold = Arc::clone(hold);
    spawn(async move {
        renew_alone(hold).await;
    });
}

/// Renews one lock and returns whether it succeeded.
async fn renew_alone(hold: Arc<Hold>) -> bool {
    if let Some(cold) = &mut hold.state().cold {
        cold.renewal.renews_alone = false;
    }
    let is_renewed = renew_in_background(&hold).await.is_ok();
    schedule(&hold, if is_renewed { After::Renewal } else { After::Failure });
    is_renewed
}

/// Renews locks in one request, then individually renews any that were not confirmed.
///
/// A failed batch may mean that the store is down, in which case thousands of individual requests
/// would only slow its recovery. It may also mean that only batches fail, for example because one
/// key hangs. To tell these apart, one lock is renewed alone as a probe, and if that succeeds the
/// others are renewed individually too. The probe may be the key that hangs, but the jitter on the
/// retries regroups the locks, so the next probe is a different one.
async fn renew_together(holds: Vec<Arc<Hold>>) {
    let mut failed = Vec::new();
    let mut probe = None;
    let Some(began) = holds.first().map(|hold| hold.now()) else { return };

    let follow_up = |hold: &Arc<Hold>, outcome| match outcome {
        FollowUp::Next(after) => schedule(hold, after),
        FollowUp::Unconfirmed => spawn_renewal(hold),
        FollowUp::Failed(_) if probe.is_none() && hold.over().is_none() => {
            probe = Some(Arc::clone(hold));
        }
        FollowUp::Failed(error) | FollowUp::NotSent(error) => {
            failure::record(hold, error, began);
            schedule(hold, After::Failure);
            failed.push(Arc::clone(hold));
        }
    };
    batch::renew(&holds, follow_up).await;

    if let Some(probe) = probe
        && Box::pin(renew_alone(Arc::clone(&probe))).await
        // If the batch's late response ended the probe, it is about to confirm the others too.
        && !probe.state().renewal().is_retry_needless(began)
    {
        for hold in failed {
            if let Some(cold) = &mut hold.state().cold {
                cold.renewal.renews_alone = cold.renewal.failing.is_some();
            }
        }
    }
}
