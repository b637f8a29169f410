//! The store's queue grants in arrival order (M3), and a dead waiter does not block it for long
//! (bug B-P5).

use std::time::Duration;

use lock_core::backend::{Signal, Subscription};
use lock_core::{Capability, LockKey, Metadata};

use crate::base::skip::SkipKind;
use crate::cases::support::check::assert_grows;
use crate::cases::support::{
    elapsed, enqueue, expect_held, expect_holder, expect_not_held, expect_served, expect_undone,
    grant, held_key, release, renew,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// A waiter in the store's queue.
pub(in crate::cases) struct Queued {
    pub(in crate::cases) lock: Handle,
    subscription: Subscription,
}

async fn queue_up(subject: &Subject, key: &LockKey) -> Queued {
    Queued::join(subject.lock(key, subject.long())).await
}

impl Queued {
    /// Subscribes and joins the queue.
    pub(in crate::cases) async fn join(lock: Handle) -> Self {
        let subscription = lock.subscribe().await.unwrap();
        enqueue(&lock).await;
        Self { lock, subscription }
    }

    /// Waits for the grant signal and confirms the grant.
    pub(in crate::cases) async fn await_grant(&mut self, subject: &Subject) {
        expect_served(subject.signal_timeout(), &self.lock, &mut self.subscription).await;
    }
}

/// Skips the case and returns `true` if a grant by the queue could lapse before the case knows that
/// the previous lease has expired. A store may serve its queue the moment a lease expires.
pub(in crate::cases) fn may_lapse(subject: &Subject, ttl: Duration) -> bool {
    let late = if subject.can_expire() { Duration::ZERO } else { ttl / 100 + subject.lateness() };
    let is_too_slow = late + subject.latency() * 5 > Signal::CONFIRM_WINDOW / 2;
    if is_too_slow {
        subject.skip(
            SkipKind::Slow,
            "a grant by the queue could lapse before the case can confirm it",
        );
    }
    is_too_slow
}

/// A released key goes to the head of the queue, not to whichever owner tries first.
pub(crate) async fn e1_f1_m3_a_release_grants_the_head_of_the_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let first = grant(&holder).await;
    let mut waiter = queue_up(subject, &key).await;
    release(&holder).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    waiter.await_grant(subject).await;
    let second = grant(&waiter.lock).await;
    assert_grows(first, second);
    release(&waiter.lock).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// Queued waiters are granted the key in arrival order, with increasing tokens. Retrying does not
/// change a waiter's position.
pub(crate) async fn f1_m3_the_queue_is_served_in_the_order_of_arrival(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let key = subject.key("k");
    let mut holder = subject.lock(&key, subject.long());
    let mut last = grant(&holder).await;

    let mut waiters = Vec::new();
    for _ in 0..10 {
        waiters.push(queue_up(subject, &key).await);
        subject.pass(Duration::from_millis(2)).await;
    }

    // Retry in reverse order, which must not reorder the queue.
    for waiter in waiters.iter().rev() {
        enqueue(&waiter.lock).await;
        expect_held(&waiter.lock).await;
    }

    for mut waiter in waiters {
        release(&holder).await;
        waiter.await_grant(subject).await;
        let fencing = grant(&waiter.lock).await;
        assert_grows(last, fencing);
        holder = waiter.lock;
        last = fencing;
    }

    release(&holder).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// An expired key also goes to the head of the queue, not to whichever owner notices first.
pub(crate) async fn t1_m3_an_expiry_grants_the_head_of_the_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let key = subject.key("k");
    let ttl = subject.ttl_until_expire();
    if may_lapse(subject, ttl) {
        return;
    }
    grant(&subject.lock(&key, ttl)).await;
    let mut waiter = queue_up(subject, &key).await;
    subject.expire(&key, ttl).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    waiter.await_grant(subject).await;
    renew(&waiter.lock).await;
}

/// If the head of the queue retries after an expiry, it gets the key immediately and for its full
/// TTL.
pub(crate) async fn t1_m3_the_head_of_the_queue_can_take_an_expired_key(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let key = subject.key("k");
    let ttl = subject.ttl_until_expire();
    if may_lapse(subject, ttl) {
        return;
    }

    grant(&subject.lock(&key, ttl)).await;
    let head = queue_up(subject, &key).await;
    let mut next = queue_up(subject, &key).await;

    subject.expire(&key, ttl).await;
    grant(&head.lock).await;
    subject.pass(2 * Signal::CONFIRM_WINDOW).await;
    expect_held(&next.lock).await;

    release(&head.lock).await;
    next.await_grant(subject).await;
}

/// A waiter that never confirms its grant delays those behind it by no more than one window.
pub(crate) async fn m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let dead = queue_up(subject, &key).await;
    let next = queue_up(subject, &key).await;

    release(&holder).await;
    let freed = subject.clock().now(); // the window started before the response arrived
    let left = expect_held(&next.lock).await;
    let max = subject.max_remaining(Signal::CONFIRM_WINDOW);
    assert!(
        left.is_none_or(|left| left <= max),
        "guarantee M3: an unconfirmed grant by the queue should last at most {max:?}, but the \
         store reported {left:?} left"
    );

    let window = Signal::CONFIRM_WINDOW.saturating_sub(elapsed(subject.clock(), freed));
    subject.outlast(window + Duration::from_millis(20)).await;
    grant(&next.lock).await;

    // The dead waiter has left the queue, so its attempt is treated like any newcomer's.
    expect_held(&dead.lock).await;
    release(&next.lock).await;
}

/// A claim whose TTL is shorter than the confirmation window is granted only for that TTL.
pub(crate) async fn t1_a_queue_grants_a_short_claim_for_no_longer_than_its_ttl(subject: &Subject) {
    if subject.lacks(Capability::Queue) || subject.lacks(Capability::Inspect) {
        return;
    }

    let (key, holder) = held_key(subject).await;
    let ttl = Signal::CONFIRM_WINDOW / 4;
    if subject.ttls()[0] > ttl {
        return subject.unsupported("the provider's minimum TTL is longer than the TTL under test");
    }

    let short = subject.lock(&key, ttl);
    let _subscription = short.subscribe().await.unwrap();
    enqueue(&short).await;
    release(&holder).await;

    let left = short.inspect().await.unwrap().and_then(|holder| holder.remaining());
    let max = subject.max_remaining(ttl);
    assert!(
        left.is_none_or(|left| left <= max),
        "guarantee T1: a grant by the queue should not outlast its TTL of {ttl:?}, but has \
         {left:?} left"
    );
}

/// Once confirmed, a grant by the queue has its full TTL and its metadata.
pub(crate) async fn t1_e2_a_confirmed_grant_has_its_whole_ttl_and_its_metadata(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;

    let metadata = match subject.has(Capability::Metadata) {
        true => Metadata::new("queued").unwrap(),
        false => Metadata::default(),
    };
    let claim = subject.claim(&key, subject.long()).with_metadata(metadata.clone());
    let lock = subject.bind(claim);
    let subscription = lock.subscribe().await.unwrap();
    enqueue(&lock).await;
    let mut waiter = Queued { lock, subscription };

    release(&holder).await;
    waiter.await_grant(subject).await;

    // The confirmed lease outlasts the confirmation window.
    subject.pass(2 * Signal::CONFIRM_WINDOW).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    if subject.has(Capability::Inspect) {
        let holder = expect_holder(&waiter.lock).await;
        let has_metadata = holder.metadata() == &metadata;
        assert!(
            has_metadata,
            "guarantee I1: a confirmed grant should have {metadata:?}, but got {holder:?}"
        );
    }
    renew(&waiter.lock).await;
}

/// An undone waiter does not delay others and is never granted the key.
pub(crate) async fn u1_m3_bp5_an_undone_waiter_has_left_the_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let (key, holder) = held_key(subject).await;
    let gone = queue_up(subject, &key).await;
    let mut next = queue_up(subject, &key).await;
    expect_not_held(&gone.lock).await;
    release(&holder).await;
    next.await_grant(subject).await;
    expect_undone(&gone.lock).await;
}

/// If a waiter is undone before it confirms its grant, the key goes to the next in the queue.
pub(crate) async fn u1_m3_bp5_an_undone_grant_goes_to_the_next_in_the_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let (key, holder) = held_key(subject).await;
    let gone = queue_up(subject, &key).await;
    let mut next = queue_up(subject, &key).await;
    release(&holder).await;
    release(&gone.lock).await;
    next.await_grant(subject).await;
    expect_not_held(&gone.lock).await;
}

/// An attempt that does not wait does not join the queue.
pub(crate) async fn m3_bp5_only_an_attempt_that_queues_and_listens_takes_a_place(
    subject: &Subject,
) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let (key, holder) = held_key(subject).await;

    let passer_by = subject.lock(&key, subject.long());
    expect_held(&passer_by).await;

    // Nor does an owner that has dropped its subscription.
    let impatient = subject.lock(&key, subject.long());
    drop(impatient.subscribe().await.unwrap());
    enqueue(&impatient).await;

    // Nor does a plain attempt with an open subscription.
    let listener = subject.lock(&key, subject.long());
    let _subscription = listener.subscribe().await.unwrap();
    expect_held(&listener).await;

    release(&holder).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A queue entry outlasts its claim's TTL, which only starts with the grant.
pub(crate) async fn t1_m3_a_waiter_keeps_its_place_for_longer_than_its_ttl(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    let ttl = subject.units(2);
    grant(&holder).await;
    let mut waiter = Queued::join(subject.lock(&key, ttl)).await;
    subject.outlast(ttl).await;
    release(&holder).await;
    expect_held(&subject.lock(&key, subject.long())).await;
    waiter.await_grant(subject).await;
}

/// Waiters keep their order for as long as the holder renews, without sending anything themselves.
/// The first waits for over an hour in virtual time, and for over a minute in real time.
pub(crate) async fn m3_waiters_keep_their_places_during_a_long_wait(subject: &Subject) {
    if subject.lacks_optional(Capability::Queue) || subject.takes_minutes() {
        return;
    }

    let key = subject.key("k");
    let mut holder = subject.lock(&key, subject.long());
    grant(&holder).await;

    let gap = Duration::from_secs(if subject.is_virtual() { 25 * 60 } else { 25 });
    let mut waiters = Vec::new();
    for _ in 0..3 {
        waiters.push(queue_up(subject, &key).await);
        let joined = subject.clock().now();
        while elapsed(subject.clock(), joined) < gap {
            subject.pass((subject.long() / 4).min(gap / 5)).await;
            renew(&holder).await;
        }
    }

    // Had the others lost their places, this one would now be the first.
    waiters.push(queue_up(subject, &key).await);
    for mut waiter in waiters {
        release(&holder).await;
        let released = subject.clock().now();
        tokio::select! {
            biased;
            () = subject.signal_timeout() => panic!(
                "guarantee M3: a waiter was not served after up to {:?} in the queue; its place \
                 must not expire while its subscription is open",
                gap * 3
            ),
            () = waiter.await_grant(subject) => {}
        }
        holder = waiter.lock;

        let waited = elapsed(subject.clock(), released);
        assert!(
            !subject.is_exact() || waited < Signal::CONFIRM_WINDOW,
            "guarantee M3: {holder} had waited longest, but was served only {waited:?} after the \
             release, when a grant to a later waiter had lapsed"
        );
    }
    release(&holder).await;
}

/// Each key has an independent queue.
pub(crate) async fn m3_every_key_has_its_own_queue(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }
    let one = subject.key("k");
    let other = subject.key("k2");
    let holder = subject.lock(&one, subject.long());
    let bystander = subject.lock(&other, subject.long());
    grant(&holder).await;
    grant(&bystander).await;
    let mut waiter = queue_up(subject, &one).await;
    release(&bystander).await;
    grant(&subject.lock(&other, subject.long())).await;
    expect_held(&waiter.lock).await;
    release(&holder).await;
    waiter.await_grant(subject).await;
}

/// A queue entry belongs to the owner, so another lock for the same claim can cancel it or confirm
/// its grant.
pub(crate) async fn e2_a_place_in_the_queue_belongs_to_the_owner(subject: &Subject) {
    if subject.lacks(Capability::Queue) {
        return;
    }

    let key = subject.key("k");
    let mut holder = subject.lock(&key, subject.long());
    grant(&holder).await;
    let gone = queue_up(subject, &key).await;
    let mut next = queue_up(subject, &key).await;

    expect_not_held(&gone.lock.twin()).await;
    release(&holder).await;
    next.await_grant(subject).await;
    holder = next.lock.twin();

    let mut last = queue_up(subject, &key).await;
    release(&holder).await;
    last.lock = last.lock.twin();
    last.await_grant(subject).await;
    release(&last.lock.twin()).await;
    grant(&subject.lock(&key, subject.long())).await;
}
