//! The [`Lock`] implementation for a quorum.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::MutexGuard;

use lock_core::__private::is_partial;
use lock_core::backend::{
    Attempt, Claim, Effect, FencingFloor, HandOver, Hints, Mode, Queue, Release, Renewal, Ttl,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, Result};

use crate::campaign::{Operation, Outcome, Participation};
use crate::coordinator::{Coordinator, Outstanding};
use crate::locking::orphans::release_orphans;
use crate::locking::renewal;
use crate::nodes::members::Members;

/// The maximum backoff after each consecutive split vote. The last split is reported as contention.
///
/// The actual delay is a random fraction of the maximum, so that the competing clients retry at
/// different times.
const SPLIT_BACKOFF: [Duration; 8] = [
    Duration::from_millis(2),
    Duration::from_millis(4),
    Duration::from_millis(8),
    Duration::from_millis(16),
    Duration::from_millis(32),
    Duration::from_millis(32),
    Duration::from_millis(32),
    Duration::ZERO,
];

/// After this many node timeouts, a split vote is no longer repeated.
const SPLIT_TIMEOUTS: u32 = 4;

/// A lease shorter than this can expire while the nodes are still agreeing on it, which splits the
/// vote without any competitor. Such a vote is repeated regardless of the TTL.
const FLEETING_TTL: Duration = Duration::from_millis(100);

/// A claim on a majority of the nodes.
pub(crate) struct QuorumLock {
    pub(crate) coordinator: Arc<Coordinator>,
    /// Whether the latest attempt has repeated a split vote.
    has_split: AtomicBool,
    /// Serializes operations, because a campaign runs one at a time.
    serial: tokio::sync::Mutex<()>,
}

impl QuorumLock {
    pub(crate) fn new(members: Arc<Members>, claim: Claim) -> Self {
        Self {
            coordinator: Coordinator::new(members, claim),
            has_split: AtomicBool::new(false),
            serial: tokio::sync::Mutex::new(()),
        }
    }

    async fn start(&self, operation: Operation) -> Result<Outcome<Error>> {
        let _serial = self.serial.lock().await;
        self.run(operation).await
    }

    /// Runs an operation. The caller holds `serial`.
    async fn run(&self, operation: Operation) -> Result<Outcome<Error>> {
        release_orphans(&self.coordinator.members);
        let coordinator = &self.coordinator;
        if matches!(operation, Operation::Acquire { .. }) {
            coordinator.members.remove_orphan(&coordinator.user);
            coordinator.wait_until_ready().await;
        } else if matches!(operation, Operation::Renew(_)) {
            coordinator.wait_for_releases().await;
        }
        let requests =
            coordinator.campaign().start(operation, &coordinator.members.decide_participation());
        let responses = requests.into_iter().map(|request| coordinator.send(request)).collect();
        let is_renewal = matches!(operation, Operation::Renew(_));
        Outstanding::new(coordinator, responses).of_renewal(is_renewal).outcome().await
    }

    /// Prepares for an acquisition or release in a batch. Returns `None` if it would have to wait.
    pub(crate) fn try_begin(&self, operation: Operation) -> Option<MutexGuard<'_, ()>> {
        let serial = self.serial.try_lock().ok()?;
        let coordinator = &self.coordinator;
        if operation == Operation::Release {
            coordinator.record_release();
        } else if coordinator.must_wait() {
            return None;
        } else {
            coordinator.members.remove_orphan(&coordinator.user);
        }
        Some(serial)
    }

    /// Tries to acquire the key. A new grant's fencing token is at least `min_token`.
    async fn attempt(&self, min_token: Option<FencingToken>) -> Result<Attempt> {
        let claim = &self.coordinator.claim;
        if let Mode::Permit { .. } = claim.mode() {
            let message = "a quorum does not support semaphores, because majority votes cannot \
                enforce a limit: with 3 nodes and 2 permits, 3 owners could each win 2 nodes";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }

        let Members { clock, node_timeout, .. } = &*self.coordinator.members;
        // On a slow link, more rounds would only turn contention into the caller's timeout.
        let mut patience = node_timeout.saturating_mul(SPLIT_TIMEOUTS);
        let ttl = claim.ttl().as_duration();
        if ttl >= FLEETING_TTL {
            // The lease counts from the first round, so a late grant could not be renewed in time.
            patience = patience.min(ttl / 3);
        }
        let last_round = clock.now().after(patience);

        // Repeat a split vote after a random pause, so that one of the rivals gets ahead.
        self.has_split.store(false, Ordering::Relaxed);
        for max_pause in SPLIT_BACKOFF {
            let floor = min_token.max(self.coordinator.members.proposal());
            let outcome = self.start(Operation::Acquire { floor }).await?;
            let is_last = max_pause.is_zero() || clock.now() > last_round;
            if !matches!(outcome, Outcome::Split(_))
                || is_last
                || self.coordinator.campaign().is_exhausted()
            {
                return self.conclude_attempt(outcome);
            }

            self.has_split.store(true, Ordering::Relaxed);
            clock.sleep(max_pause.mul_f64(fastrand::f64())).await;
        }
        Ok(Attempt::Held(self.coordinator.busy(None)))
    }

    /// Turns the outcome of an attempt's last round into its response.
    pub(crate) fn conclude_attempt(&self, outcome: Outcome<Error>) -> Result<Attempt> {
        match outcome {
            Outcome::Accepted(fencing) => Ok(Attempt::granted(fencing)),
            // This owner can never get the key again, but a new owner token can.
            Outcome::Failed(_) | Outcome::Split(_)
                if self.coordinator.campaign().is_exhausted() =>
            {
                Ok(Attempt::Undone)
            }
            Outcome::Split(remaining) | Outcome::Rejected(remaining) => {
                Ok(Attempt::Held(self.coordinator.busy(remaining)))
            }
            Outcome::Undone => Ok(Attempt::Undone),
            Outcome::Failed(errors) => {
                let has_traces = self.coordinator.campaign().may_hold();
                Err(self.failure(errors, has_traces))
            }
        }
    }

    /// Combines the errors of an operation's last round. `has_traces` says that an earlier one may
    /// have taken effect.
    fn failure(&self, errors: Vec<(usize, Error)>, has_traces: bool) -> Error {
        let error = self.coordinator.members.failure(errors);
        if has_traces { error.with_effect(Effect::Unknown) } else { error }
    }

    pub(crate) fn conclude_release(&self, outcome: Outcome<Error>) -> Result<Release> {
        match outcome {
            Outcome::Accepted(_) => Ok(Release::Released),
            Outcome::Rejected(_) | Outcome::Split(_) | Outcome::Undone => Ok(Release::NotHeld),
            // The release is retried in the background, so it may apply even if no node has
            // received it yet.
            Outcome::Failed(errors) => {
                let has_traces = true;
                Err(self.failure(errors, has_traces))
            }
        }
    }
}

/// Whether a node has renewed the lease, but can guarantee only a shorter TTL.
fn has_partial_success(errors: &[(usize, Error)]) -> bool {
    errors.iter().any(|(_, error)| is_partial(error))
}

impl Drop for QuorumLock {
    /// Releases any grant that a failed acquisition may have left on an unresponsive node.
    fn drop(&mut self) {
        let Coordinator { members, claim, .. } = &*self.coordinator;
        members.locks.prune(claim);
        if !self.coordinator.campaign().may_have_stray_grants() {
            return;
        }
        let participation = vec![Participation::Awaited; self.coordinator.members.nodes.len()];
        let requests = self.coordinator.campaign().start(Operation::Release, &participation);
        Arc::clone(&self.coordinator).process_in_background(
            requests.into_iter().map(|request| self.coordinator.send(request)).collect(),
        );
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for QuorumLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(None).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let Coordinator { members, claim, .. } = &*self.coordinator;
        self.coordinator.record_renewal(ttl);

        // A lingering renewal may be waiting on dead connections, so its retry must not wait for
        // it. If a renewal timed out after a node had confirmed a shorter TTL, the retry accepts
        // that TTL instead of waiting for the silent nodes again.
        let serial = self.serial.try_lock().ok();
        let is_beside = serial.is_none()
            || has_partial_success(&self.coordinator.campaign().take_errors_if_dropped())
            || renewal::can_only_be_partial(&self.coordinator, ttl);
        if is_beside && let Some(result) = Box::pin(renewal::beside(&self.coordinator, ttl)).await {
            return result;
        }
        let _serial = match serial {
            Some(serial) => serial,
            None => self.serial.lock().await,
        };

        match self.run(Operation::Renew(ttl)).await? {
            Outcome::Accepted(fencing) => {
                members.strays.confirm(claim, ttl);
                Ok(Renewal::renewed(fencing))
            }
            Outcome::Rejected(_) | Outcome::Split(_) | Outcome::Undone => Ok(Renewal::Lost),
            Outcome::Failed(_) if self.coordinator.campaign().is_beyond_renewal() => {
                Ok(Renewal::Lost)
            }
            Outcome::Failed(errors) => {
                // A majority may still be able to vouch for a shorter TTL.
                if has_partial_success(&errors)
                    && let Some(result) = Box::pin(renewal::beside(&self.coordinator, ttl)).await
                {
                    return result;
                }
                Err(self.failure(errors, is_beside))
            }
        }
    }

    async fn release(&self) -> Result<Release> {
        self.coordinator.record_release();
        self.conclude_release(self.start(Operation::Release).await?)
    }

    fn has_met_rival(&self) -> bool {
        self.has_split.load(Ordering::Relaxed) || self.coordinator.campaign().is_outvoted()
    }

    /// Waiters poll, because the nodes' notifications would arrive at different times.
    fn as_hints(&self) -> Option<&dyn Hints> {
        None
    }

    /// There is no queue, because each node could have a different waiter at its head.
    fn as_queue(&self) -> Option<&dyn Queue> {
        None
    }

    /// A hand-over would save nothing, since the nodes must agree on it like any other grant.
    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        None
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        self.coordinator.members.fences().then_some(self as _)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl FencingFloor for QuorumLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.attempt(Some(floor)).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        match self.start(Operation::Raise(to)).await? {
            Outcome::Accepted(fencing) => Ok(fencing),
            Outcome::Rejected(_) | Outcome::Split(_) | Outcome::Undone => Ok(None),
            Outcome::Failed(errors) => Err(self.coordinator.members.failure(errors)),
        }
    }
}

impl fmt::Debug for QuorumLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QuorumLock").field(&self.coordinator.claim).finish()
    }
}
