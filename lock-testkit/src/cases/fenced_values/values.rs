//! Fenced values: compare-and-swap (V1), and fencing through the client (V2).

use std::time::Duration;

use lock_core::backend::ValueWrite;
use lock_core::{Capability, ErrorKind, FencedValue, FencingToken, LockKey, ValueVersion};

use crate::cases::key_space::keys::AWKWARD;
use crate::cases::support::check::assert_kind;
use crate::cases::support::each;
use crate::cases::support::payloads::REWRITABLE;
use crate::subject::Subject;

/// Suffixes that a store might append to a key to name its value.
pub(in crate::cases) const SUFFIXES: [&str; 6] =
    [":value", "/value", ".value", "#value", "}:value", "=1fvalue"];

fn version(token: u64, nonce: u64) -> ValueVersion {
    ValueVersion::new(FencingToken::new(token).unwrap(), nonce)
}

/// Returns a value whose contents are unique to its version.
pub(in crate::cases) fn value(token: u64, nonce: u64) -> FencedValue {
    FencedValue::new(version(token, nonce), format!("write {nonce} under token {token}"))
}

/// A swap succeeds only if both parts of the expected version match. The order of tokens is the
/// client's concern.
pub(crate) async fn v1_a_swap_needs_the_stored_version(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let first = value(5, 10);
    let second = value(6, 20);

    slot.expect_conflict(Some(first.version), &second, "the key has no value").await;
    slot.expect(None, "nothing has been written").await;

    slot.write(None, &first).await;
    for wrong in [None, Some(version(4, 10)), Some(version(6, 10)), Some(version(5, 11))] {
        slot.expect_conflict(wrong, &second, "the stored version is different").await;
        slot.expect(Some(&first), "a conflict changes nothing").await;
    }

    slot.write(Some(first.version), &second).await;
    slot.expect_conflict(Some(first.version), &value(7, 30), "that version was replaced").await;
    slot.write(Some(second.version), &value(2, 40)).await;
}

/// A write that is sent again succeeds for as long as its version is stored, and no longer.
pub(crate) async fn v1_a_repeated_swap_is_recognized_by_its_version(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let first = value(5, 10);
    let second = value(5, 20);

    for (expected, new) in [(None, &first), (Some(first.version), &second)] {
        slot.write(expected, new).await;
        slot.expect_swap(expected, new, ValueWrite::Written, "it repeats the last write").await;

        let token = new.version.token.as_u64();
        let nonce = new.version.nonce;
        for similar in [version(token + 1, nonce), version(token, nonce + 1)] {
            let other = FencedValue::new(similar, new.bytes.clone());
            slot.expect_conflict(expected, &other, "it is a different write").await;
        }
    }

    slot.expect_conflict(None, &first, "the write that it repeats was replaced").await;
    slot.expect(Some(&second), "a late repeat changes nothing").await;
}

/// Versions are stored and compared exactly, not as signed, 32-bit or floating-point numbers.
pub(crate) async fn v1_versions_keep_every_bit(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let slot = subject.slot(&subject.key("k"));
    let mut stored = None;
    let large = [((1 << 53) + 1, (1 << 53) + 1), (1 << 62, 1 << 63), (u64::MAX >> 1, u64::MAX)];
    for (token, nonce) in [(2, 0)].into_iter().chain(large) {
        let new = value(token, nonce);
        slot.write(stored, &new).await;

        for similar in
            [value(token ^ 1, nonce), value(token, nonce ^ 1), value(token, nonce ^ 1 << 63)]
        {
            let why = "one bit of the stored version is different";
            slot.expect_conflict(Some(similar.version), &value(9, 9), why).await;
            slot.expect_conflict(None, &similar, why).await;
        }
        stored = Some(new.version);
    }
}

/// Contents are opaque bytes, from none at all up to the maximum length, whether they are
/// a key's first value or replace one.
pub(crate) async fn v1_any_bytes_round_trip(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }
    let mut random = fastrand::Rng::with_seed(1); // incompressible, yet the same in every run
    let longest = (0..FencedValue::MAX_LEN).map(|_| random.u8(..)).collect();
    let texts = ["", "0", " a: b:\r\n ", "\0a\0", "\"'\\x00%s$1;--", "null", ""];
    let all = texts.map(Vec::from).into_iter().chain(REWRITABLE.map(Vec::from));
    let all = all.chain([(0..=255).collect(), longest, vec![1]]);

    let slot = subject.slot(&subject.key("k"));
    let mut stored = None;
    for (nonce, bytes) in (0..).zip(all) {
        let new = FencedValue::new(version(5, nonce), bytes);
        subject.slot(&subject.key(&format!("new {nonce}"))).write(None, &new).await;
        slot.write(stored, &new).await;
        stored = Some(new.version);
    }
}

/// Keys that differ by a single byte have separate values, even if they are awkward or as long as
/// possible. If the subject has a neighbour, so does the same key there.
pub(crate) async fn v1_k1_every_key_has_its_own_value(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }

    let salt = subject.key("");
    let room = subject.provider().info().max_key_len() - salt.as_str().len();
    let long = ["", "k", "l"].map(|end| "k".repeat(room - 1) + end);
    let names = AWKWARD.iter().map(|name| (*name).to_owned());
    let names = names.chain(long).chain(SUFFIXES.map(|suffix| format!("a{suffix}")));
    let leading =
        ["{", "}", "{}", "{a}"].map(|name| LockKey::new(format!("{name}{salt}")).unwrap());
    let keys = names.map(|name| subject.key(&name)).chain(leading);

    let neighbour = subject.neighbour_if_given().filter(|other| other.as_values().is_some());
    let elsewhere = neighbour.map(|other| subject.slot_at(other, &subject.key("a")));
    let slots = keys.map(|key| subject.slot(&key)).chain(elsewhere);
    let all: Vec<_> = slots.zip((0..).map(|nonce| value(5, nonce))).collect();

    each(all.clone(), |(slot, new)| async move {
        slot.expect_swap(None, &new, ValueWrite::Written, "only other keys have values").await;
    })
    .await;
    each(all, |(slot, new)| async move {
        slot.expect(Some(&new), "only other keys were written since").await;
    })
    .await;
}

/// Exactly one of several concurrent swaps succeeds, whether the value is absent, present or
/// expired.
pub(crate) async fn v1_one_of_many_racing_swaps_wins(subject: &Subject) {
    if subject.lacks(Capability::Values) {
        return;
    }
    for round in subject.rounds(10) {
        let key = subject.key(&round.to_string());
        let winner = race(subject, &key, None, 5).await;
        let winner = race(subject, &key, Some(winner), 6).await;
        let ttl = subject.short();
        let written = ValueWrite::Written;
        let slot = subject.slot(&key).with_ttl(ttl);
        slot.expect_swap(Some(winner), &value(7, 0), written, "the version matches").await;
        subject.outlast(ttl).await;
        race(subject, &key, None, 8).await;
    }
}

/// Sends concurrent swaps under one token, and returns the version of the only winner.
async fn race(
    subject: &Subject,
    key: &LockKey,
    expected: Option<ValueVersion>,
    token: u64,
) -> ValueVersion {
    let racers = (0..8).map(|nonce| (subject.slot(key), value(token, nonce)));
    let responses = each(racers, |(slot, new)| async move {
        (slot.swap(expected, &new).await.unwrap() == ValueWrite::Written).then_some(new)
    });
    let winners: Vec<_> = responses.await.into_iter().flatten().collect();
    let [winner] = &winners[..] else {
        panic!(
            "guarantee V1: exactly one concurrent swap of {expected:?} on `{key}` should return \
             `Written`, but these did: {winners:?}"
        );
    };
    subject.slot(key).expect(Some(winner), "that swap won the race").await;
    winner.version
}

/// A holder that has lost its lease can still write until a later holder does, and never after.
pub(crate) async fn v2_a_later_holders_write_shuts_out_earlier_leases(subject: &Subject) {
    const TTL: Duration = Duration::from_hours(6);
    if subject.lacks(Capability::Values) || subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let ttl = subject.ttl_until_expire();
    let first = subject.client();
    let second = subject.client();
    let stale = first.lock(&key).ttl(ttl).no_renewal().acquire().await.unwrap();
    let seen = stale.set_value(&stale.value().await.unwrap(), "in time", TTL).await.unwrap();

    subject.expire(&key, ttl).await;
    let holder = second.lock(&key).acquire().await.unwrap();
    let before_late_write = holder.value().await.unwrap();
    let seen = stale.set_value(&seen, "late", TTL).await.unwrap_or_else(|error| {
        panic!("guarantee V2: no later holder has written to `{key}`, but got {error:?}")
    });

    let unaware = holder.set_value(&before_late_write, "unaware", TTL).await;
    let error = unaware.expect_err("guarantee V2: a write that was never read should be kept");
    assert_kind(&error, ErrorKind::Conflict, "the value has changed since it was read");
    let newest = holder.set_value(&holder.value().await.unwrap(), "newest", TTL).await.unwrap();

    let reread = stale.value().await.unwrap();
    for (seen, kind) in [(seen, ErrorKind::Conflict), (reread, ErrorKind::Lost)] {
        let stale_write = stale.set_value(&seen, "stale", TTL).await;
        let error = stale_write.expect_err("guarantee V2: an earlier lease should be shut out");
        assert_kind(&error, kind, "a later holder has written");
    }
    subject.slot(&key).expect(newest.value.as_ref(), "the later holder wrote it").await;
    holder.release().await.unwrap();
}

/// A provider without values returns `Unsupported`.
pub(crate) async fn w3_bl38_values_are_rejected_where_they_are_missing(subject: &Subject) {
    let read = subject.client().value(subject.key("k")).await;
    let is_expected = match &read {
        Ok(snapshot) => subject.has(Capability::Values) && snapshot.value.is_none(),
        Err(error) => {
            let names_it = error.to_string().contains("`values`");
            !subject.has(Capability::Values) && error.is_unsupported() && names_it
        }
    };
    assert!(
        is_expected,
        "guarantee W3: reading an unused key should find no value, or fail with an `Unsupported` \
         error that names `values` if the provider has none, but got {read:?}"
    );
}
