//! Keys that a store might confuse have separate locks, queues and internal records, for every
//! operation (K1).

use lock_core::backend::Subscription;
use lock_core::{Capability, LockKey, Metadata};

use crate::cases::leases::floor::above;
use crate::cases::support::{
    each, enqueue, expect_held, expect_hint, expect_holder, expect_lost, expect_not_held,
    expect_served, expect_undone, grant, grant_above, hand_over, listen, raise, release, renew,
    renew_with,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Pairs of keys whose endings differ in a way that some stores ignore.
const SIMILAR_SUFFIXES: &[[&str; 2]] = &[
    ["a", "ab"],
    ["a", "A"],
    ["\u{e9}", "\u{c9}"],
    ["i", "\u{130}"],
    ["k", "\u{212a}"],
    ["\u{3c2}", "\u{3c3}"],
    ["ss", "\u{df}"],
    ["a", "\u{ff41}"],
    ["e\u{301}", "\u{e9}"],
    ["a", "a\u{301}"],
    ["a", "a "],
    ["a", "a\u{a0}"],
    ["a", "a\u{200b}"],
    ["a", "a."],
    ["a", "a/"],
    ["a/b", "a//b"],
    ["a/b", "a/./b"],
    ["a", "a:"],
    ["a:b", "a::b"],
    ["a:b", "a;b"],
    ["a|b", "a||b"],
    ["a_b", "axb"],
    ["a%", "ab"],
    ["a*", "ab"],
    ["a?", "ab"],
    ["[ab]", "a"],
    ["{a}", "a"],
    ["{a}b", "{a}c"],
    ["%61", "a"],
    ["a+b", "a b"],
    ["a'", "a''"],
    ["a\\", "a\\\\"],
    ["1", "01"],
    ["1", "1.0"],
    ["1", "-1"],
    ["\u{1f512}", "\u{1f513}"],
    // Collisions under CRC-32 and under a base-31 polynomial hash.
    ["plumless", "buckeroo"],
    ["Aa", "BB"],
];

/// Pairs of keys that differ at the beginning.
const SIMILAR_PREFIXES: &[[&str; 2]] = &[
    ["a", "A"],
    ["a", " a"],
    ["a", "\u{feff}a"],
    ["a", "/a"],
    ["a", "./a"],
    ["a", ":a"],
    ["a", "{}a"],
    ["{a}", "{b}"],
    // Collisions under CRC-32, FNV-1a, FNV-1, and base-33 and base-31 polynomial hashes.
    ["plumless", "buckeroo"],
    ["costarring", "liquid"],
    ["creamwove", "quists"],
    ["hetairas", "mentioner"],
    ["Aa", "BB"],
];

/// Suffixes that a store may append to a key, with or without a separator, to name an internal
/// record.
const INTERNAL_SUFFIXES: &[&str] = &[
    "lock",
    "lease",
    "fence",
    "token",
    "counter",
    "owner",
    "meta",
    "note",
    "ttl",
    "queue",
    "line",
    "waiters",
    "waiting",
    "listeners",
    "channel",
    "released",
    "signal",
    "undone",
    "tombstone",
    "1",
];

/// Returns all pairs of similar keys. No key appears twice.
pub(in crate::cases) fn pairs(subject: &Subject) -> Vec<[LockKey; 2]> {
    let mut all = Vec::new();
    let salt = subject.key("");
    for (number, pair) in SIMILAR_SUFFIXES.iter().enumerate() {
        all.push(pair.map(|name| subject.key(&format!("{number}-{name}"))));
    }
    for (number, pair) in SIMILAR_PREFIXES.iter().enumerate() {
        all.push(pair.map(|name| LockKey::new(format!("{name}-{number}-{salt}")).unwrap()));
    }
    all
}

/// Returns a lock with a fresh owner for every key, split into the left and right sides of the
/// pairs.
fn locks(subject: &Subject, pairs: &[[LockKey; 2]]) -> [Vec<Handle>; 2] {
    [0, 1].map(|side| pairs.iter().map(|pair| subject.lock(&pair[side], subject.long())).collect())
}

/// Acquires every key for a different owner, with metadata that names the key.
async fn all_held(subject: &Subject) -> [Vec<Handle>; 2] {
    let labelled = |key: &LockKey| {
        let claim = subject.claim(key, subject.long());
        match subject.has(Capability::Metadata) {
            true => claim.with_metadata(Metadata::new(key.as_str()).unwrap()),
            false => claim,
        }
    };
    let pairs = pairs(subject);
    let sides = [0, 1].map(|side| -> Vec<_> {
        pairs.iter().map(|pair| subject.bind(labelled(&pair[side]))).collect()
    });
    for side in &sides {
        each(side.clone(), |lock| async move { grant(&lock).await }).await;
    }
    sides
}

/// How an owner waits for a key.
#[derive(Clone, Copy, PartialEq)]
enum Wait {
    InQueue,
    ForHint,
}

/// Subscribes for each lock, then either joins the queue or registers for hints.
async fn all_wait(locks: Vec<Handle>, wait: Wait) -> Vec<(Handle, Subscription)> {
    each(locks, move |lock| async move {
        let subscription = lock.subscribe().await.unwrap();
        match wait {
            Wait::InQueue => enqueue(&lock).await,
            Wait::ForHint => listen(&lock).await,
        }
        (lock, subscription)
    })
    .await
}

/// Every holder can renew its key, even after a similar key is released.
pub(crate) async fn k1_bl30_renewing_one_key_leaves_all_others_alone(subject: &Subject) {
    let [left, right] = all_held(subject).await;
    let all = || left.iter().chain(&right).cloned();
    let tokens = each(all(), |lock| async move { renew(&lock).await }).await;
    each(right.clone(), |lock| async move {
        release(&lock).await;
        expect_lost(&lock).await;
    })
    .await;
    let renewals = left.iter().cloned().zip(tokens);
    each(renewals, |(lock, token)| async move {
        let now = renew(&lock).await;
        assert_eq!(now, token, "guarantee F1: {lock} should keep its token across renewals");
        release(&lock).await;
    })
    .await;
}

/// Granting a key repeatedly does not change another key's token.
pub(crate) async fn k1_f1_a_grant_of_one_key_changes_the_token_of_no_other(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let pairs = pairs(subject);
    let [left, right] = locks(subject, &pairs);
    let tokens = each(left.clone(), |lock| async move { grant(&lock).await }).await;

    // Grant each of the similar keys twice, to different owners.
    each(right, |lock| async move {
        grant(&lock).await;
        release(&lock).await;
    })
    .await;
    let [_, right] = locks(subject, &pairs);
    each(right, |lock| async move { grant(&lock).await }).await;

    each(left.into_iter().zip(tokens), |(lock, token)| async move {
        let current = renew(&lock).await;
        assert_eq!(
            current, token,
            "guarantee F1: {lock} should keep its token when other keys are granted"
        );
    })
    .await;
}

/// Inspection reports the owner, token and metadata of the requested key, never those of a similar
/// key.
pub(crate) async fn k1_i1_inspecting_one_key_reports_its_own_holder_and_note(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let [left, right] = all_held(subject).await;
    each(left.iter().chain(&right).cloned(), |lock| async move {
        let token = renew(&lock).await;
        let holder = expect_holder(&lock).await;
        let metadata = lock.claim().metadata();
        assert_eq!(
            holder.metadata(),
            metadata,
            "guarantee I1: inspection should report the metadata of {lock}"
        );
        assert_eq!(
            holder.fencing(),
            token,
            "guarantee I1: inspection should report the token of {lock}"
        );
    })
    .await;

    each(right, |lock| async move {
        release(&lock).await;
        let found = lock.inspect().await.unwrap();
        assert_eq!(found, None, "guarantee I1: the key should be free after {lock} released it");
    })
    .await;
    each(left, |lock| async move { expect_holder(&lock).await }).await;
}

/// For any key, an undone owner is rejected while other owners can still acquire it.
pub(crate) async fn k1_u1_an_undo_is_remembered_for_every_key(subject: &Subject) {
    if subject.is_too_slow_for_tombstones() {
        return;
    }

    let pairs = pairs(subject);
    let [left, right] = locks(subject, &pairs);
    each(left.clone(), |lock| async move { grant(&lock).await }).await;

    // A release by an owner that holds nothing is an undo.
    each(right.clone(), |lock| async move { expect_not_held(&lock).await }).await;
    each(left.clone(), |lock| async move { renew(&lock).await }).await;
    each(left, |lock| async move {
        release(&lock).await;
        expect_not_held(&lock).await;
        expect_undone(&lock).await;
    })
    .await;

    each(right, |lock| async move { expect_undone(&lock).await }).await;
    for others in locks(subject, &pairs) {
        each(others, |lock| async move { grant(&lock).await }).await;
    }
}

/// A subscriber is notified when its key is released, whatever characters the key contains.
pub(crate) async fn k1_n1_a_release_is_reported_to_those_who_listen_for_that_key(
    subject: &Subject,
) {
    if subject.lacks(Capability::Hints) {
        return;
    }

    let holders = all_held(subject).await;
    let pairs = pairs(subject);
    let [left, right] = locks(subject, &pairs);
    let left = all_wait(left, Wait::ForHint).await;
    let right = all_wait(right, Wait::ForHint).await;

    for (holders, waiters) in holders.into_iter().zip([left, right]).rev() {
        let timeouts: Vec<_> = waiters.iter().map(|_| subject.deferred_signal_timeout()).collect();
        let all = holders.into_iter().zip(waiters).zip(timeouts);
        each(all, |((holder, (waiter, mut subscription)), start_timeout)| async move {
            release(&holder).await;
            expect_hint(start_timeout(), &waiter, &mut subscription).await;
            grant(&waiter).await;
        })
        .await;
    }
}

/// A queued waiter keeps its position until its key is released and is then granted it, whatever
/// characters the key contains.
pub(crate) async fn k1_m3_every_key_has_its_own_queue_whatever_it_looks_like(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let holders = all_held(subject).await;
    let [left, right] = locks(subject, &pairs(subject));
    let left = all_wait(left, Wait::InQueue).await;
    let right = all_wait(right, Wait::InQueue).await;

    // Serve the later arrivals first, which would fail if both keys shared a queue.
    for (holders, waiters) in holders.into_iter().zip([left, right]).rev() {
        let timeouts: Vec<_> = waiters.iter().map(|_| subject.deferred_signal_timeout()).collect();
        let all = holders.into_iter().zip(waiters).zip(timeouts);
        each(all, |((holder, (waiter, mut subscription)), start_timeout)| async move {
            expect_held(&waiter).await;
            release(&holder).await;
            expect_served(start_timeout(), &waiter, &mut subscription).await;
            release(&waiter).await;
        })
        .await;
    }
}

/// A hand-over transfers only the holder's own key, whatever characters it contains.
pub(crate) async fn k1_e3_handing_one_key_over_leaves_all_others_alone(subject: &Subject) {
    if subject.lacks(Capability::HandOver) {
        return;
    }

    let [left, right] = all_held(subject).await;
    let successors = locks(subject, &pairs(subject));
    for (holders, successors) in [left, right].into_iter().zip(successors).rev() {
        each(holders.into_iter().zip(successors), |(holder, next)| async move {
            renew(&holder).await;
            let (token, others) = hand_over(&holder, &next).await;
            assert!(
                !others,
                "guarantee M3: the hand-over to {next} reported other waiters, but there are none"
            );
            renew_with(&next, token).await;
            expect_lost(&holder).await;
        })
        .await;
    }
}

/// A floor applies to a single grant, and raising a token affects a single key.
pub(crate) async fn k1_q1_every_key_has_its_own_floor_and_is_raised_alone(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let first = subject.lock(&subject.key("first"), subject.long());
    let floor = above(grant(&first).await, 100_000); // a tenth of a second ahead
    let pairs = pairs(subject);
    let [left, right] = locks(subject, &pairs);
    let tokens = each(left.clone(), |lock| async move { grant(&lock).await }).await;

    each(right, move |lock| async move {
        let token = grant_above(&lock, floor).await;
        assert!(
            token >= Some(floor),
            "guarantee Q1: {lock} should get a token of at least {floor:?}, but got {token:?}"
        );

        let higher = above(token, 5_000);
        raise(&lock, higher).await;
        let current = renew(&lock).await;
        assert_eq!(
            current,
            Some(higher),
            "guarantee Q1: renewing {lock} should report the raised token"
        );
    })
    .await;

    each(left.into_iter().zip(tokens), |(lock, token)| async move {
        let current = renew(&lock).await;
        assert_eq!(
            current, token,
            "guarantee F1: {lock} should keep its token when other keys' tokens are raised"
        );
        raise(&lock, above(token, 5_000)).await;
    })
    .await;
}

/// Every operation works on maximum-length keys that differ only in their last byte.
pub(crate) async fn k1_the_longest_keys_work_with_every_verb(subject: &Subject) {
    let max = subject.provider().info().max_key_len() - subject.key("").as_str().len();
    let keys = ["x", "y"].map(|last| subject.key(&format!("{}{last}", "k".repeat(max - 1))));
    let [kept, mut holder] = keys.each_ref().map(|key| subject.lock(key, subject.long()));
    let fresh = || subject.lock(&keys[1], subject.long());

    // The first key stays held, while the second passes from owner to owner.
    let token = grant(&kept).await;
    grant(&holder).await;
    renew(&holder).await;
    if subject.has(Capability::Inspect) {
        expect_holder(&holder).await;
    }

    if subject.has(Capability::Hints) {
        let waiter = fresh();
        let mut subscription = waiter.subscribe().await.unwrap();
        listen(&waiter).await;
        release(&holder).await;
        expect_hint(subject.signal_timeout(), &waiter, &mut subscription).await;
        grant(&waiter).await;
        holder = waiter;
    }

    if subject.has(Capability::Queue) {
        let [waiter, other_key_waiter] = [fresh(), subject.lock(&keys[0], subject.long())];
        let _other = other_key_waiter.subscribe().await.unwrap();
        enqueue(&other_key_waiter).await;
        let mut subscription = waiter.subscribe().await.unwrap();
        enqueue(&waiter).await;
        release(&holder).await;
        expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
        expect_not_held(&other_key_waiter).await;
        holder = waiter;
    }

    if subject.has(Capability::HandOver) {
        let next = fresh();
        hand_over(&holder, &next).await;
        holder = next;
    }
    release(&holder).await;

    if subject.has(Capability::FencingFloor) {
        let raiser = fresh();
        let floor = above(token, 1);
        let higher = above(grant_above(&raiser, floor).await, 5_000);
        raise(&raiser, higher).await;
        release(&raiser).await;
    }

    let undone = fresh();
    expect_not_held(&undone).await;
    expect_undone(&undone).await;
    expect_lost(&undone).await;

    let current = renew(&kept).await;
    assert_eq!(current, token, "guarantee K1: requests for the other key should not affect {kept}");
    release(&kept).await;
    grant(&fresh()).await;
}

/// A key that is named like one of the store's internal records, or like another key's owner or
/// token, stays free whatever happens to that other key.
pub(crate) async fn k1_bl30_keys_that_look_like_rows_of_the_store_are_free(subject: &Subject) {
    if subject.is_too_slow_for_tombstones() {
        return;
    }

    // Give the store a holder, a tombstone and, if it supports one, a waiter to record.
    let key = subject.key("k");
    let [holder, undone] = [(); 2].map(|()| subject.lock(&key, subject.long()));
    let token = grant(&holder).await;
    expect_not_held(&undone).await;
    let waiter = subject.lock(&key, subject.long());
    let subscription = waiter.subscribe_if_supported().await;
    if subject.has(Capability::Queue) {
        enqueue(&waiter).await;
    } else if subject.has(Capability::Hints) {
        listen(&waiter).await;
    }

    // Build the names under which it might keep those records.
    let mut names: Vec<_> = INTERNAL_SUFFIXES.iter().map(|name| (*name).to_owned()).collect();
    names.extend(token.map(|token| token.to_string()));
    let owners = [&holder, &undone, &waiter].map(|lock| lock.claim().owner_token().expose());
    names.extend(owners.map(str::to_owned));
    let joined =
        |name: &String| [":", "/", "_", ".", ""].map(|separator| format!("{key}{separator}{name}"));
    let mut keys: Vec<_> = names.iter().flat_map(joined).collect();
    keys.extend(owners.map(str::to_owned)); // owner tokens are random, so no salt is needed
    let keys = keys.into_iter().map(|name| LockKey::new(name).unwrap());

    let fresh: Vec<_> = keys.map(|key| subject.lock(&key, subject.long())).collect();
    each(fresh, |lock| async move {
        grant(&lock).await;
        release(&lock).await;
    })
    .await;

    let current = renew(&holder).await;
    assert_eq!(current, token, "guarantee K1: requests for other keys should not affect {holder}");
    expect_undone(&undone).await;
    expect_held(&waiter).await;
    drop(subscription);
}
