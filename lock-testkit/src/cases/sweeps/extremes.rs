//! Extreme TTLs, metadata, owner tokens, floors and raises, for every way to obtain a grant.

use std::iter::{repeat, zip};
use std::time::Duration;

use lock_core::__private::is_partial;
use lock_core::backend::{Attempt, BatchOperation, BatchResponse, Claim, Transfer, Ttl};
use lock_core::clock::Moment;
use lock_core::{Capability, FencingToken, LockKey, Metadata, OwnerToken, Result};

use crate::base::skip::SkipKind;
use crate::cases::leases::floor::above;
use crate::cases::support::payloads::{REWRITABLE, describe};
use crate::cases::support::{
    elapsed, enqueue, expect_held, expect_holder, expect_lost, expect_not_held, expect_served,
    grant, grant_above, hand_over, raise, release, renew, renew_for, together,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// A way to obtain a lease with a given TTL.
#[derive(Clone, Copy, Debug, PartialEq)]
enum GrantPath {
    Attempt,
    RepeatedAttempt,
    AttemptAbove,
    Renewal,
    HandOver,
    Queue,
    BatchedAttempt,
    BatchedRenewal,
}

/// Returns the paths that the provider supports.
fn paths(subject: &Subject) -> Vec<GrantPath> {
    let mut paths = vec![GrantPath::Attempt, GrantPath::RepeatedAttempt, GrantPath::Renewal];
    for (path, needs) in [
        (GrantPath::AttemptAbove, Capability::FencingFloor),
        (GrantPath::HandOver, Capability::HandOver),
        (GrantPath::Queue, Capability::Queue),
    ] {
        if subject.has(needs) {
            paths.push(path);
        }
    }

    let provider = subject.provider();
    paths.extend(provider.as_batch().map(|_| GrantPath::BatchedAttempt));
    paths.extend(provider.as_renew_batch().map(|_| GrantPath::BatchedRenewal));
    paths
}

/// Acquires a key through the given path, after an earlier holder that had metadata. Returns the
/// lock and a time before its lease started.
async fn granted_by(path: GrantPath, subject: &Subject, claim: Claim) -> (Handle, Moment) {
    let key = claim.key().clone();
    let labelled = |claim: Claim| match subject.has(Capability::Metadata) {
        true => claim.with_metadata(Metadata::new("of an earlier holder").unwrap()),
        false => claim,
    };
    // A client sends all of its requests through the provider that receives its batches.
    let bind = |claim| match path {
        GrantPath::BatchedAttempt | GrantPath::BatchedRenewal => {
            subject.bind_at(subject.provider(), claim)
        }
        _ => subject.bind(claim),
    };
    let earlier = bind(labelled(subject.claim(&key, subject.long())));
    grant(&earlier).await;

    // Send the requests that this path needs before its final step.
    let lock = bind(claim);
    let mut subscription = None;
    match path {
        GrantPath::HandOver => {}
        GrantPath::Queue => {
            subscription = Some(lock.subscribe().await.unwrap());
            enqueue(&lock).await;
        }
        _ => release(&earlier).await,
    }
    if matches!(path, GrantPath::Renewal | GrantPath::BatchedRenewal) {
        let owner = *lock.claim().owner_token();
        let metadata = lock.claim().metadata().clone();
        let long = Claim::new(key, owner, Ttl::new(subject.long()).unwrap());
        grant(&bind(long.with_metadata(metadata))).await;
    }
    if path == GrantPath::RepeatedAttempt {
        grant(&lock).await;
    }

    let before = subject.clock().now();
    match (path, &mut subscription) {
        (GrantPath::Attempt | GrantPath::RepeatedAttempt, _) => _ = grant(&lock).await,
        (GrantPath::AttemptAbove, _) => {
            grant_above(&lock, FencingToken::new(1).unwrap()).await;
        }
        (GrantPath::Renewal, _) => _ = renew(&lock).await,
        (GrantPath::HandOver, _) => _ = hand_over(&earlier, &lock).await,
        (GrantPath::Queue, Some(subscription)) => {
            release(&earlier).await;
            expect_served(subject.signal_timeout(), &lock, subscription).await;
        }
        (GrantPath::Queue, None) => {}
        (GrantPath::BatchedAttempt, _) => acquire_in_a_batch(subject, &lock).await,
        (GrantPath::BatchedRenewal, _) => renew_in_a_batch(subject, &lock).await,
    }
    (lock, before)
}

/// Acquires in a batch, and then individually if the batch did not confirm that.
///
/// The caller checks the lease. One with the shortest TTL may end between the two requests, so the
/// second response proves nothing.
async fn acquire_in_a_batch(subject: &Subject, lock: &Handle) {
    let batches = subject.provider().as_batch().expect("the provider should support batches");
    let batch = [BatchOperation::Acquire(lock.claim().clone())];
    let responses = subject.resends().send(|| batches.apply_batch(&batch)).await;
    if !matches!(confirmed(lock, responses), Some(BatchResponse::Granted(_))) {
        let _ = lock.try_acquire().await.unwrap();
    }
}

/// Like [`acquire_in_a_batch`], for a renewal.
async fn renew_in_a_batch(subject: &Subject, lock: &Handle) {
    let batches = subject.provider().as_renew_batch().expect("the provider should support batches");
    let batch = [lock.claim().clone()];
    let responses = subject.resends().send(|| batches.renew_batch(&batch)).await;
    if confirmed(lock, responses).is_none() {
        let _ = lock.renew(lock.claim().ttl()).await.unwrap();
    }
}

/// Returns the response to a batch of one, or `None` if a client would now send it individually.
fn confirmed<T>(lock: &Handle, responses: Result<Vec<Option<T>>>) -> Option<T> {
    match responses {
        Ok(responses) => responses.into_iter().next().flatten(),
        Err(error) if !error.is_unavailable() || is_partial(&error) => None,
        Err(error) => lock.failure().of("a response to the batch", error),
    }
}

fn key_for(path: GrantPath, subject: &Subject) -> LockKey {
    subject.key(&format!("{path:?}"))
}

/// A lease with the minimum TTL is granted and expires promptly.
pub(crate) async fn t1_bl10_the_shortest_ttl_ends_whatever_granted_it(subject: &Subject) {
    let shortest = subject.provider().info().ttls().start().as_duration();
    if shortest > subject.units(2) {
        return subject.skip(SkipKind::Inconclusive, "the provider's minimum TTL is too long");
    }
    if subject.is_too_slow_for(shortest) {
        return;
    }

    // With a one-millisecond TTL, a lease may expire on some nodes of a quorum between two
    // attempts.
    let paths = paths(subject).into_iter().filter(|path| *path != GrantPath::RepeatedAttempt);
    together(paths.map(async |path| {
        let key = key_for(path, subject);
        granted_by(path, subject, subject.claim(&key, shortest)).await;
        subject.until_free(&key, subject.units(20)).await;
    }))
    .await;
}

/// A lease with the maximum TTL lasts that long, as reported by rejected attempts and by
/// inspection.
pub(crate) async fn t1_the_longest_ttl_is_kept_whatever_granted_it(subject: &Subject) {
    let longest = subject.provider().info().ttls().end().as_duration();
    together(paths(subject).into_iter().map(async |path| {
        let key = key_for(path, subject);
        let (lock, before) = granted_by(path, subject, subject.claim(&key, longest)).await;

        let deadline = subject.clock().now().after(subject.units(2));
        loop {
            let mut reported = vec![expect_held(&subject.lock(&key, subject.long())).await];
            if subject.has(Capability::Inspect) {
                reported.push(expect_holder(&lock).await.remaining());
            }

            let now = subject.clock().now();
            let min = subject.min_remaining(longest, now.since(before));
            let max = subject.max_remaining(longest);
            if reported.iter().flatten().all(|left| min <= *left && *left <= max) {
                break;
            }
            // The slowest node of a quorum may not have received a renewal yet.
            assert!(
                now < deadline,
                "guarantee T1: {lock} was granted {longest:?} via {path:?}, but the store \
                 reported {reported:?} left"
            );
            subject.pass(Duration::from_millis(10)).await;
        }
        release(&lock).await;
    }))
    .await;
}

/// A TTL is not rounded down to whole seconds or tenths of a second.
pub(crate) async fn t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it(subject: &Subject) {
    let ttl = subject.units(3) / 2 + Duration::from_millis(399);
    together(paths(subject).into_iter().map(async |path| {
        let key = key_for(path, subject);
        let (lock, before) = granted_by(path, subject, subject.claim(&key, ttl)).await;

        let free_after = subject.until_free(&key, subject.units(20)).await.since(before);
        // A store's clock may run up to one percent fast.
        let min = ttl - ttl / 100;
        assert!(
            free_after >= min,
            "guarantee T1: {lock} was granted {ttl:?} via {path:?}, but the key was free after \
             {free_after:?}"
        );

        let max = ttl + subject.lateness() + Duration::from_millis(10);
        assert!(
            !subject.is_exact() || free_after <= max,
            "guarantee T1: {lock} was granted {ttl:?} via {path:?}, but the key stayed held for \
             {free_after:?}"
        );
    }))
    .await;
}

/// A renewal can switch between the maximum TTL and a short one, in both directions.
pub(crate) async fn t2_bl6_renewing_replaces_the_longest_ttl_by_a_short_one(subject: &Subject) {
    let longest = *subject.provider().info().ttls().end();
    let short = Ttl::new(subject.units(1)).unwrap();
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    let token = grant(&lock).await;

    for ttl in [longest, short, longest, longest] {
        let current = renew_for(&lock, ttl).await;
        assert_eq!(
            current, token,
            "guarantee F1: {lock} should keep its token when renewed for {ttl}"
        );
    }

    let renewed_at = subject.clock().now();
    subject.pass(subject.units(3) / 2).await;
    let left = expect_held(&subject.lock(&key, subject.long())).await;
    let min = subject.min_remaining(longest.as_duration(), elapsed(subject.clock(), renewed_at));
    assert!(
        left.is_none_or(|left| left >= min),
        "guarantee T2: {lock} was renewed for {longest}, but the store reported only {left:?} left"
    );

    let before = subject.clock().now();
    renew_for(&lock, short).await;
    let free_after = subject.until_free(&key, subject.units(20)).await.since(before);
    let min = short.as_duration() - short.as_duration() / 100;
    assert!(
        free_after >= min,
        "guarantee T1: {lock} was renewed for {short}, but the key was free after {free_after:?}"
    );
    expect_lost(&lock).await;
}

/// Metadata round-trips unchanged and replaces the previous holder's, whether it is empty, of the
/// maximum length, or of a kind that storage tends to rewrite.
pub(crate) async fn i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it(subject: &Subject) {
    if subject.lacks(Capability::Metadata) || subject.lacks(Capability::Inspect) {
        return;
    }

    let lengths = [0, 1, Metadata::MAX_LEN - 1, Metadata::MAX_LEN];
    let payloads = lengths.map(|length| vec![b'x'; length]).into_iter();
    let payloads = Vec::from_iter(payloads.chain(REWRITABLE.map(Vec::from)).enumerate());

    // All at once would overload a slow store.
    for some in payloads.chunks(3) {
        let tries = paths(subject).into_iter().flat_map(|path| zip(repeat(path), some));
        together(tries.map(async |(path, (number, payload))| {
            let key = subject.key(&format!("{path:?} {number}"));
            let metadata = Metadata::new(payload.as_slice()).unwrap();
            let claim = subject.claim(&key, subject.long()).with_metadata(metadata);
            let (lock, _) = granted_by(path, subject, claim).await;

            let holder = expect_holder(&lock).await;
            let found = holder.metadata().as_bytes();
            assert!(
                found == payload,
                "guarantee I1: {lock} set the metadata {} via {path:?}, but inspection reported {}",
                describe(payload),
                describe(found)
            );
            release(&lock).await;
        }))
        .await;
    }
}

/// All-zero and all-one owner tokens work like any other, for every operation.
pub(crate) async fn e3_owners_of_equal_bits_are_owners_like_others(subject: &Subject) {
    let keys = ["attempt", "hand-over", "queue"].map(|name| subject.key(name));
    for bits in [[0; 16], [u8::MAX; 16]] {
        let owner = OwnerToken::from_bits(bits);
        let [lock, next, waiter] = keys.each_ref().map(|key| {
            let ttl = Ttl::new(subject.long()).unwrap();
            subject.bind(Claim::new(key.clone(), owner, ttl))
        });

        let failure = lock.failure();
        match lock.try_acquire().await.unwrap() {
            Attempt::Granted(_) => {}
            // The store may still remember a release by this owner in an earlier run.
            Attempt::Undone => {
                return subject.skip(
                    SkipKind::Inconclusive,
                    "the store remembers this owner from an earlier run",
                );
            }
            other => failure.of("a grant, because the key is free", other),
        }
        assert_only_holder(subject, &lock).await;

        if subject.has(Capability::HandOver) {
            let holder = subject.lock(&keys[1], subject.long());
            grant(&holder).await;
            hand_over(&holder, &next).await;
            assert_only_holder(subject, &next).await;

            let stranger = subject.lock(&keys[1], subject.long());
            let further = subject.claim(&keys[1], subject.long());
            let response = stranger.hand_to(&further).await;
            let failure = stranger.failure();
            if response.as_ref().ok() != Some(&Transfer::NotHeld) {
                failure.of("`NotHeld`, because another owner holds the key", response);
            }
        }

        if subject.has(Capability::Queue) {
            let holder = subject.lock(&keys[2], subject.long());
            grant(&holder).await;
            let mut subscription = waiter.subscribe().await.unwrap();
            enqueue(&waiter).await;
            release(&holder).await;
            expect_served(subject.signal_timeout(), &waiter, &mut subscription).await;
            assert_only_holder(subject, &waiter).await;
        }

        let holders = [
            (true, &lock),
            (subject.has(Capability::HandOver), &next),
            (subject.has(Capability::Queue), &waiter),
        ];
        for (_, lock) in holders.into_iter().filter(|(is_held, _)| *is_held) {
            release(lock).await;
            expect_lost(lock).await;
        }
    }
}

/// Asserts that this owner holds its key and that another owner does not.
async fn assert_only_holder(subject: &Subject, lock: &Handle) {
    let stranger = subject.lock(lock.claim().key(), subject.long());
    expect_held(&stranger).await;
    expect_lost(&stranger).await;
    expect_not_held(&stranger).await;
    let token = renew(lock).await;
    assert_eq!(
        grant(lock).await,
        token,
        "guarantee E2: {lock} should keep its token when it repeats its attempt"
    );
    if subject.has(Capability::Inspect) {
        expect_holder(lock).await;
    }
}

/// A floor at or below the key's last token has no effect, since the next token is greater anyway.
pub(crate) async fn f1_q1_a_floor_that_is_reached_already_changes_nothing(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let key = subject.key("k");
    let mut last = None;
    for _ in 0..3 {
        let lock = subject.lock(&key, subject.long());
        last = grant(&lock).await;
        release(&lock).await;
    }

    for below in [0, 1, 2, u64::MAX] {
        let number = last.unwrap().as_u64().saturating_sub(below).max(1);
        let lock = subject.lock(&key, subject.long());
        let floor = FencingToken::new(number).unwrap();
        let token = grant_above(&lock, floor).await;
        assert!(
            token > last,
            "guarantee F1: with the floor {floor:?}, {lock} should have a greater token than \
             {last:?}, but got {token:?}"
        );

        let again = grant_above(&lock, floor).await;
        assert_eq!(
            again, token,
            "guarantee E2: {lock} should keep its token when it repeats its attempt"
        );
        release(&lock).await;
        last = token;
    }

    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;
    assert!(
        token > last,
        "guarantee F1: {next} should have a greater token than {last:?}, but got {token:?}"
    );
}

/// The store may honour or ignore a floor that is far ahead, but later tokens must keep increasing.
pub(crate) async fn f1_q1_a_floor_far_ahead_uses_no_numbers_up(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    let key = subject.key("k");
    let first = subject.lock(&key, subject.long());
    let last = grant(&first).await;
    release(&first).await;

    let floor = above(last, 3_600_000_000); // an hour
    let lock = subject.lock(&key, subject.long());
    let token = grant_above(&lock, floor).await;
    assert!(
        token > last,
        "guarantee F1: {lock} should have a greater token than {last:?}, but got {token:?}"
    );

    let current = renew(&lock).await;
    assert_eq!(current, token, "guarantee F1: {lock} should keep its token across renewals");
    let again = grant_above(&lock, floor).await;
    assert_eq!(
        again, token,
        "guarantee E2: {lock} should keep its token when it repeats its attempt"
    );

    let higher = above(token, 5_000);
    raise(&lock, higher).await;
    release(&lock).await;
    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;
    assert!(
        token > Some(higher),
        "guarantee F1: {next} should have a greater token than {higher:?}, but got {token:?}"
    );
}

/// A token can be raised to the maximum, and the next grant still gets a greater one. The store may
/// run out of tokens after that, but never reuses one.
pub(crate) async fn f1_q1_a_raise_to_the_largest_leaves_a_number(subject: &Subject) {
    if subject.lacks(Capability::FencingFloor) {
        return;
    }

    // With a single counter for all keys, this case would exhaust the tokens for every other key.
    if !subject.is_virtual() {
        match has_global_counter(subject).await {
            Some(false) => {}
            Some(true) => {
                let reason = "the store has one counter for all keys, which the case would exhaust";
                return subject.unsupported(reason);
            }
            None => {
                let reason = "the store is too slow to tell whether all keys share a counter";
                return subject.skip(SkipKind::Slow, reason);
            }
        }
    }

    let key = subject.key("k");
    let largest = FencingToken::MAX_RAISE;
    let lock = subject.lock(&key, subject.long());
    grant(&lock).await;
    raise(&lock, largest).await;
    raise(&lock, largest).await;
    let current = renew(&lock).await;
    assert_eq!(
        current,
        Some(largest),
        "guarantee Q1: renewing {lock} should report the raised token"
    );
    release(&lock).await;

    let next = subject.lock(&key, subject.long());
    let token = grant(&next).await;
    assert!(
        token > Some(largest),
        "guarantee F1: {next} should have a greater token than {largest:?}, but got {token:?}"
    );
    let current = renew(&next).await;
    assert_eq!(current, token, "guarantee F1: {next} should keep its token across renewals");
    release(&next).await;

    // From here on, the store may refuse a grant, but must not reuse a token.
    let mut before = token;
    for _ in 0..3 {
        let last = subject.lock(&key, subject.long());
        let Ok(Attempt::Granted(grant)) = last.try_acquire().await else { return };
        let after = grant.fencing;
        assert!(
            after > before,
            "guarantee F1: {last} should have a greater token than {before:?}, but got {after:?}"
        );
        before = after;
        release(&last).await;
    }
}

/// Returns whether raising one key's token affects the next token of another key.
async fn has_global_counter(subject: &Subject) -> Option<bool> {
    const LEAD: u64 = 400_000;
    // Tokens that count microseconds catch up with the raised one by themselves, so a slow round
    // proves nothing.
    for round in 0..5 {
        let began = std::time::Instant::now();
        let [one, other] = ["one", "other"]
            .map(|name| subject.lock(&subject.key(&format!("{name}{round}")), subject.long()));
        let raised_to = above(grant(&one).await, LEAD);
        raise(&one, raised_to).await;
        let is_affected = grant(&other).await > Some(raised_to);
        if !is_affected || began.elapsed().as_micros() < LEAD.into() {
            return Some(is_affected);
        }
    }
    None
}
