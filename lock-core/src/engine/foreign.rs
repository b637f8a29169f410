//! Sharing keys with other lock libraries, which neither queue nor announce their releases.
//!
//! Either side could starve, so the client and the Redis store follow three rules:
//!
//! * For a short time after a foreign holder was seen, the key is *contested*. It bypasses the
//!   store's queue and is not handed over. Waiters poll quickly, and a client that releases the key
//!   pauses for one polling delay before it tries again.
//! * Redis reports foreign releases through `CLIENT TRACKING`, because polling would almost never
//!   catch the moment when a busy key is free.
//! * After `Transfer::LONGEST_UNBROKEN` of uninterrupted hand-overs, the key is left free for
//!   `Transfer::BREAK`. Otherwise a foreign client would never be seen in the first place. This
//!   costs about 1% of the time on a key that is always busy.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::backend::Claim;
use crate::clock::Moment;
use crate::jitter::Jitter;
use crate::mutex;
use crate::value::{LockKey, OwnerFingerprint};

/// The minimum polling delay on a contested key. Jitter stretches it by up to a factor of five.
const MIN_POLL_DELAY: Duration = Duration::from_millis(10);

/// The polling delay is at least the foreign holder's hold time divided by this.
const HOLD_TIME_DIVISOR: u32 = 50;

/// The keys for which this client competes with other lock libraries.
#[derive(Debug, Default)]
pub(crate) struct ForeignLockers {
    /// Expired entries are removed whenever a key is added, which keeps the map bounded.
    keys: Mutex<HashMap<LockKey, Contest>>,
    /// The length of `keys`, updated under the mutex so that readers can skip locking when it is
    /// zero.
    count: AtomicUsize,
}

#[derive(Clone, Copy, Debug)]
struct Contest {
    /// When the key stops counting as contested.
    until: Moment,
    /// After releasing the key, this client makes no attempt on it until this time.
    quiet_until: Moment,
}

impl ForeignLockers {
    fn keys(&self) -> MutexGuard<'_, HashMap<LockKey, Contest>> {
        mutex::lock(&self.keys)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    fn find(&self, key: &LockKey, now: Moment) -> Option<Contest> {
        if self.is_empty() {
            return None;
        }
        self.keys().get(key).copied().filter(|contest| now < contest.until)
    }

    /// Marks the key as contested for `time`, because a foreign locker is or may be competing.
    pub(crate) fn record_seen(&self, key: &LockKey, now: Moment, time: Duration) {
        let mut keys = self.keys();
        let until = now.after(time);
        match keys.get_mut(key) {
            Some(contest) => contest.until = contest.until.max(until),
            None => {
                keys.retain(|_, contest| now < contest.until);
                keys.insert(key.clone(), Contest { until, quiet_until: now });
            }
        }
        self.count.store(keys.len(), Ordering::Release);
    }

    /// Returns whether a foreign locker was recently seen on the key.
    pub(crate) fn is_contested(&self, key: &LockKey, now: Moment) -> bool {
        self.find(key, now).is_some()
    }

    /// Starts a quiet period after this client releases the key, so that other libraries go first.
    pub(crate) fn record_release(&self, claim: &Claim, now: Moment, jitter: &Jitter) {
        if let Some(contest) = self.keys().get_mut(claim.key()) {
            let owner = claim.owner_token().fingerprint();
            contest.quiet_until = now.after(poll_delay(Duration::ZERO, owner, now, jitter));
        }
    }

    /// Returns the end of the quiet period, if the key is contested and one is in progress.
    pub(crate) fn quiet_until(&self, key: &LockKey, now: Moment) -> Option<Moment> {
        Some(self.find(key, now)?.quiet_until).filter(|quiet| now < *quiet)
    }
}

/// Returns a random delay before the next attempt: 10 to 50 ms, or 2 to 10% of the holder's known
/// hold time if that is longer.
pub(crate) fn poll_delay(
    held_for: Duration,
    owner: OwnerFingerprint,
    now: Moment,
    jitter: &Jitter,
) -> Duration {
    let shortest = MIN_POLL_DELAY.max(held_for / HOLD_TIME_DIVISOR);
    let time = u64::try_from(now.since_start().as_nanos()).unwrap_or(u64::MAX);
    shortest.mul_f64(1.0 + 4.0 * jitter.generator(owner.as_u64() ^ time).f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Busy;
    use crate::value::{OwnerToken, Ttl};

    fn at(millis: u64) -> Moment {
        Moment::from_start(Duration::from_millis(millis))
    }

    /// The delays are also spread randomly over their range.
    ///
    /// Covers W2.
    #[test]
    fn poll_delay_grows_with_foreign_hold_time() {
        let owner = OwnerFingerprint::from_bytes(b"somebody");
        let all = |held_for| {
            (0..1_000).map(move |now| {
                poll_delay(Duration::from_millis(held_for), owner, at(now), &Jitter::default())
            })
        };
        let within = |min, max| move |pause: &Duration| (min..=max).contains(&pause.as_millis());
        assert!(all(0).all(|pause| within(10, 50)(&pause)));
        assert!(all(500).all(|pause| within(10, 50)(&pause)));
        assert!(all(60_000).all(|pause| within(1_200, 6_000)(&pause)));
        assert!(all(0).min() < Some(Duration::from_millis(15)));
        assert!(all(0).max() > Some(Duration::from_millis(45)));
    }

    #[test]
    fn a_key_is_contested_for_a_second_after_a_foreign_locker() {
        let foreign = ForeignLockers::default();
        let key = LockKey::new("k").unwrap();
        let claim = Claim::new(key.clone(), OwnerToken::from_bits([1; 16]), Ttl::MIN);
        assert!(!foreign.is_contested(&key, at(0)));
        foreign.record_release(&claim, at(0), &Jitter::default());
        assert_eq!(foreign.quiet_until(&key, at(0)), None, "no foreign locker was seen");
        foreign.record_seen(&key, at(0), Busy::CONTESTED);
        foreign.record_release(&claim, at(100), &Jitter::default());
        assert!(foreign.quiet_until(&key, at(100)) >= Some(at(110)));
        assert_eq!(foreign.quiet_until(&key, at(150)), None);
        assert!(foreign.is_contested(&key, at(999)) && !foreign.is_contested(&key, at(1_000)));
    }

    /// Covers G5.
    #[test]
    fn prunes_keys_that_are_no_longer_contested() {
        let foreign = ForeignLockers::default();
        for n in 0..10_000 {
            foreign.record_seen(
                &LockKey::new(format!("k{n}")).unwrap(),
                at(n * 1_000),
                Busy::CONTESTED,
            );
        }
        assert_eq!(foreign.keys().len(), 1);
    }
}
