//! How an operation competes with other writers for a record.
//!
//! It begins with compare-and-swap. After losing, it locks the record, so that a distant client
//! cannot lose for ever. Only a few holders and [regulars](super::regulars) wait for that lock in
//! the store, however. Each lock is kept for a round trip, so a crowd of waiters would form a line
//! that outlasts the server's lock timeout, with the holder's release at its end. All others are
//! refused instead, back off in their clients, and read the record again.
//!
//! A swap would wait for the lock too, so theirs are refused as well, except for the first one on a
//! free key.
//!
//! Rivals that do wait can keep the record locked all the time. A client that keeps being refused
//! therefore waits too, now and then, but so rarely that a crowd of them still forms no line.
//! Everyone who passes through the line appears in the record, so it waits sooner while the record
//! is quiet, and regulars make way for it once there are many holders.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use lock_core::backend::Claim;
use tokio::time::Instant;

use crate::contract::limits::Limits;
use crate::contract::time::Time;
use crate::record::Record;
use crate::record::wait_queue::CROWD;

/// The longest backoff after a lost race, as a multiple of the time that one try takes.
const MAX_BACKOFF: u32 = 32;

/// The most that the first backoff after a refusal grows to with the latency, so that a distant
/// client still gets enough tries. Each further refusal doubles it.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// The longest of those backoffs within a request. A waiter still notices its grant in time.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// The longest backoff of a waiter that joins the queue. If one is longer than [`MAX_PAUSE`], the
/// attempt ends without a place, so that the crowd's tries can thin out without timeouts.
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(4);

/// A client that keeps being refused waits for the lock once in this many round trips of its
/// rivals, on average. It takes about as many clients for those waits to form a line.
const WAITS_ONCE_IN: u32 = 800;

/// The same while the record is quiet. A crowd fills it before a long line can form.
const WAITS_ONCE_IN_IF_QUIET: u32 = 80;

/// A record with fewer holders and waiters than this is quiet. A regular that finds this many
/// holders acquires the key like a newcomer.
const FEW: usize = 8;

/// The least that a rival's write counts as on a quiet record, because it also waits for a disk.
const QUICKEST_WRITE: Duration = Duration::from_millis(4);

/// A record that stays locked and unchanged for this long is blocked by something other than a
/// rival, whose lock the server would have ended by then.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// How many of a key's readers or permits wait in the store to release it, and how many to confirm
/// a grant.
const MAX_WAITING_HOLDERS: usize = 8;

/// An operation's priority under contention. Held locks depend on renewals and releases, so
/// acquisitions back off for longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Renewal,
    /// A release, a hand-over or a raise.
    Holder,
    Revocation,
    Acquire,
}

impl Priority {
    /// Returns the delay after a lost race, given the number of earlier losses and how long the
    /// attempt took.
    pub(crate) fn backoff(self, races: u32, elapsed: Duration) -> Duration {
        let factor = 2_u32.saturating_pow(races).min(MAX_BACKOFF);
        let max = match self {
            Self::Acquire => one_try(elapsed) * factor,
            _ if races == 0 => return Duration::ZERO,
            // A longer pause would spend the request's timeout on sleep instead of on tries.
            // All have the same limit, or releases would crowd out renewals.
            Self::Renewal | Self::Holder | Self::Revocation => one_try(elapsed) / 2,
        };
        max.mul_f64(fastrand::f64())
    }
}

/// How a try writes the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tactic {
    Write,
    /// The swap fails if the record is locked, instead of waiting.
    WriteUnlessLocked,
    /// A swap would probably lose, so the next try locks the record instead.
    Concede,
    /// The operation fails, because the record is blocked.
    GiveUp,
}

/// What follows a refusal.
pub(crate) enum Backoff {
    Pause(Duration),
    /// The attempt goes on at once, but no waiter joins the queue for this long.
    JoinAfter(Duration),
}

/// How often a provider has found a record locked since it last wrote it.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    pub(crate) count: AtomicU32,
    /// The nonce that the record had before the last time.
    nonce: AtomicU64,
}

/// What one operation knows about its rivals.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Race {
    pub(crate) priority: Priority,
    /// Whether the next try locks the record.
    pub(crate) locks: bool,
    /// Whether it may wait for that lock in the store.
    pub(crate) may_wait: bool,
    /// Whether this provider has just written the record.
    pub(crate) is_regular: bool,
    /// Whether its write takes a place in the queue, which can be put off.
    pub(crate) joins: bool,
    /// The nonce of the record that was read last.
    seen: Option<u64>,
    /// The races lost since the last refusal.
    losses: u32,
    /// Whether the record has been found locked, even by an earlier operation.
    pub(crate) is_wary: bool,
    /// When the version that was read last was first found locked.
    locked_since: Option<Instant>,
    /// The age of the latest grant in that version, which is at least its writer's round trip.
    last_grant: Duration,
    /// Whether that version has [`FEW`] holders and waiters.
    is_quiet: bool,
    /// Whether it shows that a waiter has just left. An undo locks the record, but grants nothing.
    has_departures: bool,
}

impl Race {
    pub(crate) fn new(priority: Priority) -> Self {
        let may_wait = priority != Priority::Acquire;
        Self {
            priority,
            locks: false,
            may_wait,
            is_regular: false,
            joins: false,
            seen: None,
            losses: 0,
            is_wary: false,
            locked_since: None,
            last_grant: Duration::MAX,
            is_quiet: false,
            has_departures: false,
        }
    }

    /// Learns from a record that has been read, and decides how to write it.
    pub(crate) fn observe(
        &mut self,
        claim: &Claim,
        record: &Record,
        limits: Limits,
        time: &Time,
    ) -> Tactic {
        self.last_grant = time.day().saturating_sub(Duration::from_micros(record.fencing));
        let is_crowded = record.queue.places().len() >= CROWD;
        self.is_quiet = record.queue.places().len() + record.holders.len() < FEW;
        self.has_departures = record.recent_departures(time) > 0;
        if self.priority == Priority::Acquire && record.holders.len() >= FEW {
            self.is_regular = false;
        }
        self.may_wait = matches!(self.priority, Priority::Renewal | Priority::Revocation)
            || self.is_regular && !is_crowded
            || is_among_first_holders(claim, record);
        let before = self.seen.replace(record.nonce);
        if before != self.seen {
            self.locked_since = None;
        }
        if self.locks || self.may_wait || !limits.has_cheap_requests() {
            return Tactic::Write;
        }

        match before {
            Some(before) if before != record.nonce => Tactic::Concede,
            Some(_) if self.locked_since.is_some_and(|since| since.elapsed() >= BLOCKED_AFTER) => {
                Tactic::GiveUp
            }
            None if is_crowded => Tactic::Concede,
            // An uncontended acquisition takes the store's fastest path.
            None if record.holders.is_empty() && !self.is_wary => Tactic::Write,
            _ => Tactic::WriteUnlessLocked,
        }
    }

    /// Records that another writer has won, and returns the pause before the next try.
    pub(crate) fn lose(
        &mut self,
        has_rival: bool,
        took: Duration,
        limits: Limits,
    ) -> Option<Duration> {
        let losses = self.losses;
        self.losses += 1;
        self.locks = has_rival || losses > 0;
        // A try that locks the record cannot lose, so a distant client need not wait for it.
        (losses > 0 || !limits.has_record_locks()).then(|| self.priority.backoff(losses, took))
    }

    /// Returns whether a refusal counts as a lost race. Unless the key has just been granted or a
    /// waiter has just left, the record may be blocked instead, which is an outage.
    pub(crate) fn is_refused_by_rival(&self) -> bool {
        self.last_grant < BLOCKED_AFTER || self.has_departures
    }

    /// Records that the record was locked, and decides when to try again.
    pub(crate) fn back_off(
        &mut self,
        refusals: &Refusals,
        took: Duration,
        fastest_read: Duration,
    ) -> Backoff {
        self.locked_since.get_or_insert_with(Instant::now);
        self.losses = 0;
        self.locks = false;

        let factor = 2_u32.saturating_pow(refusals.count.fetch_add(1, Relaxed));
        let max = one_try(took).min(FIRST_BACKOFF).saturating_mul(factor);
        let is_put_off = self.joins && max > MAX_PAUSE;
        let pause = match is_put_off {
            true => max.min(MAX_JOIN_BACKOFF).mul_f64(0.25 + 0.75 * fastrand::f64()),
            false => max.min(MAX_PAUSE).mul_f64(fastrand::f64()),
        };

        // The chance grows with the time that a try costs. Nobody waits for a blocked record.
        let is_moving = self.seen.is_some_and(|seen| refusals.nonce.swap(seen, Relaxed) != seen);
        let interval = self.interval_between_waits(took, fastest_read);
        if is_moving && factor > 1 && interval.mul_f64(fastrand::f64()) < took + pause {
            self.locks = true;
            self.may_wait = true;
            return Backoff::Pause(Duration::ZERO);
        }
        if is_put_off { Backoff::JoinAfter(pause) } else { Backoff::Pause(pause) }
    }

    /// Returns how long a client backs off, on average, before it waits in the store.
    fn interval_between_waits(&self, took: Duration, fastest_read: Duration) -> Duration {
        // A try has at most three round trips, so any more time shows that the store is overloaded.
        let overload = took.saturating_sub(fastest_read.saturating_mul(3));
        let rivals_take = took.min(self.last_grant).max(overload);
        let interval = one_try(rivals_take).saturating_mul(WAITS_ONCE_IN);
        if !self.is_quiet {
            return interval;
        }
        let write = took.max(self.last_grant).max(QUICKEST_WRITE);
        interval.min(write.saturating_mul(WAITS_ONCE_IN_IF_QUIET))
    }
}

/// Returns whether a claim has one of the first confirmed leases, or one of the first unconfirmed.
fn is_among_first_holders(claim: &Claim, record: &Record) -> bool {
    let owner = claim.owner_token().expose();
    let Some(own) = record.holders.iter().find(|lease| lease.owner == owner) else { return false };
    let alike = record.holders.iter().filter(|one| one.offered.is_some() == own.offered.is_some());
    alike.take(MAX_WAITING_HOLDERS).any(|lease| lease.owner == owner)
}

fn one_try(elapsed: Duration) -> Duration {
    elapsed.max(Duration::from_millis(1))
}
