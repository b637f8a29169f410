//! Checks the guarantees for every way to obtain a grant: a plain attempt, an attempt with a floor,
//! the queue, and a hand-over.

mod succession;

use std::time::Duration;

use lock_core::backend::{Attempt, Renewal, Signal, Subscription, Transfer, Ttl};
use lock_core::{Capability, FencingToken, LockKey, Metadata};

pub(crate) use self::succession::{
    e1_f1_a_chain_of_hand_overs_leaves_one_holder,
    f1_i1_confirming_a_grant_of_the_queue_keeps_its_token,
    m3_bp5_a_waiter_without_a_subscription_holds_nobody_up,
    m3_e1_the_next_owner_of_a_hand_over_has_left_the_queue,
    m3_u1_a_refused_hand_over_serves_the_queue,
};
use crate::cases::support::{
    elapsed, enqueue, expect_held, expect_holder, expect_lost, expect_not_held, expect_served,
    grant, grant_above, hand_over, release, renew, renew_for, try_renew,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// A way to obtain a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GrantPath {
    Attempt,
    Floor,
    Queue,
    HandOver,
}

impl GrantPath {
    /// Returns the paths that the provider supports.
    fn all(subject: &Subject) -> Vec<Self> {
        let paths = [
            (Self::Attempt, true),
            (Self::Floor, subject.has(Capability::FencingFloor)),
            (Self::Queue, subject.can_queue()),
            (Self::HandOver, subject.has(Capability::HandOver)),
        ];
        paths.into_iter().filter(|(_, has)| *has).map(|(path, _)| path).collect()
    }
}

/// A grant and its predecessor.
struct Granted {
    lock: Handle,
    token: Option<FencingToken>,
    /// The previous owner and its token.
    former: Handle,
    token_before: Option<FencingToken>,
    /// Kept open, as a real waiter's would be until it releases.
    _subscription: Option<Subscription>,
}

/// Obtains a grant through the given path, after another owner has held the key.
async fn granted(subject: &Subject, path: GrantPath, key: &LockKey, ttl: Duration) -> Granted {
    let former = subject.lock(key, subject.long());
    let token_before = grant(&former).await;

    let claim = subject.claim(key, ttl);
    let lock = subject.bind(match subject.has(Capability::Metadata) {
        true => claim.with_metadata(Metadata::new(format!("by {path:?}")).unwrap()),
        false => claim,
    });

    let mut subscription = None;
    let token = match path {
        GrantPath::Attempt => {
            release(&former).await;
            grant(&lock).await
        }
        GrantPath::Floor => {
            release(&former).await;
            let floor = FencingToken::new(token_before.map_or(0, FencingToken::as_u64) + 1);
            grant_above(&lock, floor.unwrap()).await
        }
        GrantPath::Queue => {
            let mut open = lock.subscribe().await.unwrap();
            enqueue(&lock).await;
            release(&former).await;
            let token = expect_served(subject.signal_timeout(), &lock, &mut open).await;
            subscription = Some(open);
            token
        }
        GrantPath::HandOver => hand_over(&former, &lock).await.0,
    };

    Granted { lock, token, former, token_before, _subscription: subscription }
}

/// However a key was granted, only its owner can acquire it again, renew it, release it or hand it
/// over. The previous owner has no rights left.
pub(crate) async fn e1_e3_every_kind_of_grant_belongs_to_its_owner_alone(subject: &Subject) {
    for path in GrantPath::all(subject) {
        let key = subject.key(&format!("{path:?}"));
        let Granted { lock, token, former, .. } =
            granted(subject, path, &key, subject.long()).await;

        // Neither a stranger nor the previous owner can do anything with the key.
        let stranger = subject.lock(&key, subject.long());
        expect_held(&stranger).await;
        for other in [&stranger, &former] {
            expect_lost(other).await;

            if subject.has(Capability::FencingFloor) {
                let raised = other.raise(FencingToken::MAX_RAISE).await.unwrap();
                assert_eq!(
                    raised, None,
                    "guarantee E3: {other} does not hold the key, so it should not be able to \
                     raise the token ({path:?})"
                );
            }

            if subject.has(Capability::HandOver) {
                let recipient = subject.lock(&key, subject.long());
                let response = other.hand_to(recipient.claim()).await.unwrap();
                assert_eq!(
                    response,
                    Transfer::NotHeld,
                    "guarantee E3: {other} does not hold the key, so it should not be able to \
                     hand it over ({path:?})"
                );
            }

            expect_not_held(other).await;
            let again = other.try_acquire().await.unwrap();
            assert_eq!(
                again,
                Attempt::Undone,
                "guarantee U1: {other} has already released, so its attempt should be rejected \
                 ({path:?})"
            );
        }

        // The owner's grant is unchanged.
        assert_eq!(
            grant(&lock).await,
            token,
            "guarantee E2: {lock} should keep its token when it repeats its attempt ({path:?})"
        );
        assert_eq!(
            renew(&lock).await,
            token,
            "guarantee F1: {lock} should keep its token across renewals ({path:?})"
        );

        if subject.has(Capability::Inspect) {
            let holder = expect_holder(&lock).await;
            assert_eq!(
                holder.metadata(),
                lock.claim().metadata(),
                "guarantee I1: inspection should report the metadata of {lock} ({path:?})"
            );
            let token_matches = holder.fencing().is_none_or(|reported| Some(reported) == token);
            assert!(
                token_matches,
                "guarantee I1: inspection should report the granted token {token:?}, but got {:?}",
                holder.fencing()
            );
        }

        release(&lock).await;
        expect_not_held(&lock).await;
        grant(&subject.lock(&key, subject.long())).await;
    }
}

/// However a key was granted, the lease expires after its own TTL and no sooner, and cannot be
/// renewed afterwards.
pub(crate) async fn t1_t2_every_kind_of_grant_ends_by_its_own_ttl(subject: &Subject) {
    let ttl = subject.units(3);
    let mut all = Vec::new();
    for path in GrantPath::all(subject) {
        let key = subject.key(&format!("{path:?}"));
        let before = subject.clock().now();
        all.push((path, key.clone(), before, granted(subject, path, &key, ttl).await));
    }

    for (path, key, before, granted) in all {
        let free_after = subject.until_free(&key, subject.units(20)).await.since(before);
        let min = ttl - ttl / 100;
        assert!(
            free_after >= min,
            "guarantee T1: a lease should last for its TTL of {ttl:?}, but expired after \
             {free_after:?} ({path:?})"
        );

        expect_lost(&granted.lock).await;
        expect_not_held(&granted.lock).await;
    }
}

/// However a key was granted, a renewal can both extend and shorten the lease.
pub(crate) async fn t2_every_kind_of_grant_can_be_renewed_longer_and_shorter(subject: &Subject) {
    let mut all = Vec::new();
    for path in GrantPath::all(subject) {
        let key = subject.key(&format!("{path:?}"));
        all.push((path, key.clone(), granted(subject, path, &key, subject.units(4)).await));
    }

    let longer = Ttl::new(subject.units(40)).unwrap();
    for (path, _, granted) in &all {
        // If the machine stalls, the lease may have expired.
        let response = granted.lock.renew(longer).await.unwrap();
        let expected = Renewal::renewed(granted.token);
        assert_eq!(
            response, expected,
            "guarantee T2: {} should hold its key ({path:?})",
            granted.lock
        );
    }

    // Outlast both the original TTL and the confirmation window.
    subject.pass(subject.units(5).max(2 * Signal::CONFIRM_WINDOW)).await;

    let shorter = Ttl::new(subject.units(1)).unwrap();
    let before = subject.clock().now();
    for (_, key, granted) in &all {
        expect_held(&subject.lock(key, subject.long())).await;
        renew_for(&granted.lock, shorter).await;
    }

    for (path, key, _) in &all {
        subject.until_free(key, subject.units(20)).await;
        let waited = elapsed(subject.clock(), before);
        let max = subject.units(20) + subject.lateness();
        assert!(
            waited < max,
            "guarantee T2: a renewal should shorten the lease, but it took {waited:?} to expire \
             ({path:?})"
        );
    }
}

/// However a key was granted, its token is greater than all earlier ones, including raised ones.
pub(crate) async fn f1_every_kind_of_grant_has_a_larger_token(subject: &Subject) {
    if subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let mut last = None;
    for round in 0..3 {
        for path in GrantPath::all(subject) {
            let granted = granted(subject, path, &key, subject.long()).await;
            let Granted { lock, token, token_before, .. } = granted;
            assert!(
                token_before > last && token > token_before,
                "guarantee F1: tokens should increase, but got {last:?}, then {token_before:?}, \
                 then {token:?} for {lock} ({path:?})"
            );
            last = token;

            if round > 0 && subject.has(Capability::FencingFloor) {
                let raised = FencingToken::new(token.unwrap().as_u64() + 100).unwrap();
                last = lock.raise(raised).await.unwrap();
                assert_eq!(
                    last,
                    Some(raised),
                    "guarantee Q1: {lock} should be able to raise its token ({path:?})"
                );
            }

            if round == 1 {
                release(&lock).await;
            } else {
                let short = Ttl::new(subject.units(1) / 2).unwrap();
                renew_for(&lock, short).await;
                subject.expire(&key, short.as_duration()).await;
            }
            expect_not_held(&lock).await;
        }
    }
}

/// Every acquiring operation rejects an undone owner, whether the key is free or held, and does not
/// add it to the queue.
pub(crate) async fn u1_m3_every_verb_that_acquires_refuses_an_undone_owner(subject: &Subject) {
    for is_held in [false, true] {
        let key = subject.key(&format!("held {is_held}"));
        let holder = subject.lock(&key, subject.long());
        if is_held {
            grant(&holder).await;
        }

        let undone = subject.lock(&key, subject.long());
        expect_not_held(&undone).await;

        let mut responses = vec![("try_acquire", undone.try_acquire().await)];
        if subject.has(Capability::FencingFloor) {
            let floor = FencingToken::new(1).unwrap();
            responses.push(("try_acquire_above", undone.try_acquire_above(floor).await));
        }
        let mut subscription = None;
        if subject.has(Capability::Hints) {
            subscription = Some(undone.subscribe().await.unwrap());
            responses.push(("try_acquire_or_listen", undone.listen().await));
        }
        if subject.can_queue() {
            responses.push(("try_acquire_or_enqueue", undone.enqueue().await));
        }

        for (operation, response) in responses {
            assert_eq!(
                response.unwrap(),
                Attempt::Undone,
                "guarantee U1: `{operation}` should reject {undone}, which has been undone"
            );
        }

        if is_held {
            release(&holder).await;
        }
        let next = subject.lock(&key, subject.long());
        grant(&next).await; // the undone owner is not in the queue

        if subject.has(Capability::HandOver) {
            let response = next.hand_to(undone.claim()).await.unwrap();
            assert_eq!(
                response,
                Transfer::Refused,
                "guarantee U1: a hand-over to {undone}, which has been undone, should be rejected"
            );
            assert!(
                !try_renew(&undone).await,
                "guarantee U1: {undone} should not hold the key, but was able to renew it"
            );
        }
        drop(subscription);
    }
}
