//! Fenced values are independent of locks, expire by their own TTL, and stay private (V3).

use std::time::{Duration, SystemTime};

use lock_core::backend::{Ttl, ValueWrite};
use lock_core::{Capability, FencedValue};

use super::values::{SUFFIXES, value};
use crate::cases::support::{
    each, elapsed, expect_held, expect_not_held, grant, release, renew_with,
};
use crate::subject::Subject;

const DAY: Duration = Duration::from_hours(24);

/// A value survives the release, undo, expiry and revocation of its lock.
pub(crate) async fn v3_a_value_outlives_its_lock(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }
    let key = subject.key("k");
    let stored = value(5, 10);
    let slot = subject.slot(&key);
    let released = subject.lock(&key, subject.long());
    grant(&released).await;
    slot.write(None, &stored).await;
    release(&released).await;
    slot.expect(Some(&stored), "a release does not affect it").await;
    expect_not_held(&subject.lock(&key, subject.long())).await;
    slot.expect(Some(&stored), "an undo does not affect it").await;

    let ttl = subject.ttl_until_expire();
    let rewritten = value(6, 20);
    grant(&subject.lock(&key, ttl)).await;
    slot.write(Some(stored.version), &rewritten).await;
    subject.expire(&key, ttl).await;
    slot.expect(Some(&rewritten), "the expiry of the lock does not affect it").await;
    let token = grant(&subject.lock(&key, subject.long())).await;
    slot.expect(Some(&rewritten), "a new grant does not affect it").await;
    if let Some(token) = token.filter(|_| subject.has(Capability::Revoke)) {
        subject.client().revoke(&key, token).await.unwrap();
        slot.expect(Some(&rewritten), "a revocation does not affect it").await;
    }
}

/// A value with the longest TTL survives the cleanup of idle keys, which other keys may trigger. In
/// virtual time, the key is idle for two days first.
pub(crate) async fn v3_a_value_outlives_the_cleanup_of_its_key(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let key = subject.key("k");
    let stored = value(5, 10);
    let slot = subject.slot(&key);
    let lock = subject.lock(&key, subject.long());
    slot.with_ttl(Ttl::MAX.as_duration()).write(None, &stored).await;
    grant(&lock).await;
    release(&lock).await;

    // Leave the key idle, and then use other keys to trigger a cleanup.
    subject.pass(if subject.is_virtual() { DAY * 2 } else { subject.units(1) }).await;
    let others = (0..70).map(|number| subject.key(&number.to_string()));
    each(others.map(|key| subject.lock(&key, subject.long())), |lock| async move {
        grant(&lock).await;
        release(&lock).await;
    })
    .await;
    subject.pass(subject.units(1)).await;
    slot.expect(Some(&stored), "its TTL is a year").await;

    // Leave nothing on the server for that long.
    slot.write(Some(stored.version), &value(5, 20)).await;
}

/// A value does not make any key held or listed, and writing it does not affect a holder.
pub(crate) async fn v3_i1_i2_a_value_is_not_a_lock(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let key = subject.key("k");
    let client = subject.client();
    let stored = value(5, 10);
    let slot = subject.slot(&key);
    slot.write(None, &stored).await;

    if subject.has(Capability::Inspect) {
        let found = subject.lock(&key, subject.long()).occupancy().await.unwrap();
        assert!(found.is_free(), "guarantee V3: `{key}` only has a value, but got {found:?}");
    }
    if subject.has(Capability::List) {
        let mut listing = client.list(subject.key("").as_str());
        while let Some(page) = listing.next_page().await.unwrap() {
            assert!(page.is_empty(), "guarantee V3: no key is held, but the listing has {page:?}");
        }
    }

    for suffix in SUFFIXES {
        let similar = subject.key(&format!("k{suffix}"));
        let lock = subject.lock(&similar, subject.long());
        grant(&lock).await;
        subject.slot(&similar).expect(None, "the key only has a lock").await;
        release(&lock).await;
    }

    let holder = subject.lock(&key, subject.long());
    let ttl = subject.short();
    let token = grant(&holder).await;
    let written = ValueWrite::Written;
    let slot = slot.with_ttl(ttl);
    let why = "locks do not affect the version";
    slot.expect_swap(Some(stored.version), &value(6, 20), written, why).await;
    subject.outlast(ttl).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    renew_with(&holder, token).await;
}

/// A value lasts for its TTL, and is then absent for both reads and swaps.
pub(crate) async fn v3_a_value_expires_after_its_ttl(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let stored = value(5, 10);
    let ttl = subject.units(6);
    let written = ValueWrite::Written;

    let started = subject.clock().now();
    slot.with_ttl(ttl).expect_swap(None, &stored, written, "the key has no value").await;
    let expiry = subject.outlast(ttl);

    subject.pass((ttl * 2 / 3).saturating_sub(elapsed(&**subject.clock(), started))).await;
    slot.expect(Some(&stored), "only two thirds of its TTL have passed").await;
    slot.expect_conflict(None, &value(6, 20), "the value has not expired").await;

    expiry.await;
    slot.expect_conflict(Some(stored.version), &value(6, 20), "that version has expired").await;
    slot.expect(None, "its TTL has passed").await;
    // This is no longer a repeat, so it must be stored again.
    slot.write(None, &stored).await;
}

/// Each write replaces the TTL, with a longer or a shorter one. The provider's limits for leases do
/// not apply.
pub(crate) async fn v3_each_write_sets_the_ttl(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let short = subject.units(4);
    let long = Ttl::MAX.as_duration();
    let [extended, shortened] =
        ["extended", "shortened"].map(|key| subject.slot(&subject.key(key)));
    let first = value(5, 10);
    let second = value(5, 20);

    for (slot, ttls) in [(&extended, [short, DAY]), (&shortened, [long, Ttl::MIN.as_duration()])] {
        let swaps = [(None, &first), (Some(first.version), &second)];
        for (ttl, (expected, new)) in ttls.into_iter().zip(swaps) {
            let slot = slot.with_ttl(ttl);
            slot.expect_swap(expected, new, ValueWrite::Written, "the version matches").await;
        }
    }

    subject.outlast(short).await;
    extended.expect(Some(&second), "the last write had a TTL of a day").await;
    shortened.expect(None, "the last write had the shortest TTL").await;
}

/// If a read reports the store's time, that is the current wall-clock time, with or without a
/// value.
pub(crate) async fn v3_a_read_reports_the_wall_clock_time_or_none(subject: &Subject) {
    // Far more than a synchronized clock is off, and less than any time zone.
    const TOLERANCE: Duration = Duration::from_mins(10);

    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let mut times = Vec::<Option<SystemTime>>::new();
    for is_written in [false, true] {
        if is_written {
            slot.write(None, &value(5, 10)).await;
            subject.outlast(subject.units(3)).await;
        }

        let now = slot.read().await.unwrap().now;
        let own = subject.clock().wall_time();
        assert!(
            now.is_none_or(|now| own - TOLERANCE < now && now < own + TOLERANCE),
            "guarantee V3: the store's time should be close to {own:?}, but got {now:?}"
        );
        times.push(now);
    }

    assert!(
        times == [None, None] || times[0].is_some() && times[0] < times[1],
        "guarantee V3: the store's time should advance or always be absent, but got {times:?}"
    );
}

/// The contents of a value appear neither in the provider's `Debug` output nor in the errors that
/// the subject's hooks can cause.
pub(crate) async fn v3_contents_are_never_shown(subject: &Subject) {
    // The contents as text, as a list of numbers, in hexadecimal and in base64.
    const SHOWN: [&str; 4] = ["sesame", "115, 101, 115, 97", "736573616d65", "c2VzYW1l"];

    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let [first, second] = [10, 20].map(|nonce| FencedValue::new(value(5, nonce).version, "sesame"));
    slot.write(None, &first).await;

    let mut output = format!("{:?}", subject.provider());
    for fail in subject.failure_hooks() {
        fail.turn_on().await;
        tokio::select! {
            response = slot.swap(Some(first.version), &second) => {
                output.extend(response.err().map(|error| format!("{error:#} {error:?}")));
            }
            () = subject.pass(subject.units(4)) => {}
        }
        fail.turn_off().await;
    }

    assert!(
        !SHOWN.iter().any(|shown| output.contains(shown)),
        "guarantee V3: the contents of a value should stay private, but they appear in: {output}"
    );
}
