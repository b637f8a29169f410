//! Expiry (T1) and renewal (T2).

use std::time::Duration;

use lock_core::backend::{Attempt, Busy, Ttl};
use lock_core::{Capability, ErrorKind};
use lock_memory::Verb;

use crate::cases::support::check::assert_kind;
use crate::cases::support::{
    elapsed, expect_held, expect_holder, expect_lost, expect_same, grant, poll_and_drop, release,
    renew, renew_for, succeed, try_renew,
};
use crate::subject::Subject;

/// A lease granted after time `t` does not go to another owner before `t + ttl`, wherever `t` falls
/// within a second.
pub(crate) async fn t1_bl11_a_lease_never_ends_early(subject: &Subject) {
    // Avoid whole units and whole seconds, to expose stores that round to them.
    let ttl = subject.units(3) / 2 + Duration::from_millis(400);

    let mut leases = Vec::new();
    for phase in 0..4 {
        let key = subject.key(&format!("k{phase}"));
        let before = subject.clock().now();
        grant(&subject.lock(&key, ttl)).await;
        leases.push((key, before));
        subject.pass(Duration::from_millis(230)).await;
    }

    for (key, before) in leases {
        let free_after = subject.until_free(&key, subject.units(20)).await.since(before);
        // A store's clock may run up to one percent fast.
        let min = ttl - ttl / 100;
        assert!(
            free_after >= min,
            "guarantee T1: `{key}` should stay held for its TTL of {ttl:?}, but was free after \
             {free_after:?}"
        );

        let max = ttl + subject.lateness() + Duration::from_millis(10);
        assert!(
            !subject.is_exact() || free_after <= max,
            "guarantee T1: `{key}` should be free after its TTL of {ttl:?}, but stayed held for \
             {free_after:?}"
        );
    }
}

/// A lease that is not renewed expires, and another owner can then acquire the key.
pub(crate) async fn t1_an_expired_key_is_granted_to_others(subject: &Subject) {
    let key = subject.key("k");
    grant(&subject.lock(&key, subject.units(1))).await;
    subject.until_free(&key, subject.units(20)).await;
}

/// A cancelled attempt may take effect, but the resulting lease always has an expiry.
pub(crate) async fn t1_bl1_a_dropped_request_leaves_no_lock_without_expiry(subject: &Subject) {
    let keys: Vec<_> = (1..8).map(|polls| subject.key(&format!("k{polls}"))).collect();
    for (polls, key) in (1..).zip(&keys) {
        poll_and_drop(polls, subject.lock(key, subject.units(1)).try_acquire()).await;
    }
    for key in keys {
        subject.until_free(&key, subject.units(20)).await;
    }
}

/// If a rejected attempt or an inspection reports a remaining time, that time is accurate.
pub(crate) async fn t1_the_remaining_time_that_is_reported_is_what_is_left(subject: &Subject) {
    let key = subject.key("k");
    let ttl = subject.units(20);
    let clock = subject.clock();
    let holder = subject.lock(&key, ttl);

    let sent = clock.now();
    grant(&holder).await;
    let granted = clock.now();
    subject.pass(subject.units(4)).await;

    let asked = clock.now();
    let mut reported = vec![expect_held(&subject.lock(&key, subject.long())).await];
    if subject.has(Capability::Inspect) {
        reported.push(expect_holder(&holder).await.remaining());
    }

    // The lease began between `sent` and `granted`; some stores report whole seconds.
    let slack = ttl / 50 + Duration::from_secs(1) + subject.max_remaining(Duration::ZERO);
    let min = ttl.saturating_sub(elapsed(clock, sent) + slack);
    let max = ttl.saturating_sub(asked.since(granted)) + slack;
    for left in reported.into_iter().flatten() {
        assert!(
            min <= left && left <= max,
            "guarantee T1: the lease of {holder} should have between {min:?} and {max:?} left, \
             but the store reported {left:?}"
        );
    }
}

/// A sub-millisecond TTL becomes one millisecond, rather than zero or infinity.
pub(crate) async fn t1_bl10_a_submillisecond_ttl_is_rounded_up(subject: &Subject) {
    let key = subject.key("k");
    if subject.provider().info().check_ttl(Ttl::MIN).is_err() {
        let tiny = subject.client().lock(&key).ttl(Duration::from_nanos(1)).try_acquire().await;
        let why = "the provider does not support a TTL this short";
        return assert_kind(&tiny.unwrap_err(), ErrorKind::Invalid, why);
    }
    if subject.is_too_slow_for(Ttl::MIN.as_duration()) {
        return;
    }
    grant(&subject.lock(&key, Duration::from_nanos(1))).await;
    subject.until_free(&key, subject.units(20)).await;
}

/// The provider's maximum TTL works for both grants and renewals.
pub(crate) async fn t1_the_longest_ttl_is_kept(subject: &Subject) {
    let key = subject.key("k");
    let info = subject.provider().info();

    // Halve the largest possible TTL until the provider accepts it.
    let halves = std::iter::successors(Some(Ttl::MAX.as_duration()), |ttl| Some(*ttl / 2));
    let mut ttls = halves.map_while(|ttl| Ttl::new(ttl).ok());
    let longest = ttls
        .find(|ttl| info.check_ttl(*ttl).is_ok())
        .expect("the provider should support at least one TTL");

    let lock = subject.lock(&key, longest.as_duration());
    grant(&lock).await;
    let before = subject.clock().now();
    renew(&lock).await;

    let remaining = expect_held(&subject.lock(&key, subject.long())).await;
    let min = subject.min_remaining(longest.as_duration(), elapsed(subject.clock(), before));
    assert!(
        remaining.is_none_or(|left| left >= min),
        "guarantee T1: {lock} was renewed for {longest}, but the store reported only \
         {remaining:?} left"
    );
    subject.assert_remaining(remaining, longest.as_duration());
    release(&lock).await;
}

/// `lock-core` rejects zero and unbounded TTLs with the same error for every backend.
pub(crate) async fn t1_bl10_ttls_out_of_range_are_refused_before_any_request(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    for ttl in [Duration::ZERO, Duration::MAX, Duration::from_millis(u64::MAX)] {
        let error = client.lock(subject.key("k")).ttl(ttl).try_acquire().await.unwrap_err();
        assert_kind(&error, ErrorKind::Invalid, format!("a TTL of {ttl:?} is out of range"));
        let is_mentioned = error.to_string().contains("the TTL is ");
        assert!(is_mentioned, "guarantee T1: the error should mention the TTL, but got: {error}");
    }
    let sent = faults.count(Verb::TryAcquire);
    assert!(
        sent == 0,
        "guarantee T1: an invalid TTL should be rejected before any request, but {sent} were sent"
    );
}

/// Renewing a live lease reports success.
pub(crate) async fn t2_bl7_renewing_a_live_lease_succeeds(subject: &Subject) {
    let lock = subject.lock(&subject.key("k"), subject.long());
    grant(&lock).await;
    renew(&lock).await;
    renew(&lock).await;
}

/// Renewing sets the remaining time to the new TTL, whether that extends or shortens the lease.
pub(crate) async fn t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter(subject: &Subject) {
    let key = subject.key("k");
    let longer = Ttl::new(subject.units(40)).unwrap();
    let lock = subject.lock(&key, subject.units(1));
    grant(&lock).await;
    renew_for(&lock, longer).await;
    subject.pass(subject.units(2)).await;
    expect_held(&subject.lock(&key, subject.long())).await;

    let shorter = Ttl::new(subject.units(2)).unwrap();
    let before = subject.clock().now();
    renew_for(&lock, shorter).await;
    let free_after = subject.until_free(&key, subject.units(20)).await.since(before);
    let min = subject.units(2) - subject.units(2) / 100;
    assert!(
        free_after >= min,
        "guarantee T2: {lock} was renewed for {shorter}, but the key was free after {free_after:?}"
    );
}

/// Twenty consecutive renewals leave one TTL, not twenty.
pub(crate) async fn t2_bl8_renewing_often_never_adds_up(subject: &Subject) {
    let key = subject.key("k");
    let ttl = subject.units(2);
    let lock = subject.lock(&key, ttl);
    grant(&lock).await;

    for _ in 0..20 {
        renew(&lock).await;
    }
    let renewed_at = subject.clock().now();

    let response = subject.lock(&key, subject.long()).try_acquire().await.unwrap();
    if let Attempt::Held(Busy { remaining, .. }) = response {
        subject.assert_remaining(remaining, ttl);
    }

    subject.until_free(&key, subject.units(20)).await;
    let max = ttl * 10 + subject.lateness();
    let took = elapsed(subject.clock(), renewed_at);
    assert!(
        took < max,
        "guarantee T2: renewals should not accumulate, but 20 renewals of {ttl:?} each held the \
         key for {took:?}"
    );
}

/// Renewing never revives a lease that has expired or been released.
pub(crate) async fn t2_bl9_renewing_never_brings_back_an_ended_lease(subject: &Subject) {
    let key = subject.key("k");
    let expired = subject.lock(&key, subject.units(1));
    grant(&expired).await;
    // Let the lease expire naturally, so that the store may not have cleaned it up yet.
    subject.outlast(subject.units(1)).await;
    expect_lost(&expired).await;

    let free = subject.lock(&key, subject.long());
    grant(&free).await;
    release(&free).await;
    expect_lost(&free).await;
    if subject.has(Capability::Inspect) {
        let holder = free.inspect().await.unwrap();
        assert!(
            holder.is_none(),
            "guarantee T2: the key released by {free} should have no holder, but inspection found \
             {holder:?}"
        );
    }
    grant(&subject.lock(&key, subject.long())).await;
}

/// A renewal that races with the release neither revives the lease nor changes the next holder's
/// expiry.
pub(crate) async fn t2_bw5_a_renewal_that_races_the_release_changes_nothing(subject: &Subject) {
    for round in subject.rounds(50) {
        let key = subject.key(&format!("k{round}"));
        let first = subject.lock(&key, subject.long());
        grant(&first).await;

        let renewals: Vec<_> = (0..4)
            .map(|_| {
                let first = first.clone();
                tokio::spawn(async move { try_renew(&first).await })
            })
            .collect();
        let releasing = tokio::spawn(async move { release(&first).await });
        let next = succeed(subject, &key, &[releasing]).await;
        for renewal in renewals {
            renewal.await.unwrap();
        }

        let left = expect_held(&subject.lock(&key, subject.long())).await;
        subject.assert_remaining(left, next.claim().ttl().as_duration());
        release(&next).await;
    }
}

/// The key is never free during a renewal or a repeated attempt, even if that request is cancelled.
pub(crate) async fn t2_a_key_is_never_free_while_its_lease_is_renewed(subject: &Subject) {
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let token = grant(&holder).await;

    // Compete for the key while the holder renews it and repeats its attempt.
    let renewing = holder.clone();
    let renewals = tokio::spawn(async move {
        for _ in 0..50 {
            renew(&renewing).await;
            expect_same(&renewing, token).await;
        }
    });
    while !renewals.is_finished() {
        expect_held(&subject.lock(&key, subject.long())).await;
        tokio::task::yield_now().await;
    }
    renewals.await.unwrap();

    // Compete again after cancelling those requests at different points.
    for polls in 1..8 {
        poll_and_drop(polls, holder.renew(holder.claim().ttl())).await;
        expect_held(&subject.lock(&key, subject.long())).await;
        poll_and_drop(polls, holder.try_acquire()).await;
        expect_held(&subject.lock(&key, subject.long())).await;
    }
    expect_same(&holder, token).await;
}
