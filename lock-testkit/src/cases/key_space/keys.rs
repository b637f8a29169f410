//! Key comparison, validation and prefixes (K1).

use lock_core::backend::Signal;
use lock_core::{Capability, Error, LockKey};
use lock_memory::Verb;

use crate::cases::support::{
    each, enqueue, expect_held, expect_lost, expect_not_held, expect_same, expect_served, grant,
    release, renew_with,
};
use crate::subject::Subject;

pub(in crate::cases) const AWKWARD: &[&str] = &[
    "a",
    "A",
    "a ",
    " a",
    "a:b",
    "a::b",
    "a/b",
    "a//b",
    "{a}",
    "{{a}}",
    "{}",
    "}",
    "{",
    "}a{",
    "a{b}c",
    "a{c}b",
    "*",
    "a*",
    "?",
    "[a]",
    "e",
    "\u{e9}",
    "e\u{301}",
    "ss",
    "\u{df}",
    "\u{ff41}",
    "a\u{200b}",
    "\u{1f512}",
    "\u{1f513}",
    "\"'`;--",
    "%61",
    "%",
    "a%",
    "_",
    "a_",
    ".",
    "..",
    "../",
    "./a",
    // Names that a store might use for its internal records.
    "a:lock",
    "a:fence",
    "a:token",
    "a:owner",
];

/// Keys that differ by a single byte, at the start or the end, are separate locks even if the store
/// treats those characters specially. Releasing one does not affect the others.
pub(crate) async fn k1_bl30_awkward_keys_are_all_different(subject: &Subject) {
    let as_suffix = |name: &&str| subject.key(name);
    let salt = subject.key("");
    let as_prefix = |name: &&str| LockKey::new(format!("{name}{salt}")).unwrap();
    let keys: Vec<_> = AWKWARD.iter().map(as_suffix).chain(AWKWARD.iter().map(as_prefix)).collect();
    for backwards in [false, true] {
        let fresh = || keys.iter().map(|key| subject.lock(key, subject.long()));
        let mut locks: Vec<_> = fresh().collect();
        each(locks.clone(), |lock| async move { grant(&lock).await }).await;
        each(fresh(), |lock| async move { expect_held(&lock).await }).await;
        if backwards {
            locks.reverse();
        }
        each(locks, |lock| async move { release(&lock).await }).await;
    }
}

/// A key of the maximum length works, and is distinct from one that is a byte shorter.
pub(crate) async fn k1_the_longest_key_works(subject: &Subject) {
    let salt = subject.key("").as_str().len();
    let max = subject.provider().info().max_key_len();
    let longest = subject.key(&"k".repeat(max - salt));
    let shorter = subject.key(&"k".repeat(max - salt - 1));
    let lock = subject.lock(&longest, subject.long());
    grant(&lock).await;
    grant(&subject.lock(&shorter, subject.long())).await;
    expect_held(&subject.lock(&longest, subject.long())).await;
    release(&lock).await;
}

/// `lock-core` rejects keys that are empty, too long or contain control characters, in the same way
/// for every backend.
pub(crate) async fn k1_bl30_bad_keys_are_refused_before_any_request(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let too_long = "k".repeat(LockKey::MAX_LEN + 1);
    for bad in ["", "a\nb", "a\0", "\u{7f}", &too_long] {
        let error = client.lock(bad).try_acquire().await.unwrap_err();
        assert_invalid_key(&error);
    }

    let max = client.info().max_key_len();
    if max < LockKey::MAX_LEN {
        let error = client.lock("k".repeat(max + 1)).try_acquire().await.unwrap_err();
        assert_invalid_key(&error);
    }

    let sent = faults.count(Verb::TryAcquire);
    assert!(
        sent == 0,
        "guarantee K1: an invalid key should be rejected before any request, but {sent} were sent"
    );
}

fn assert_invalid_key(error: &Error) {
    assert!(
        error.is_invalid() && error.to_string().contains("the lock key "),
        "guarantee K1: expected an `Invalid` error that mentions the lock key, but got {error:?}"
    );
}

/// Two providers on one store with different prefixes share no locks, tokens or tombstones.
///
/// Needs a subject with a neighbour.
pub(crate) async fn k1_bl31_two_prefixes_share_nothing(subject: &Subject) {
    let Some(neighbour) = subject.require_neighbour() else { return };
    let key = subject.key("k");
    let here = subject.lock(&key, subject.long());
    let there = subject.bind_at(neighbour, here.claim().clone());
    let token = grant(&here).await;

    // The same claim holds nothing under the other prefix.
    expect_lost(&there).await;
    expect_not_held(&there).await;
    if subject.has(Capability::Inspect) {
        let found = there.inspect().await.unwrap();
        assert!(
            found.is_none(),
            "guarantee K1: {here} should not be visible under another prefix, but inspection \
             found {found:?}"
        );
    }

    // Check by renewing, not by acquiring: the undo under the other prefix may have left a
    // tombstone that applies to the owner everywhere.
    renew_with(&here, token).await;

    // Another owner can hold the key there at the same time.
    let other = subject.bind_at(neighbour, subject.claim(&key, subject.long()));
    let first = grant(&other).await;
    expect_held(&subject.bind_at(neighbour, subject.claim(&key, subject.long()))).await;
    expect_same(&other, first).await;
    renew_with(&here, token).await;
    release(&other).await;
    expect_held(&subject.lock(&key, subject.long())).await;

    release(&here).await;
    grant(&subject.bind_at(neighbour, subject.claim(&key, subject.long()))).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// Two providers on one store with different prefixes have separate queues and subscriptions.
///
/// Needs a subject with a neighbour.
pub(crate) async fn k1_m3_two_prefixes_share_no_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let Some(neighbour) = subject.require_neighbour() else { return };

    let key = subject.key("k");
    let there = || subject.bind_at(neighbour, subject.claim(&key, subject.long()));
    let here = subject.lock(&key, subject.long());
    let holder = there();
    let waiter = there();

    grant(&here).await;
    grant(&holder).await;
    let mut subscription = waiter.subscribe().await.unwrap();
    enqueue(&waiter).await;

    release(&here).await;
    let next = subject.lock(&key, subject.long());
    grant(&next).await; // the queue under this prefix is empty
    tokio::select! {
        signal = subscription.next() => assert_ne!(
            signal,
            Some(Signal::Granted),
            "guarantee K1: {waiter} was granted its key after a release under another prefix"
        ),
        () = subject.pass(subject.units(1) / 4) => {}
    }
    release(&next).await;

    release(&holder).await;
    expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
}
