//! What happens in a run, which a replay prints as it goes.

use std::collections::HashMap;
use std::fmt::{self, Arguments, Display};
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::backend::Grant;
use lock_core::observe::{AcquireOutcome, Event, EventKind, HoldOutcome, RecipeEvent};
use lock_core::{LockKey, OwnerFingerprint};
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct Timeline {
    start: Instant,
    is_printed: bool,
    /// When the incidents that have taken effect so far will all be over.
    calm_from: Mutex<Instant>,
    /// Each owner's latest grant. It is kept only for printing.
    grants: Mutex<HashMap<OwnerFingerprint, Granted>>,
}

/// A grant, which is displayed as its key and fencing token.
#[derive(Clone, Debug)]
struct Granted {
    replica: usize,
    key: LockKey,
    grant: Grant,
}

impl Timeline {
    pub(super) fn silent() -> Self {
        let start = Instant::now();
        Self { start, is_printed: false, calm_from: Mutex::new(start), grants: Mutex::default() }
    }

    pub(super) fn printed() -> Self {
        print(format_args!("Timeline, in seconds; `!` marks an incident:"));
        Self { is_printed: true, ..Self::silent() }
    }

    /// Returns a moment as the timeline shows it.
    pub(super) fn seconds_at(&self, moment: Instant) -> f64 {
        (moment - self.start).as_secs_f64()
    }

    /// Returns for how long no incident has been in effect.
    pub(super) fn calm_for(&self) -> Duration {
        locked(&self.calm_from).elapsed()
    }

    /// Adds an incident that takes effect now.
    pub(super) fn incident(&self, replica: usize, lasts: Duration, what: Arguments<'_>) {
        // A pasted incident may last for longer than an `Instant` can express.
        const YEAR: Duration = Duration::from_hours(365 * 24);
        let mut calm_from = locked(&self.calm_from);
        *calm_from = (*calm_from).max(Instant::now() + lasts.min(YEAR));
        self.line('!', replica, what);
    }

    /// Adds anything else that a replica does.
    pub(super) fn note(&self, replica: usize, what: Arguments<'_>) {
        self.line(' ', replica, what);
    }

    /// Adds a grant, unless the store has only repeated it.
    pub(super) fn grant(
        &self,
        replica: usize,
        key: &LockKey,
        owner: OwnerFingerprint,
        grant: Grant,
    ) {
        if !self.is_printed {
            return;
        }
        let granted = Granted { replica, key: key.clone(), grant };
        let earlier = locked(&self.grants).insert(owner, granted.clone());
        if earlier.is_none_or(|earlier| earlier.grant.fencing != grant.fencing) {
            self.note(replica, format_args!("is granted {granted}"));
        }
    }

    pub(super) fn release(&self, owner: OwnerFingerprint) {
        if let Some(granted) = self.grant_of(owner) {
            self.note(granted.replica, format_args!("releases {granted}"));
        }
    }

    /// Adds an [`Expiry`](super::Trouble::Expiry) that has hit this owner.
    pub(super) fn expiry(&self, owner: OwnerFingerprint) {
        let mut calm_from = locked(&self.calm_from);
        *calm_from = (*calm_from).max(Instant::now());
        if let Some(granted) = self.grant_of(owner) {
            self.line('!', granted.replica, format_args!("loses {granted} without noticing"));
        }
    }

    /// Adds what a replica's client has learned.
    pub(super) fn event(&self, replica: usize, event: &Event) {
        if !self.is_printed {
            return;
        }
        let note = |what: Arguments<'_>| self.note(replica, what);
        let key = event.key().as_str();
        let granted = event.owner().and_then(|owner| self.grant_of(owner));

        match (event.kind(), granted) {
            (EventKind::Waiting { .. }, _) => note(format_args!("waits for {key:?}")),
            (EventKind::AcquireEnded { outcome: AcquireOutcome::NotAcquired(kind), .. }, _) => {
                note(format_args!("fails to acquire {key:?}: {}", kind.name()));
            }
            (EventKind::AtRisk { failures: 1, .. }, Some(granted)) => {
                note(format_args!("fails to renew {granted}"));
            }
            (EventKind::HoldEnded { outcome: HoldOutcome::Lost(loss), .. }, Some(granted)) => {
                note(format_args!("has lost {granted}: {loss}"));
            }
            (EventKind::Released { lost: true, .. }, Some(granted)) => {
                note(format_args!("learns from its release that it had lost {granted}"));
            }
            (
                EventKind::Recipe(
                    RecipeEvent::JobRun { outcome, .. } | RecipeEvent::OnceRun { outcome, .. },
                ),
                _,
            ) => note(format_args!("ends a run of {key:?}: {}", outcome.name())),
            _ => {}
        }
    }

    fn grant_of(&self, owner: OwnerFingerprint) -> Option<Granted> {
        self.is_printed.then(|| locked(&self.grants).get(&owner).cloned()).flatten()
    }

    fn line(&self, mark: char, replica: usize, what: Arguments<'_>) {
        if self.is_printed {
            let seconds = self.seconds_at(Instant::now());
            print(format_args!("{seconds:9.3} {mark} replica {replica} {what}"));
        }
    }
}

#[allow(clippy::print_stderr, reason = "the test harness shows this if the test fails")]
fn print(line: Arguments<'_>) {
    eprintln!("{line}");
}

impl Display for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (", self.key.as_str())?;
        if let Some(seat) = self.grant.seat {
            write!(f, "seat {seat}, ")?;
        }
        match self.grant.fencing {
            Some(token) => write!(f, "token {token})"),
            None => write!(f, "no token)"),
        }
    }
}
