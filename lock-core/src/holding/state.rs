//! The settings and mutable state of a held lock, free of clocks and I/O.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::notice::PendingLine;
use super::renewal::{RenewalQueues, RenewalSettings, RenewalState};
use super::settlement::Settlement;
use super::tasks::Tasks;
use super::validity::Validity;
use crate::clock::Moment;
use crate::engine::wait_queue::HandOverChain;
use crate::loss::Loss;
use crate::observe::HoldOutcome;

/// How late a timer may fire on a runtime that is not blocked.
pub(super) const TIMER_SLACK: Duration = Duration::from_millis(100);

/// The caller's settings for holding a lock.
#[derive(Clone, Debug)]
pub(crate) struct HoldSettings {
    /// Where the lock's renewals are scheduled.
    pub(crate) renewal_queues: Arc<RenewalQueues>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) renewals: RenewalSettings,
}

/// The mutable state of a held lock.
#[derive(Debug)]
pub(super) struct HoldState {
    pub(super) validity: Validity,
    /// An earlier attempt had an unknown outcome, so a late copy of it may still take the key.
    pub(super) stray: bool,
    /// See [`HandOverChain::bypasses`].
    pub(super) bypasses: u8,
    /// A [`LeaseChange`](super::lease_change::LeaseChange) exists.
    pub(super) busy: bool,
    /// How many guards from [`start_renewal`](super::lease_change::start_renewal) exist.
    pub(super) starting: u16,
    /// The lease is renewed in the background.
    pub(super) auto_renewing: bool,
    /// The next background renewal has been polled, although it may still be waiting for a slot.
    pub(super) renewal_started: bool,
    /// The lock was taken over, so the claim lacks the metadata that is in the store.
    pub(super) resumed: bool,
    /// Boxed to keep a hold small, since a client may have ten thousand.
    pub(super) cold: Option<Box<ColdState>>,
    /// How the hold ended. The first outcome is final.
    pub(super) over: Option<HoldOutcome>,
    /// The hold is included in the client's counts, which lasts until its end is reported.
    pub(super) counted: bool,
    /// The loss has been reported.
    pub(super) reported_lost: bool,
    pub(super) settlement: Settlement,
}

/// State that most locks never need.
#[derive(Debug, Default)]
pub(super) struct ColdState {
    pub(super) renewal: RenewalState,
    pub(super) tasks: Tasks,
    /// A lease or its cancellation token has told the application that the lock is lost.
    pub(super) was_loss_told: bool,
    pub(super) pending_line: Option<PendingLine>,
    /// The end of the maximum hold time. Renewals do not extend it.
    pub(super) hold_until: Option<Moment>,
    /// When the grant arrived, if the owner had to wait for it.
    pub(super) waited_until: Option<Moment>,
    /// When the [`HandOverChain`] began, if the lock was handed over.
    pub(super) unbroken_since: Option<Moment>,
    /// See [`HandOverChain::cutoff`].
    pub(super) cutoff: Option<Moment>,
    /// Cancelled when the lock is lost. Created on first use.
    pub(super) cancellation: Option<CancellationToken>,
}

impl ColdState {
    /// Creates the state from the caller's settings, or returns `None` if there are none.
    pub(super) fn new(hold_until: Option<Moment>, renewals: RenewalSettings) -> Option<Box<Self>> {
        if hold_until.is_none() && renewals == RenewalSettings::default() {
            return None;
        }
        Some(Box::new(Self { renewal: RenewalState::new(renewals), hold_until, ..Self::default() }))
    }
}

impl HoldState {
    /// Returns the hand-over chain that led to this hold.
    pub(super) fn chain(&self) -> HandOverChain {
        let cold = self.cold.as_ref();
        HandOverChain {
            bypasses: self.bypasses,
            since: cold.and_then(|cold| cold.unbroken_since).unwrap_or(Moment::NEVER),
            cutoff: cold.and_then(|cold| cold.cutoff).unwrap_or(Moment::NEVER),
        }
    }

    pub(super) fn waited_until(&self) -> Option<Moment> {
        self.cold.as_ref().and_then(|cold| cold.waited_until)
    }

    /// Returns the end of the maximum hold time.
    pub(super) fn hold_until(&self) -> Moment {
        self.cold.as_ref().and_then(|cold| cold.hold_until).unwrap_or(Moment::NEVER)
    }

    /// Returns the time until which the lock is guaranteed, unless the hold has ended (guarantee
    /// G1).
    pub(super) fn deadline(&self) -> Moment {
        self.validity.deadline().min(self.hold_until())
    }

    /// Explains why the hold has run out of time.
    pub(super) fn loss_by_time(&self, now: Moment) -> Loss {
        if self.hold_until() <= now {
            return Loss::MaxHold;
        }
        let cause = self.renewal().cause_of_failures(now);
        let was_attempted = self.renewal_started || cause.is_some();
        // A renewal that keeps being polled notices the loss by the deadline.
        let is_late = now > self.deadline().after(TIMER_SLACK);
        Loss::Expired { stalled: self.auto_renewing && (!was_attempted || is_late), cause }
    }

    /// Returns whether a renewal may be sent. None may after a release (guarantee G4).
    pub(super) fn may_renew(&self) -> bool {
        self.over.is_none() && !self.renewal().is_stopped()
    }

    pub(super) fn renewal(&self) -> &RenewalState {
        static UNEVENTFUL: LazyLock<RenewalState> = LazyLock::new(RenewalState::default);
        self.cold.as_ref().map_or_else(|| &*UNEVENTFUL, |cold| &cold.renewal)
    }

    /// Allocates the cold state if necessary, so an ordinary renewal must not call this.
    pub(super) fn renewal_mut(&mut self) -> &mut RenewalState {
        &mut self.cold.get_or_insert_default().renewal
    }
}
