//! Deadline arithmetic: how long a lease is guaranteed to last, free of clocks and I/O.

use std::time::Duration;

use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::Margins;
use crate::value::Ttl;

/// How long a *stray* request, one whose outcome is unknown, may still take effect. Backends keep
/// tombstones for the same time.
const STRAY_LIFETIME: Duration = Release::TOMBSTONE;

/// How long after a renewal was sent its response is accepted at most.
pub(super) const LONGEST_WAIT: Duration = STRAY_LIFETIME;

/// Tracks the time until which a lease is guaranteed.
///
/// A renewal whose response was lost may take effect late and reset the remaining time to *its*
/// TTL. While that is possible, the deadline assumes no more than that TTL, even if a later renewal
/// was granted a longer one (guarantee G1).
///
/// Only one renewal at a time is within its timeout. Any number of earlier ones may be overdue, and
/// each of those remains a stray request even if [its response arrives](Self::confirm_late).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    /// The TTL of the last confirmed request.
    ttl: Ttl,
    /// The TTL used to compute the deadline. Less than `ttl` while a stray request could shorten
    /// the lease.
    span: Ttl,
    /// The lease cannot expire before this time, whatever happens to in-flight requests.
    deadline: Moment,
    stray: Option<Stray>,
}

/// The shortest TTL among the stray requests, and the last time at which one may take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stray {
    ttl: Ttl,
    until: Moment,
}

/// An in-flight request. Dropping it without calling [`Validity::confirm`] or [`Validity::refute`]
/// leaves its outcome unknown.
#[must_use]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    at: Moment,
    ttl: Ttl,
    before: Validity,
}

impl Sent {
    pub(crate) fn at(self) -> Moment {
        self.at
    }
}

impl Validity {
    /// Starts from a grant whose request was sent at `sent`. A late copy of that request never
    /// shortens the lease (guarantee E2).
    pub(crate) fn granted(sent: Moment, ttl: Ttl, margins: Margins) -> Self {
        let deadline = sent.after(margins.validity(ttl));
        Self { ttl, span: ttl, deadline, stray: None }
    }

    /// Returns the TTL to renew with.
    pub(crate) fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns whether a stray renewal may still change the lease's expiry.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.stray.is_some()
    }

    /// Returns the time until which the holder may rely on the lock.
    pub(crate) fn deadline(&self) -> Moment {
        self.deadline
    }

    /// Returns when the request was sent from which the deadline counts.
    pub(crate) fn start(&self, margins: Margins) -> Moment {
        self.deadline.before(margins.validity(self.span))
    }

    /// Returns the time at which the lock is declared lost, one stop margin before the deadline.
    pub(crate) fn stop_at(&self, margins: Margins) -> Moment {
        self.deadline.before(margins.stop(self.span))
    }

    /// Records that a renewal is being sent and may take effect at any time from now on.
    pub(crate) fn send(&mut self, at: Moment, ttl: Ttl, margins: Margins) -> Sent {
        let before = *self;
        let earlier = self.stray.filter(|stray| at < stray.until);
        self.stray = Some(Stray {
            ttl: earlier.map_or(ttl, |stray| stray.ttl.min(ttl)),
            until: at.after(STRAY_LIFETIME).max(earlier.map_or(at, |stray| stray.until)),
        });
        let deadline = at.after(margins.validity(ttl));
        if deadline < self.deadline {
            (self.deadline, self.span) = (deadline, ttl);
        }
        Sent { at, ttl, before }
    }

    /// Records that the renewal took effect.
    pub(crate) fn confirm(&mut self, sent: Sent, margins: Margins) {
        self.stray = sent.before.stray.filter(|stray| sent.at < stray.until);
        self.ttl = sent.ttl;
        self.span = self.stray.map_or(sent.ttl, |stray| stray.ttl.min(sent.ttl));
        self.deadline = sent.at.after(margins.validity(self.span));
    }

    /// Records that the renewal had no effect.
    pub(crate) fn refute(&mut self, sent: Sent) {
        let later = *self;
        *self = sent.before;
        // An overdue renewal has been confirmed in the meantime.
        if later.deadline > self.deadline {
            (self.deadline, self.span) = (later.deadline, later.span);
        }
    }

    /// Records that the latest renewal is not dropped at its timeout, so the backend may still send
    /// parts of it.
    pub(crate) fn keep_waiting(&mut self, sent: Sent) {
        if let Some(stray) = &mut self.stray {
            stray.until = stray.until.max(sent.at.after(LONGEST_WAIT + STRAY_LIFETIME));
        }
    }

    /// Returns whether confirming an overdue renewal would move the deadline. One that changes the
    /// TTL never does.
    pub(crate) fn is_extended_by(&self, sent: Sent, margins: Margins) -> bool {
        sent.ttl == self.ttl && sent.at.after(margins.validity(self.safe_ttl())) > self.deadline
    }

    /// Records that an overdue renewal took effect, although others may have been sent since.
    pub(crate) fn confirm_late(&mut self, sent: Sent, now: Moment, margins: Margins) {
        // Any later, and the strays that were sent after it could have been forgotten.
        if now < sent.at.after(LONGEST_WAIT) && self.is_extended_by(sent, margins) {
            self.span = self.safe_ttl();
            self.deadline = sent.at.after(margins.validity(self.span));
        }
    }

    /// Returns the shortest TTL that the lease has, or may yet be given.
    fn safe_ttl(&self) -> Ttl {
        self.stray.map_or(self.ttl, |stray| stray.ttl.min(self.ttl))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> Moment {
        Moment::from_start(ms(millis))
    }

    fn ttl(millis: u64) -> Ttl {
        Ttl::new(ms(millis)).unwrap()
    }

    /// Validity is the TTL minus the allowances for clock drift and granularity.
    ///
    /// Covers G1.
    #[test]
    fn validity_counts_from_before_the_request() {
        let validity = Validity::granted(at(100_000), ttl(30_000), Margins::default());
        assert_eq!(validity.deadline(), at(100_000 + 30_000 - 300 - 2));
    }

    /// Covers G1.
    #[test]
    fn a_stray_short_renewal_limits_a_longer_one() {
        let mut validity = Validity::granted(at(0), ttl(30_000), Margins::default());
        let _forgotten = validity.send(at(0), ttl(10_000), Margins::default());
        let longer = validity.send(at(2_000), ttl(60_000), Margins::default());
        validity.confirm(longer, Margins::default());
        assert_eq!(validity.deadline(), at(2_000).after(ttl(10_000).validity()));
        assert_eq!(validity.ttl(), ttl(60_000));
        let later = validity.send(at(61_000), ttl(60_000), Margins::default());
        validity.confirm(later, Margins::default());
        assert_eq!(validity.deadline(), at(61_000).after(ttl(60_000).validity()), "not for ever");
    }

    /// Covers T2.
    #[test]
    fn refuted_renewal_restores_validity() {
        let mut validity = Validity::granted(at(0), ttl(30_000), Margins::default());
        let before = validity;
        let rejected = validity.send(at(1_000), ttl(10), Margins::default());
        assert!(validity.deadline() < before.deadline());
        validity.refute(rejected);
        assert_eq!(validity, before);
    }

    /// Covers G6.
    #[test]
    fn late_response_extends_the_lease_even_if_the_retry_is_refuted() {
        let margins = Margins::default();
        let mut validity = Validity::granted(at(0), ttl(30_000), margins);
        let overdue = validity.send(at(10_000), ttl(30_000), margins);
        let retry = validity.send(at(13_500), ttl(30_000), margins);
        validity.confirm_late(overdue, at(14_000), margins);
        validity.refute(retry);
        assert_eq!(validity.deadline(), at(10_000).after(ttl(30_000).validity()));
    }

    /// Covers G1.
    #[test]
    fn late_response_allows_for_a_shorter_ttl_that_was_sent_since() {
        let (margins, hour) = (Margins::default(), ttl(3_600_000));
        let mut validity = Validity::granted(at(0), hour, margins);
        let overdue = validity.send(at(1_000), hour, margins);
        let _unanswered = validity.send(at(2_000), ttl(100_000), margins);
        let deadline = validity.deadline();
        validity.confirm_late(overdue, at(3_000), margins);
        assert_eq!(validity.deadline(), deadline);
        let _forgets_the_strays = validity.send(at(70_000), hour, margins);
        validity.confirm_late(overdue, at(71_000), margins);
        assert_eq!(validity.deadline(), deadline);
    }

    proptest! {
        /// Covers G1.
        #[test]
        fn a_holder_with_a_clock_one_percent_slow_stops_first(
            millis in 1u64..=Ttl::MAX.as_millis(), travel in any::<u32>(),
        ) {
            // The store counts the full TTL from the request's arrival. The holder's slow clock
            // reaches the end of validity this much real time after the request was sent:
            let true_time = ttl(millis).validity().as_nanos() * 100 / 99;
            prop_assert!(true_time <= ms(millis).as_nanos() + u128::from(travel));
        }

        /// For any mix of confirmed, rejected, lost, late and overlapping renewals with any TTLs,
        /// the holder stops relying on the lease before it expires in the store.
        ///
        /// Covers G1.
        #[test]
        fn validity_never_outlives_the_lease(
            first in 4u64..20_000,
            stray_grant in proptest::option::of(0u64..50_000),
            steps in proptest::collection::vec(
                (1u64..8_000, proptest::option::of(4u64..40_000), 0u8..9, 0u64..50_000),
                1..20,
            ),
        ) {
            let mut validity = Validity::granted(at(0), ttl(first), Margins::default());
            let mut landings: Vec<(u64, u64)> = vec![(0, first)];
            let mut deadlines = vec![(0, validity.deadline())];
            let (mut now, mut overdue) = (0, Vec::new());
            for (pause, millis, outcome, late) in steps {
                let millis = millis.unwrap_or(validity.ttl().as_millis());
                now += pause;
                if at(now) >= validity.deadline() {
                    break; // the holder sends nothing after its deadline
                }
                let sent = validity.send(at(now), ttl(millis), Margins::default());
                deadlines.push((now, validity.deadline()));
                // These responses arrive while the new renewal is in flight.
                for (_, sent) in overdue.extract_if(.., |(answered, _)| *answered <= now) {
                    validity.confirm_late(sent, at(now), Margins::default());
                }
                match outcome {
                    0 | 1 => {
                        landings.push((now, millis));
                        validity.confirm(sent, Margins::default());
                    }
                    2 => validity.refute(sent),
                    3 => landings.push((now, millis)), // applied, but the response was lost
                    4 => landings.push((now + late, millis)),
                    // A renewal that lands after the deadline might find the lease gone.
                    _ => {
                        let landed = now + late / 8;
                        landings.push((landed, millis));
                        validity.keep_waiting(sent);
                        if at(landed) < validity.deadline() {
                            overdue.push((landed + late % 5_000, sent));
                        }
                    }
                }
                deadlines.push((now, validity.deadline()));
            }
            // Compute the real expiry by applying requests in arrival order until there is a gap.
            // Of two simultaneous requests, the shorter TTL is applied last.
            landings.sort_unstable_by_key(|(landed, millis)| (*landed, u64::MAX - millis));
            let mut ends = first;
            let mut copy = stray_grant;
            for (landed, millis) in landings {
                // A late copy of the acquire request can only extend the lease (guarantee E2).
                if let Some(late) = copy.filter(|late| *late <= landed && *late <= ends) {
                    ends = ends.max(late + first);
                    copy = None;
                }
                if landed > ends {
                    break;
                }
                ends = landed + millis;
            }
            let held = deadlines.iter().take_while(|(when, _)| *when <= ends);
            let valid_until = held.map(|(_, deadline)| *deadline).last().unwrap();
            prop_assert!(valid_until <= at(ends), "valid until {valid_until:?}, ended at {ends}");
        }
    }
}
