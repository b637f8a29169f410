//! The deadline of an acquisition, and how long each of its requests may take.
//!
//! A request normally gets the request timeout, but never more than the TTL, because a later grant
//! would have expired. A bounded wait also has to return soon after its deadline (guarantee W1). It
//! makes a final attempt at the deadline, and allows one [grace period](Latency::grace) for it:
//!
//! ```text
//! started                                            deadline     deadline + grace
//!    │                                                   │                │
//!    ├── timeout ────────────┤                           │                │  (1)
//!    │                                            ├── shortened ──────────┤  (2)
//!    │                                                   ├─ slot ─┼─ sent ┤  (3)
//!    │                                                   │    ├── grace ──────┤  (4)
//! ```
//!
//! 1. An early attempt gets the whole timeout.
//! 2. A later one ends with the grace period. If it gets no response by then, it was *cut short*,
//!    which is no evidence that the store is down. The wait then fails with `TimedOut` if another
//!    owner has been seen, and otherwise with `Unavailable`.
//! 3. The steps of an attempt share one grace period: a batch that skips it, the wait for a request
//!    slot, and the request itself.
//! 4. If the final attempt starts late, for example because its task was not polled, its grace
//!    period starts then.
//!
//! A single attempt and an unbounded wait have no grace period. A single attempt does deduct the
//! time that it has waited for this client's own release of the key.

use std::time::Duration;

use super::schedule::Wait;
use crate::clock::Moment;
use crate::engine::Latency;
use crate::limiter::Budget;

/// The time that an acquisition has, and what it has used. It never reads a clock.
pub(super) struct Timing {
    wait: Wait,
    started: Moment,
    deadline: Moment,
    used: Used,
    /// The limit of the current attempt's wait for a slot, or `NEVER`. It binds its request too.
    slot_wait_ends_by: Moment,
    /// How long the last attempt was given, if it was cut short. An attempt to which the limiter
    /// denies a slot leaves this unchanged.
    cut_short_after: Option<Duration>,
}

/// The time that the next attempt has used before it asks for a slot.
#[derive(Clone, Copy)]
enum Used {
    Nothing,
    /// Its time has been running since this moment.
    Since(Moment),
    /// It has waited this long, from the start, for this client's own release of the key.
    OnOwnRelease(Duration),
}

/// How long one request may take.
#[derive(Clone, Copy)]
pub(super) struct RequestLimit {
    pub(super) budget: Budget,
    pub(super) ends_by: Moment,
    /// The request would have had longer, but for the end of the grace period.
    is_shortened: bool,
}

impl Timing {
    #[inline]
    pub(super) fn new(started: Moment, wait: Wait) -> Self {
        let deadline = match wait {
            Wait::No => started,
            Wait::AtMost(wait) => started.after(wait),
            Wait::Forever => Moment::NEVER,
        };
        Self {
            wait,
            started,
            deadline,
            used: Used::Nothing,
            slot_wait_ends_by: Moment::NEVER,
            cut_short_after: None,
        }
    }

    pub(super) fn started(&self) -> Moment {
        self.started
    }

    /// Returns the end of the wait, when the final attempt is made.
    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    /// Returns the end of a grace period that starts at the deadline.
    pub(super) fn end_of_grace(&self, latency: &Latency) -> Moment {
        self.deadline.after(latency.grace())
    }

    /// Returns when the next attempt's time began to run, if it has used some already.
    pub(super) fn running_since(&self) -> Option<Moment> {
        match self.used {
            Used::Nothing => None,
            Used::Since(since) => Some(since),
            Used::OnOwnRelease(_) => Some(self.started),
        }
    }

    /// Returns how long the last attempt was given, if it was cut short.
    pub(super) fn cut_short_after(&self) -> Option<Duration> {
        self.cut_short_after
    }

    /// Returns when the current attempt must end, or `NEVER` if there is no grace period.
    #[inline]
    pub(super) fn attempt_ends_by(&self, now: Moment, latency: &Latency) -> Moment {
        let Wait::AtMost(_) = self.wait else { return Moment::NEVER };
        let attempt_began = self.running_since().unwrap_or(now);
        let grace_began = self.deadline.max(attempt_began);
        grace_began.after(latency.grace()).min(self.slot_wait_ends_by).max(now)
    }

    /// Returns how long a request that is sent `now` may take, given the budget of its slot.
    #[inline]
    pub(super) fn limit_request(
        &self,
        now: Moment,
        of_slot: Budget,
        ttl: Duration,
        latency: &Latency,
    ) -> RequestLimit {
        let usual = match self.used {
            Used::OnOwnRelease(waited) => of_slot.after_waiting(waited).at_most(ttl),
            Used::Nothing | Used::Since(_) => of_slot.at_most(ttl),
        };
        let usual_end = now.after(usual.limit());

        let ends_by = usual_end.min(self.attempt_ends_by(now, latency));
        let is_shortened = ends_by < usual_end;
        let budget = if is_shortened { usual.at_most(ends_by.since(now)) } else { usual };
        RequestLimit { budget, ends_by, is_shortened }
    }

    /// Returns how long to wait for this client's own release of the key, before the first attempt.
    pub(super) fn limit_own_release(&self, request_timeout: Duration) -> Duration {
        match self.wait {
            // The grace period alone may be too short for an attempt to learn anything.
            Wait::AtMost(wait) => (wait / 2).min(request_timeout),
            Wait::No | Wait::Forever => request_timeout,
        }
    }

    /// Records the end of that wait. A single attempt deducts it from its timeout, so that it does
    /// not take two timeouts to fail on a key that is stuck.
    pub(super) fn record_own_release(&mut self, now: Moment) {
        let waited = now.since(self.started);
        if self.wait == Wait::No && !waited.is_zero() {
            self.used = Used::OnOwnRelease(waited);
        }
    }

    /// Records that a batch has skipped the attempt, which now has to be sent alone.
    pub(super) fn record_skipping_batch(&mut self, joined: Moment, sent: Moment) {
        self.used = Used::Since(match self.wait {
            // A batch that left during the grace period has not started a second one.
            Wait::AtMost(_) => sent.min(self.deadline.max(joined)),
            Wait::No | Wait::Forever => sent,
        });
    }

    /// Records the end of a batch, which the attempt would have left at `ends_by`.
    pub(super) fn record_batch_end(&mut self, joined: Moment, ends_by: Moment, now: Moment) {
        self.cut_short_after = (now >= ends_by).then(|| ends_by.since(joined));
    }

    /// Returns how long the attempt may wait for a slot. Its request gets only the rest of that.
    pub(super) fn begin_slot_wait(&mut self, now: Moment, latency: &Latency) -> Duration {
        self.slot_wait_ends_by = self.attempt_ends_by(now, latency);
        self.slot_wait_ends_by.since(now)
    }

    /// Records that a request has ended, with or without a response.
    #[inline]
    pub(super) fn record_request_end(&mut self, limit: RequestLimit, now: Moment) {
        let is_cut_short = limit.is_shortened && now >= limit.ends_by;
        self.cut_short_after = is_cut_short.then_some(limit.budget.limit());
    }

    /// Records that the attempt ran out of time through no fault of the store: while it waited for
    /// a slot, or while the store was racing with other owners.
    pub(super) fn record_cut_short(&mut self, after: Duration) {
        self.cut_short_after = Some(after);
    }

    /// Prepares for the next attempt. If this one failed after the deadline, it has used that part
    /// of the grace period.
    pub(super) fn end_attempt(&mut self, failed_at: Option<Moment>) {
        let has_overrun = failed_at.is_some_and(|at| at > self.deadline);
        self.used = if has_overrun { Used::Since(self.deadline) } else { Used::Nothing };
        self.slot_wait_ends_by = Moment::NEVER;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);
    const TTL: Duration = Duration::from_secs(30);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> Moment {
        Moment::from_start(ms(millis))
    }

    /// A wait of ten seconds. While no latency is known, its grace period is 500 ms.
    fn bounded() -> Timing {
        Timing::new(at(0), Wait::AtMost(ms(10_000)))
    }

    fn request(timing: &Timing, now: u64) -> RequestLimit {
        timing.limit_request(at(now), Budget::new(TIMEOUT), TTL, &Latency::default())
    }

    fn limit(timing: &Timing, now: u64) -> Duration {
        request(timing, now).budget.limit()
    }

    /// Covers W1.
    #[test]
    fn only_a_bounded_wait_has_a_grace_period() {
        assert_eq!(limit(&bounded(), 0), TIMEOUT);
        assert_eq!(limit(&bounded(), 9_700), ms(800));
        assert_eq!(limit(&bounded(), 10_000), ms(500));
        assert_eq!(limit(&bounded(), 12_000), ms(500), "a late final attempt");

        for wait in [Wait::No, Wait::Forever] {
            assert_eq!(limit(&Timing::new(at(0), wait), 10_000), TIMEOUT);
        }
    }

    #[test]
    fn a_request_gets_no_more_than_the_ttl() {
        let limit =
            bounded().limit_request(at(0), Budget::new(TIMEOUT), ms(300), &Latency::default());
        assert_eq!(limit.ends_by, at(300));
        assert!(!limit.is_shortened);
    }

    #[test]
    fn a_slot_and_its_request_share_the_grace_period() {
        let mut timing = bounded();
        assert_eq!(timing.begin_slot_wait(at(10_000), &Latency::default()), ms(500));
        assert_eq!(limit(&timing, 10_400), ms(100));

        timing.end_attempt(None);
        assert_eq!(limit(&timing, 10_400), ms(500));
    }

    #[test]
    fn a_skipping_batch_starts_no_second_grace_period() {
        let mut timing = bounded();
        timing.record_skipping_batch(at(9_900), at(10_200));
        assert_eq!(limit(&timing, 10_300), ms(200));
    }

    #[test]
    fn a_failure_after_the_deadline_uses_up_the_grace_period() {
        let mut timing = bounded();
        timing.end_attempt(Some(at(9_900)));
        assert_eq!(limit(&timing, 10_300), ms(500));

        timing.end_attempt(Some(at(10_300)));
        assert_eq!(limit(&timing, 10_300), ms(200));
    }

    #[test]
    fn only_a_single_attempt_deducts_the_wait_for_its_own_release() {
        for (wait, expected) in [(Wait::No, ms(500)), (Wait::Forever, TIMEOUT)] {
            let mut timing = Timing::new(at(0), wait);
            timing.record_own_release(at(1_500));
            assert_eq!(limit(&timing, 1_500), expected);
        }
    }

    /// Covers W3.
    #[test]
    fn a_request_is_cut_short_only_if_a_shortened_limit_expires() {
        let mut timing = bounded();
        for (sent, ended, expected) in
            [(9_700, 10_500, Some(ms(800))), (9_700, 10_499, None), (0, 2_000, None)]
        {
            timing.record_request_end(request(&timing, sent), at(ended));
            assert_eq!(timing.cut_short_after(), expected, "from {sent} to {ended}");
        }
    }
}
