//! What happens in a run, which a replay prints.

use std::fmt::{self, Arguments, Display};
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::backend::{Claim, Grant, Mode};
use lock_core::observe::{AcquireOutcome, Event, EventKind, HoldOutcome, RecipeEvent, RunOutcome};
use lock_core::{ErrorKind, OwnerFingerprint};
use tokio::time::Instant;

use super::digest::Digest;
use super::keys::{is_marker, subject};

/// The environment variable that makes a replay print every line, as it happens.
const FULL: &str = "LOCK_TESTKIT_FULL_TIMELINE";

const HEADING: &str = "Timeline, in seconds; `!` marks an incident:";

/// The metadata of a marker. `lock-recipes` defines it, but is an optional dependency.
const REMEMBERED: &[u8] = b"remembered by lock-recipes";

#[derive(Debug)]
pub(super) struct Timeline {
    start: Instant,
    is_printed: bool,
    /// When the incidents that have taken effect so far will all be over.
    calm_from: Mutex<Instant>,
    /// The grants so far. They are kept only for printing.
    grants: Mutex<Vec<Granted>>,
    /// Collects the lines until the end of the run, unless all or none of them are printed.
    digest: Option<Mutex<Digest>>,
}

/// A grant, which is displayed as its key and fencing token.
#[derive(Clone, Debug)]
struct Granted {
    replica: usize,
    claim: Claim,
    grant: Grant,
    /// Whether it has been neither released nor superseded.
    is_open: bool,
}

impl Timeline {
    pub(super) fn silent() -> Self {
        let start = Instant::now();
        let calm_from = Mutex::new(start);
        Self { start, is_printed: false, calm_from, grants: Mutex::default(), digest: None }
    }

    pub(super) fn printed() -> Self {
        let digest = std::env::var_os(FULL).is_none().then(Mutex::default);
        if digest.is_none() {
            print(HEADING);
        }
        Self { is_printed: true, digest, ..Self::silent() }
    }

    /// Returns a moment as the timeline shows it.
    pub(super) fn seconds_at(&self, moment: Instant) -> f64 {
        (moment - self.start).as_secs_f64()
    }

    /// Returns for how long no incident has been in effect.
    pub(super) fn calm_for(&self) -> Duration {
        locked(&self.calm_from).elapsed()
    }

    /// Keeps all lines of a key that an incident or a deadlock names.
    pub(super) fn name(&self, key: &str) {
        if let Some(digest) = &self.digest {
            locked(digest).named.insert(key.to_owned());
        }
    }

    /// Adds an incident that takes effect now.
    pub(super) fn incident(&self, replica: usize, lasts: Duration, what: Arguments<'_>) {
        // A pasted incident may last for longer than an `Instant` can express.
        const YEAR: Duration = Duration::from_hours(365 * 24);
        let mut calm_from = locked(&self.calm_from);
        *calm_from = (*calm_from).max(Instant::now() + lasts.min(YEAR));
        self.line('!', replica, None, what);
    }

    /// Adds anything else that a replica does. A line with a key may be left out of the digest.
    pub(super) fn note(&self, replica: usize, key: Option<&str>, what: Arguments<'_>) {
        self.line(' ', replica, key, what);
    }

    /// Adds a grant, unless the store has only repeated it.
    pub(super) fn grant(&self, replica: usize, claim: &Claim, grant: Grant) {
        let owner = claim.owner_token().fingerprint();
        if !self.is_printed
            || self.grant_of(owner).is_some_and(|it| it.grant.fencing == grant.fencing)
        {
            return;
        }
        let granted = Granted { replica, claim: claim.clone(), grant, is_open: true };
        let key = claim.key().as_str();
        let mut grants = locked(&self.grants);

        if claim.metadata().as_bytes() == REMEMBERED
            && let Some((_, work)) = key.split_once("/done/")
        {
            let name = subject(key);
            self.note(replica, Some(name), format_args!("records {work:?} of {name:?} as done"));
        } else if let Some(earlier) = grants.iter_mut().rfind(|it| it.excludes(&granted)) {
            // An incident stops a whole replica, so this may explain a bug under any of its keys.
            earlier.is_open = false;
            let what = format_args!(
                "is granted {granted:#}, which replica {} has not released",
                earlier.replica
            );
            self.note(replica, is_marker(key).then_some(key), what);
        } else {
            self.note(replica, Some(key), format_args!("is granted {granted:#}"));
        }
        grants.push(granted);
    }

    pub(super) fn release(&self, claim: &Claim) {
        let mut grants = locked(&self.grants);
        if let Some(granted) =
            grants.iter_mut().rfind(|it| it.claim.owner_token() == claim.owner_token())
        {
            granted.is_open = false;
            self.note(
                granted.replica,
                Some(claim.key().as_str()),
                format_args!("releases {granted}"),
            );
        }
    }

    /// Adds that a job or a `Once` calls its work.
    pub(super) fn work(&self, owner: OwnerFingerprint) {
        if let Some(granted) = self.grant_of(owner) {
            let key = granted.claim.key().as_str();
            self.note(granted.replica, Some(key), format_args!("starts a run under {granted}"));
        }
    }

    /// Adds an [`Expiry`](super::Trouble::Expiry) that has hit this owner.
    pub(super) fn expiry(&self, owner: OwnerFingerprint) {
        let mut calm_from = locked(&self.calm_from);
        *calm_from = (*calm_from).max(Instant::now());
        if let Some(granted) = self.grant_of(owner) {
            self.line('!', granted.replica, None, format_args!("loses {granted} without noticing"));
        }
    }

    /// Adds what a replica's client has learned.
    pub(super) fn event(&self, replica: usize, event: &Event) {
        if !self.is_printed {
            return;
        }
        let key = event.key().as_str();
        let routine = |what: Arguments<'_>| self.note(replica, Some(key), what);
        let failure = |what: Arguments<'_>| self.note(replica, is_marker(key).then_some(key), what);
        let granted = event.owner().and_then(|owner| self.grant_of(owner));

        match (event.kind(), granted) {
            (EventKind::Waiting { .. }, _) => routine(format_args!("waits for {key:?}")),
            (EventKind::AcquireEnded { outcome: AcquireOutcome::NotAcquired(kind), .. }, _) => {
                let what = format_args!("fails to acquire {key:?}: {}", kind.name());
                if *kind == ErrorKind::Contended { routine(what) } else { failure(what) }
            }
            (EventKind::AtRisk { failures: 1, .. }, Some(granted)) => {
                routine(format_args!("fails to renew {granted}"));
            }
            (EventKind::HoldEnded { outcome: HoldOutcome::Lost(loss), .. }, Some(granted)) => {
                failure(format_args!("has lost {granted}: {loss}"));
            }
            (EventKind::Released { lost: true, .. }, Some(granted)) => {
                failure(format_args!("learns from its release that it had lost {granted}"));
            }
            (
                EventKind::Recipe(
                    RecipeEvent::JobRun { outcome, .. } | RecipeEvent::OnceRun { outcome, .. },
                ),
                _,
            ) => match outcome {
                RunOutcome::Skipped => routine(format_args!("skips a run of {key:?}")),
                _ => routine(format_args!("ends a run of {key:?}: {}", outcome.name())),
            },
            _ => {}
        }
    }

    fn grant_of(&self, owner: OwnerFingerprint) -> Option<Granted> {
        let grants = locked(&self.grants);
        grants.iter().rfind(|it| it.claim.owner_token().fingerprint() == owner).cloned()
    }

    fn line(&self, mark: char, replica: usize, key: Option<&str>, what: Arguments<'_>) {
        if !self.is_printed {
            return;
        }
        let seconds = self.seconds_at(Instant::now());
        let line = format!("{seconds:9.3} {mark} replica {replica} {what}");
        match &self.digest {
            Some(digest) => locked(digest).lines.push((replica, key.map(str::to_owned), line)),
            None => print(&line),
        }
    }
}

/// Prints the digest when it is dropped, so that a run which panics has one too.
pub(super) struct Printer<'a>(pub(super) &'a Timeline);

impl Drop for Printer<'_> {
    fn drop(&mut self) {
        let Some(digest) = self.0.digest.as_ref().map(locked) else { return };
        let (shown, left_out) = digest.shorten();
        print(HEADING);
        shown.into_iter().for_each(print);
        if !left_out.is_empty() {
            print(&format!("Lines left out: {left_out:?}; set {FULL}=1 to see them"));
        }
    }
}

#[allow(clippy::print_stderr, reason = "the test harness shows this if the test fails")]
fn print(line: &str) {
    eprintln!("{line}");
}

impl Granted {
    /// Returns whether the store could not have made a later grant if this one were still valid.
    fn excludes(&self, later: &Self) -> bool {
        self.is_open
            && self.claim.key() == later.claim.key()
            && self.grant.seat == later.grant.seat
            && [self, later].iter().any(|it| it.claim.mode() != Mode::Shared)
    }
}

/// The alternate form adds the mode or seat.
impl Display for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (", self.claim.key().as_str())?;
        match self.grant.seat {
            _ if !f.alternate() => {}
            Some(seat) => write!(f, "seat {seat}, ")?,
            None => write!(f, "{}, ", self.claim.mode())?,
        }
        match self.grant.fencing {
            Some(token) => write!(f, "token {token})"),
            None => write!(f, "no token)"),
        }
    }
}
