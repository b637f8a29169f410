//! Deadline arithmetic: how long a lease is guaranteed to last, free of clocks and I/O.

use std::time::Duration;

use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::Margins;
use crate::value::Ttl;

/// How long a *stray* request, one whose outcome is unknown, may still take effect. Backends keep
/// tombstones for the same time.
const STRAY_LIFETIME: Duration = Release::TOMBSTONE;

/// Tracks the time until which a lease is guaranteed.
///
/// A renewal whose response was lost may take effect late and reset the remaining time to *its*
/// TTL. While that is possible, the deadline assumes no more than that TTL, even if a later renewal
/// was granted a longer one (guarantee G1).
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
            until: at.after(STRAY_LIFETIME),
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
        *self = sent.before;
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

        /// For any mix of confirmed, rejected, lost and late renewals with any TTLs, the holder
        /// stops relying on the lease before it expires in the store.
        ///
        /// Covers G1.
        #[test]
        fn validity_never_outlives_the_lease(
            first in 4u64..20_000,
            stray_grant in proptest::option::of(0u64..50_000),
            steps in proptest::collection::vec((1u64..8_000, 4u64..40_000, 0u8..5, 0u64..50_000), 1..20),
        ) {
            let mut validity = Validity::granted(at(0), ttl(first), Margins::default());
            let mut landings: Vec<(u64, u64)> = vec![(0, first)];
            let mut deadlines = vec![(0, validity.deadline())];
            let mut now = 0;
            for (pause, millis, outcome, late) in steps {
                now += pause;
                if at(now) >= validity.deadline() {
                    break; // the holder sends nothing after its deadline
                }
                let sent = validity.send(at(now), ttl(millis), Margins::default());
                deadlines.push((now, validity.deadline()));
                match outcome {
                    0 | 1 => {
                        landings.push((now, millis));
                        validity.confirm(sent, Margins::default());
                    }
                    2 => validity.refute(sent),
                    3 => landings.push((now, millis)), // applied, but the response was lost
                    _ => landings.push((now + late, millis)),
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
