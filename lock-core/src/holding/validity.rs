//! Deadline arithmetic: how long a lease is guaranteed to last, free of clocks and I/O.

use std::time::Duration;

use crate::backend::Release;
use crate::clock::Moment;
use crate::engine::Margins;
use crate::value::Ttl;

/// How long after it was dropped a request may still take effect. Backends keep tombstones for the
/// same time.
const DOUBT_LIFETIME: Duration = Release::TOMBSTONE;

/// Tracks the time until which a lease is guaranteed (guarantee G1).
///
/// The renewal that the store applies last decides when the lease expires. That is the latest one
/// that was confirmed, or any other that could still take effect after that one was sent. Such a
/// *doubt* ends with a definite response, or a minute after its request was dropped.
#[derive(Debug)]
pub(crate) struct Validity {
    /// The TTL of the latest confirmed request.
    ttl: Ttl,
    /// The lease cannot expire before this time, whatever happens to the other requests.
    deadline: Moment,
    /// The latest confirmed request, followed by the doubts. Empty if there are none, so that most
    /// locks allocate nothing between renewals.
    account: Vec<Candidate>,
}

/// A request that may be the last to take effect.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    sent: Sent,
    /// The shortest TTL among this request and the answered ones that may have overtaken it.
    vouches_for: Ttl,
    /// The last time at which it can take effect. `NEVER` while its response is awaited.
    until: Moment,
    /// Whether later renewals use its TTL once it is confirmed.
    sets_ttl: bool,
}

/// A renewal that awaits its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    /// Unique within the account.
    id: u32,
    pub(crate) at: Moment,
    pub(crate) ttl: Ttl,
}

impl Validity {
    /// Starts from a grant whose request was sent at `sent`. A late copy of that request never
    /// shortens the lease (guarantee E2).
    pub(crate) fn granted(sent: Moment, ttl: Ttl, margins: Margins) -> Self {
        Self { ttl, deadline: sent.after(margins.validity(ttl)), account: Vec::new() }
    }

    /// Returns the TTL to renew with.
    pub(crate) fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns the time until which the holder may rely on the lock.
    pub(crate) fn deadline(&self) -> Moment {
        self.deadline
    }

    /// Returns when the request was sent from which the deadline counts.
    pub(crate) fn start(&self, margins: Margins) -> Moment {
        self.deadline.before(margins.validity(self.span(margins)))
    }

    /// Returns the time at which the lock is declared lost, one stop margin before the deadline.
    pub(crate) fn stop_at(&self, margins: Margins) -> Moment {
        self.deadline.before(margins.stop(self.span(margins)))
    }

    /// Returns whether a renewal may still change the lease's expiry.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.account.len() > 1
    }

    /// Returns whether a renewal with a shorter TTL may be the last to take effect.
    pub(crate) fn may_be_shortened(&self) -> bool {
        self.account.iter().any(|entry| entry.vouches_for < self.ttl)
    }

    /// Returns whether any renewal awaits its response.
    pub(crate) fn awaits_response(&self) -> bool {
        self.account.iter().any(|entry| entry.until == Moment::NEVER)
    }

    /// Returns whether a renewal that was sent after this time has been confirmed.
    pub(crate) fn is_renewed_after(&self, time: Moment) -> bool {
        self.account.first().is_none_or(|confirmed| confirmed.sent.at > time)
    }

    /// Records that a renewal is being sent and may take effect at any time from now on.
    pub(crate) fn send(&mut self, at: Moment, ttl: Ttl, margins: Margins) -> Sent {
        if self.account.is_empty() {
            let sent = Sent { id: 0, at: self.start(margins), ttl: self.ttl };
            self.account.reserve_exact(2);
            self.account.push(Candidate {
                sent,
                vouches_for: self.ttl,
                until: sent.at,
                sets_ttl: true,
            });
        }

        let id = self.account.iter().map(|entry| entry.sent.id).max().unwrap_or(0).wrapping_add(1);
        let sent = Sent { id, at, ttl };
        self.account.push(Candidate {
            sent,
            vouches_for: ttl,
            until: Moment::NEVER,
            sets_ttl: true,
        });
        self.deadline = self.deadline.min(at.after(margins.validity(ttl)));
        sent
    }

    /// Records that a renewal took effect. The store may vouch for less than its TTL.
    pub(crate) fn confirm(&mut self, sent: Sent, vouched: Ttl, margins: Margins) {
        let Some(entry) = self.take(sent) else { return };
        // It may have taken effect after the requests that were sent later.
        for later in self.account.iter_mut().filter(|other| other.sent.at >= sent.at) {
            later.vouches_for = later.vouches_for.min(sent.ttl);
        }

        if !self.is_renewed_after(sent.at) {
            if entry.sets_ttl {
                self.ttl = sent.ttl;
            }
            let vouches_for = entry.vouches_for.min(vouched).min(self.ttl);
            self.account[0] = Candidate { vouches_for, until: sent.at, ..entry };
            self.account.retain(|other| other.until >= sent.at);
        }
        self.update(margins);
    }

    /// Keeps the current TTL even if a renewal that is still unanswered has asked for another.
    pub(crate) fn keep_ttl(&mut self) {
        self.account.iter_mut().for_each(|entry| entry.sets_ttl = false);
    }

    /// Records that a renewal had no effect, and never will.
    pub(crate) fn refute(&mut self, sent: Sent, margins: Margins) {
        self.take(sent);
        self.update(margins);
    }

    /// Records that a renewal has ended without a definite response.
    pub(crate) fn abandon(&mut self, sent: Sent, now: Moment) {
        let Some(mut entry) = self.take(sent) else { return };
        entry.until = now.after(DOUBT_LIFETIME);
        entry.vouches_for = sent.ttl;

        // One entry per TTL is enough, however many renewals fail.
        let is_alike =
            |other: &&mut Candidate| other.until != Moment::NEVER && other.sent.ttl == sent.ttl;
        match self.account.iter_mut().skip(1).find(is_alike) {
            Some(other) => {
                other.sent.at = other.sent.at.min(sent.at);
                other.until = entry.until;
            }
            None => self.account.push(entry),
        }
    }

    fn take(&mut self, sent: Sent) -> Option<Candidate> {
        let index = self.account.iter().position(|entry| entry.sent.id == sent.id)?;
        Some(self.account.remove(index))
    }

    fn update(&mut self, margins: Margins) {
        if let Some((deadline, _)) = self.earliest_end(margins) {
            self.deadline = deadline;
        }
        if !self.is_in_doubt() && !self.may_be_shortened() {
            self.account = Vec::new();
        }
    }

    /// Returns the TTL from which the deadline follows.
    pub(crate) fn span(&self, margins: Margins) -> Ttl {
        self.earliest_end(margins).map_or(self.ttl, |(_, ttl)| ttl)
    }

    /// Returns the deadline if the least favourable request takes effect last, and that one's TTL.
    fn earliest_end(&self, margins: Margins) -> Option<(Moment, Ttl)> {
        let (confirmed, doubts) = self.account.split_first()?;
        let start = confirmed.sent.at;
        let doubts = doubts.iter().map(|doubt| (doubt.sent.at.max(start), doubt.sent.ttl));
        let all = doubts.chain([(start, confirmed.vouches_for)]);
        all.map(|(from, ttl)| (from.after(margins.validity(ttl)), ttl)).min()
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

    /// A lease whose renewals use the default margins.
    struct TestLease(Validity);

    impl TestLease {
        fn granted(millis: u64) -> Self {
            Self(Validity::granted(at(0), ttl(millis), Margins::default()))
        }

        fn send(&mut self, now: u64, millis: u64) -> Sent {
            self.0.send(at(now), ttl(millis), Margins::default())
        }

        fn confirm(&mut self, sent: Sent) {
            self.0.confirm(sent, sent.ttl, Margins::default());
        }

        fn renew(&mut self, now: u64, millis: u64) {
            let sent = self.send(now, millis);
            self.confirm(sent);
        }

        #[track_caller]
        fn assert_lasts(&self, from: u64, millis: u64) {
            assert_eq!(self.0.deadline(), at(from).after(ttl(millis).validity()));
        }
    }

    /// Covers G1.
    #[test]
    fn dropped_short_renewal_limits_longer_ones_for_a_minute() {
        let mut lease = TestLease::granted(30_000);
        let dropped = lease.send(0, 10_000);
        lease.0.abandon(dropped, at(1_000));
        lease.renew(2_000, 60_000);
        lease.assert_lasts(2_000, 10_000);
        assert_eq!(lease.0.ttl(), ttl(60_000));
        // A later failure has its own doubt, and does not prolong this one.
        let other = lease.send(50_000, 60_000);
        lease.0.abandon(other, at(52_000));
        lease.renew(60_999, 60_000);
        lease.assert_lasts(60_999, 10_000);
        lease.renew(61_001, 60_000);
        lease.assert_lasts(61_001, 60_000);
    }

    /// Covers T2.
    #[test]
    fn refuted_renewal_restores_validity() {
        let mut lease = TestLease::granted(30_000);
        let rejected = lease.send(1_000, 10);
        lease.assert_lasts(1_000, 10);
        lease.0.refute(rejected, Margins::default());
        lease.assert_lasts(0, 30_000);
        assert!(!lease.0.is_in_doubt());
    }

    /// Covers G6.
    #[test]
    fn late_response_extends_the_lease_even_if_the_retry_is_refuted() {
        let mut lease = TestLease::granted(30_000);
        let lingering = lease.send(10_000, 30_000);
        let retry = lease.send(13_500, 30_000);
        lease.confirm(lingering);
        lease.0.refute(retry, Margins::default());
        lease.assert_lasts(10_000, 30_000);
    }

    /// Covers G1.
    #[test]
    fn late_response_limits_only_the_renewals_that_it_overlapped() {
        let mut lease = TestLease::granted(30_000);
        let lingering = lease.send(10_000, 30_000);
        let longer = lease.send(13_000, 600_000);
        lease.confirm(lingering);
        lease.confirm(longer);
        lease.assert_lasts(13_000, 30_000);
        lease.renew(14_000, 600_000);
        lease.assert_lasts(14_000, 600_000);
    }

    /// Covers G1.
    #[test]
    fn late_response_allows_for_a_shorter_ttl_that_was_sent_since() {
        let mut lease = TestLease::granted(3_600_000);
        let lingering = lease.send(1_000, 3_600_000);
        let dropped = lease.send(2_000, 100_000);
        lease.0.abandon(dropped, at(2_500));
        lease.confirm(lingering);
        lease.assert_lasts(2_000, 100_000);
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
            let mut now = 0;
            let mut lingering: Vec<(u64, Sent)> = Vec::new();

            for (pause, millis, outcome, late) in steps {
                let millis = millis.unwrap_or(validity.ttl().as_millis());
                now += pause;
                if at(now) >= validity.deadline() {
                    break; // the holder sends nothing after its deadline
                }

                let sent = validity.send(at(now), ttl(millis), Margins::default());
                deadlines.push((now, validity.deadline()));
                // These responses arrive while the new renewal is in flight.
                for (_, sent) in lingering.extract_if(.., |(answered, _)| *answered <= now) {
                    validity.confirm(sent, sent.ttl, Margins::default());
                }

                // The renewal succeeds, is rejected, gets no response, or lingers.
                match outcome {
                    0 | 1 => {
                        landings.push((now, millis));
                        validity.confirm(sent, sent.ttl, Margins::default());
                    }
                    2 => validity.refute(sent, Margins::default()),
                    3 | 4 => {
                        landings.push((if outcome == 3 { now } else { now + late }, millis));
                        validity.abandon(sent, at(now));
                    }
                    // A renewal that lands after the deadline might find the lease gone.
                    _ => {
                        let landed = now + late / 8;
                        landings.push((landed, millis));
                        if at(landed) < validity.deadline() {
                            lingering.push((landed + late % 5_000, sent));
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
