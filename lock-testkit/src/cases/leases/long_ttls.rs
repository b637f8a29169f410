//! Nothing vanishes before its time, whether that is a second or a year (T1, V3).
//!
//! These cases fail only on proof: a response that arrived before the TTL can have passed. In real
//! time they cannot wait for the long TTLs, and check only that those survive the write.

use std::time::Duration;

use lock_core::backend::{Attempt, Ttl, ValueWrite};
use lock_core::clock::Moment;
use lock_core::{Capability, FencedValue, LockKey};

use crate::base::failure::Cause;
use crate::cases::fenced_values::values::value;
use crate::cases::support::{each, elapsed, expect_not_held, grant, release, renew_for, together};
use crate::subject::Subject;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// TTLs that lose much if they are rounded down to minutes, hours or days, and TTLs just beyond
/// common limits: 32 bits of milliseconds with and without a sign, and memcached's 30 days.
const LONG_TTLS: [Duration; 7] = [
    Duration::from_secs(2 * MINUTE - 1),
    Duration::from_secs(2 * HOUR - 1),
    Duration::from_secs(2 * DAY - 1),
    Duration::from_secs(26 * DAY),
    Duration::from_secs(32 * DAY),
    Duration::from_secs(51 * DAY),
    Duration::from_secs(365 * DAY - 1),
];

/// In 32 bits, this becomes one millisecond, so a short wait is enough to notice.
const WRAPPING_TTL: Duration = Duration::from_millis((1 << 32) + 1);

/// A lease of minutes, days or months is not removed along with idle keys, whether an attempt or a
/// renewal set its TTL. Neither does it end with a shorter-lived tombstone on the same key.
pub(crate) async fn t1_a_long_lease_lasts_for_all_of_its_ttl(subject: &Subject) {
    let [min, max] = subject.ttls();
    let mut ttls = LONG_TTLS.map(|ttl| ttl.clamp(min, max)).to_vec();
    ttls.dedup();

    together(ttls.into_iter().map(async |ttl| {
        let written = subject.clock().now();
        let mut locks = Vec::new();
        for mode in subject.modes() {
            let key = |path| subject.key(&format!("{path} {} {}", locks.len(), ttl.as_secs()));
            let granted = subject.lock_in(mode, &key("granted"), ttl);
            let renewed = subject.lock_in(mode, &key("renewed"), subject.long());
            grant(&granted).await;
            grant(&renewed).await;
            renew_for(&renewed, Ttl::new(ttl).unwrap()).await;
            expect_not_held(&subject.lock(granted.claim().key(), subject.units(1))).await;
            locks.extend([granted, renewed]);
        }

        if subject.is_virtual() {
            approach_the_end(subject, written, ttl).await;
        }
        together(locks.iter().map(async |lock| {
            let rival = subject.lock(lock.claim().key(), subject.units(1));
            let response = rival.try_acquire().await.unwrap();
            let age = elapsed(subject.clock(), written);
            assert!(
                matches!(response, Attempt::Held(_)) || age >= earliest_end(ttl),
                "guarantee T1: {lock} had a TTL of {ttl:?}, but after {age:?} another owner got \
                 {response:?}\n{}",
                Cause::EarlyDeletion
            );
            let _ = lock.release().await.unwrap();
        }))
        .await;
    }))
    .await;
}

/// A new or rewritten value lasts for its TTL, which is not rounded down, capped or overflowed. In
/// virtual time, it is also gone afterwards.
pub(crate) async fn v3_a_value_lasts_for_all_of_its_ttl(subject: &Subject) {
    if subject.lacks_optional(Capability::Values) {
        return;
    }

    // At least one of these ends well into a second of the store's clock.
    let mut short = [2, 3].map(|units| subject.units(units) + Duration::from_millis(399)).to_vec();
    if subject.is_virtual() {
        short.extend([99, 999, 1_499, 1_999].map(Duration::from_millis));
    }

    // In real time, this one is checked after the wait for the short TTLs.
    let wrapping = match subject.is_virtual() {
        true => None,
        false => Some(Stored::write(subject, "wrapping", WRAPPING_TTL).await),
    };

    together(short.iter().chain(&LONG_TTLS).enumerate().map(async |(number, &ttl)| {
        let stored = Stored::write(subject, &number.to_string(), ttl).await;
        let confirmed = subject.clock().now();

        if subject.is_virtual() || short.contains(&ttl) {
            approach_the_end(subject, stored.written, ttl).await;
        }
        stored.expect_alive(subject).await;

        if subject.is_virtual() {
            let age = elapsed(subject.clock(), confirmed);
            subject.outlast((ttl + ttl / 100).saturating_sub(age)).await;
            for key in &stored.keys {
                subject.slot(key).expect(None, &format!("its TTL of {ttl:?} has passed")).await;
            }
        } else if !short.contains(&ttl) {
            stored.shorten(subject).await;
        }
    }))
    .await;

    if let Some(stored) = wrapping {
        stored.expect_alive(subject).await;
        stored.shorten(subject).await;
    }
}

/// A value under two keys, of which one had no value before and the other had one.
struct Stored {
    keys: [LockKey; 2],
    value: FencedValue,
    ttl: Duration,
    /// A time before either write.
    written: Moment,
}

impl Stored {
    async fn write(subject: &Subject, name: &str, ttl: Duration) -> Self {
        let keys = ["created", "rewritten"].map(|path| subject.key(&format!("{path} {name}")));
        let earlier = value(5, 10);
        let value = value(5, 20);
        subject.slot(&keys[1]).write(None, &earlier).await;

        let written = subject.clock().now();
        for (key, expected) in keys.iter().zip([None, Some(earlier.version)]) {
            let slot = subject.slot(key).with_ttl(ttl);
            slot.expect_swap(expected, &value, ValueWrite::Written, "the version matches").await;
        }
        Self { keys, value, ttl, written }
    }

    /// Asserts that both keys have the value, unless its TTL may have passed.
    async fn expect_alive(&self, subject: &Subject) {
        let Self { keys, value, ttl, written } = self;
        for key in keys {
            let found = subject.slot(key).read().await.unwrap().value;
            let age = elapsed(subject.clock(), *written);
            assert!(
                found.as_ref() == Some(value) || age >= earliest_end(*ttl),
                "guarantee V3: the value of `{key}` had a TTL of {ttl:?}, but after {age:?} a \
                 read returned {found:?}\n{}",
                Cause::EarlyDeletion
            );
        }
    }

    /// Shortens the TTL, so that nothing stays on a real server for that long.
    async fn shorten(&self, subject: &Subject) {
        for key in &self.keys {
            let slot = subject.slot(key).with_ttl(subject.long());
            let _ = slot.swap(Some(self.value.version), &value(5, 30)).await.unwrap();
        }
    }
}

/// Returns the age at which something with this TTL may be gone. A store's clock may run one
/// percent fast, and count in whole milliseconds.
fn earliest_end(ttl: Duration) -> Duration {
    (ttl - ttl / 100).saturating_sub(Duration::from_millis(2))
}

/// Waits until there is just enough time left for a request to prove that the TTL was cut short.
async fn approach_the_end(subject: &Subject, written: Moment, ttl: Duration) {
    let until = |age: Duration| subject.pass(age.saturating_sub(elapsed(subject.clock(), written)));

    // Many stores clean up only while other keys are being used.
    if subject.is_virtual() && ttl > Duration::from_secs(MINUTE) {
        until(ttl - ttl / 20).await;
        let other = |number| subject.key(&format!("other {number} {}", ttl.as_secs()));
        let others = (0..70).map(|number| subject.lock(&other(number), subject.long()));
        each(others, |lock| async move {
            grant(&lock).await;
            release(&lock).await;
        })
        .await;
    }

    let slack = if subject.is_virtual() { Duration::from_millis(2) } else { subject.units(1) / 5 };
    until(earliest_end(ttl).saturating_sub(slack + subject.latency() * 4)).await;
}
