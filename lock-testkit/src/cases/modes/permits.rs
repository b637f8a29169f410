//! Semaphore permits: count (P1), limits (P2), seats (P3) and interaction with other modes (P4).

use std::collections::BTreeSet;
use std::time::Duration;

use lock_core::backend::{Attempt, Grant, Limit, Mode, Renewal};
use lock_core::{Capability, LockKey, Occupancy};

use crate::cases::ordering::queue::Queued;
use crate::cases::support::check::assert_grows;
use crate::cases::support::{
    each, expect_held, expect_lost, expect_not_held, expect_refused, expect_seat, expect_undone,
    grant, hand_over, release, renew, renew_with,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Acquires all permits of a semaphore, and checks their seats.
async fn fill(subject: &Subject, key: &LockKey, of: u32, ttl: Duration) -> Vec<Handle> {
    let mut all = Vec::new();
    for seat in 0..of {
        let permit = subject.permit(key, of, ttl);
        expect_seat(&permit, seat).await;
        all.push(permit);
    }
    all
}

/// Permits are granted up to the limit, and each released permit can be granted again.
pub(crate) async fn p1_no_more_permits_are_granted_than_the_limit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    for of in [1, 3] {
        let key = subject.key(&format!("{of}"));
        let permits = fill(subject, &key, of, subject.long()).await;
        for permit in &permits {
            expect_held(&subject.permit(&key, of, subject.long())).await;
            release(permit).await;
            grant(&subject.permit(&key, of, subject.long())).await;
        }
        expect_held(&subject.permit(&key, of, subject.long())).await;
    }
}

/// When 32 owners race for five permits, exactly five get one, each with a different seat.
pub(crate) async fn p1_p3_five_of_32_racing_owners_are_granted(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    for round in 0..5 {
        let key = subject.key(&format!("k{round}"));
        let responses = each(0..32, |_| {
            let permit = subject.permit(&key, 5, subject.long());
            async move { permit.try_acquire().await.unwrap() }
        })
        .await;

        let mut seats: Vec<_> = responses
            .iter()
            .filter_map(|response| match response {
                Attempt::Granted(grant) => Some(grant.seat),
                _ => None,
            })
            .collect();
        seats.sort_unstable();
        assert!(
            seats == [0, 1, 2, 3, 4].map(Some),
            "guarantees P1, P3: 5 of 32 racing owners should get a permit, with seats 0 to 4, but \
             got {seats:?}"
        );
    }
}

/// Releasing the same permit ten times frees only one.
pub(crate) async fn p1_bm5_releasing_often_gives_back_one_permit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    let key = subject.key("k");
    let permits = fill(subject, &key, 3, subject.long()).await;
    release(&permits[0]).await;
    for _ in 0..9 {
        expect_not_held(&permits[0]).await;
    }
    grant(&subject.permit(&key, 3, subject.long())).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;
    renew(&permits[1]).await;
    renew(&permits[2]).await;
}

/// A crashed holder's permit is free after its TTL. A late release returns `NotHeld` and does not
/// free another owner's permit.
pub(crate) async fn p1_bm6_bm7_bm9_a_permit_ends_with_its_ttl(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let key = subject.key("k");
    let ttl = subject.units(1);
    let stays = subject.permit(&key, 3, subject.long());
    expect_seat(&stays, 0).await;
    let crashed = [(); 2].map(|()| subject.permit(&key, 3, ttl));
    for permit in &crashed {
        grant(permit).await;
    }

    subject.outlast(ttl).await;
    expect_not_held(&crashed[0]).await;
    let next = [(); 2].map(|()| subject.permit(&key, 3, subject.long()));
    for permit in &next {
        grant(permit).await;
    }

    for permit in &crashed {
        expect_lost(permit).await;
        expect_not_held(permit).await;
    }
    expect_held(&subject.permit(&key, 3, subject.long())).await;
    for permit in next.iter().chain([&stays]) {
        renew(permit).await;
    }
}

/// Renewing one permit does not keep any other alive.
pub(crate) async fn m2_bm1_renewing_one_permit_keeps_no_other(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let key = subject.key("k");
    let dead = subject.permit(&key, 2, subject.units(2));
    let alive = subject.permit(&key, 2, subject.units(20));
    grant(&dead).await;
    grant(&alive).await;

    for _ in 0..4 {
        subject.pass(subject.units(1) / 2).await;
        renew(&alive).await;
    }
    subject.outlast(subject.units(1) / 10).await;

    expect_lost(&dead).await;
    expect_seat(&subject.permit(&key, 2, subject.long()), 0).await;
    expect_lost(&dead).await;
    renew(&alive).await;
}

/// A repeated request returns the same permit, with the same seat and token.
pub(crate) async fn p1_e2_an_owner_that_asks_again_has_the_same_permit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let key = subject.key("k");
    let first = subject.permit(&key, 3, subject.long());
    grant(&first).await;
    let permit = subject.permit(&key, 3, subject.long());
    let response = permit.try_acquire().await;
    let failure = permit.failure();
    let Ok(Attempt::Granted(grant)) = response else {
        failure.of("a grant, because two of three permits are free", response)
    };

    release(&first).await; // a lower seat is free now
    for _ in 0..5 {
        let again = [permit.try_acquire().await, permit.another().try_acquire().await];
        let renewal = permit.renew(permit.claim().ttl()).await;
        let same = Attempt::Granted(grant);
        assert!(
            again.iter().all(|response| response.as_ref().ok() == Some(&same))
                && renewal.as_ref().ok() == Some(&Renewal::Renewed(grant)),
            "guarantee E2: {permit} should keep {grant:?}, but got {again:?} and {renewal:?}"
        );
    }

    expect_seat(&subject.permit(&key, 3, subject.long()), 0).await;
    expect_seat(&subject.permit(&key, 3, subject.long()), 2).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;
}

/// Each claim is checked against its own limit, so the limit can change from 5 to 3 and back while
/// permits are held.
pub(crate) async fn p2_each_claim_is_judged_by_its_own_limit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let key = subject.key("k");
    let permits = fill(subject, &key, 5, subject.long()).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;
    release(&permits[1]).await;
    release(&permits[3]).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await; // three are live

    let fourth = subject.permit(&key, 5, subject.long());
    expect_seat(&fourth, 1).await;
    release(&fourth).await;

    release(&permits[4]).await;
    let third = subject.permit(&key, 3, subject.long());
    expect_seat(&third, 1).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;

    if subject.has(Capability::Inspect) {
        let limits = third.occupancy().await.unwrap().limits();
        let expected = BTreeSet::from([3, 5].map(|limit| Limit::new(limit).unwrap()));
        assert!(
            limits == expected,
            "guarantee P2: inspection should report the limits {expected:?}, but got {limits:?}"
        );
    }
    for permit in [&permits[0], &permits[2], &third] {
        renew(permit).await;
    }
}

/// A seat is reused once its permit is released or expires, and never sooner.
pub(crate) async fn p3_the_lowest_free_seat_is_given(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let key = subject.key("k");
    let permits = fill(subject, &key, 4, subject.long()).await;
    for seats in [&[2][..], &[3, 0], &[1]] {
        for seat in seats {
            release(&permits[*seat as usize]).await;
        }
        let mut free = seats.to_vec();
        free.sort_unstable();
        for seat in free {
            expect_seat(&subject.permit(&key, 4, subject.long()), seat).await;
        }
        expect_held(&subject.permit(&key, 4, subject.long())).await;
    }

    let brief = subject.permit(&subject.key("brief"), 2, subject.units(1));
    expect_seat(&brief, 0).await;
    let other = subject.permit(brief.claim().key(), 2, subject.long());
    expect_seat(&other, 1).await;
    subject.outlast(subject.units(1)).await;
    expect_seat(&subject.permit(brief.claim().key(), 2, subject.long()), 0).await;
}

/// Fencing tokens increase per seat, so one fencing gate per seat rejects stale holders.
pub(crate) async fn p3_f1_the_tokens_of_a_seat_grow(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) || subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let mut last = [None; 3];
    for _ in 0..4 {
        let mut live = Vec::new();
        for _ in 0..3 {
            let permit = subject.permit(&key, 3, subject.long());
            let response = permit.try_acquire().await;
            let failure = permit.failure();
            let Ok(Attempt::Granted(Grant { fencing, seat: Some(seat @ 0..3), .. })) = response
            else {
                failure.of("a permit with a seat below 3, because one is free", response)
            };

            let before = &mut last[seat as usize];
            assert_grows(*before, fencing);
            *before = fencing;
            live.push(permit);
        }

        for permit in live {
            release(&permit).await;
        }
    }
}

/// An exclusive claim waits until the last permit is released. New permits then wait for it.
pub(crate) async fn p4_an_exclusive_claim_waits_for_all_permits(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    let key = subject.key("k");
    let permits = fill(subject, &key, 3, subject.long()).await;
    let all = subject.lock(&key, subject.long());
    for permit in permits {
        expect_held(&all).await;
        release(&permit).await;
    }
    grant(&all).await;
    expect_held(&subject.permit(&key, 3, subject.long())).await;
    release(&all).await;
    fill(subject, &key, 3, subject.long()).await;

    // An expired permit does not block an exclusive claim.
    let key = subject.key("expired");
    grant(&subject.permit(&key, 3, subject.units(1))).await;
    subject.outlast(subject.units(1)).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// Readers wait for permits, and permits for readers. Neither can be renewed as the other (M4).
pub(crate) async fn p4_readers_and_permits_wait_for_each_other(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) || subject.lacks(Capability::SharedLocks) {
        return;
    }
    let key = subject.key("k");
    let reader = subject.reader(&key, subject.long());
    let permit = subject.permit(&key, 3, subject.long());
    grant(&reader).await;
    expect_held(&permit).await;
    expect_lost(&subject.bind(reader.claim().clone().with_mode(permit.claim().mode()))).await;
    release(&reader).await;
    grant(&permit).await;
    expect_lost(&subject.bind(permit.claim().clone().with_mode(Mode::Shared))).await;
    expect_held(&subject.reader(&key, subject.long())).await;
    release(&permit).await;
    grant(&subject.reader(&key, subject.long())).await;
}

/// An owner that holds a permit cannot also acquire the key exclusively, and vice versa.
pub(crate) async fn m4_an_owner_with_a_permit_does_not_get_the_key(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    let permit = Mode::Permit { of: Limit::new(3).unwrap() };
    for (has, wants) in [(permit, Mode::Exclusive), (Mode::Exclusive, permit)] {
        let key = subject.key(if has == permit { "permit" } else { "exclusive" });
        let claim = subject.claim(&key, subject.long());
        let holds = subject.bind(claim.clone().with_mode(has));
        let token = grant(&holds).await;
        let other = subject.bind(claim.with_mode(wants));
        expect_held(&other).await;
        expect_lost(&other).await;
        renew_with(&holds, token).await;
    }
}

/// The recipient of a permit gets the seat that the hand-over frees. If it already has a permit,
/// the one handed over is released.
pub(crate) async fn p1_e2_a_permit_is_handed_over_as_one_permit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) || subject.lacks(Capability::HandOver) {
        return;
    }

    let key = subject.key("k");
    let permits = fill(subject, &key, 2, subject.long()).await;

    let next = permits[0].on_same_provider(subject.permit(&key, 2, subject.long()).claim().clone());
    hand_over(&permits[0], &next).await;
    expect_lost(&permits[0]).await;
    expect_seat(&next, 0).await;
    expect_held(&subject.permit(&key, 2, subject.long())).await;

    // This recipient already holds seat 1, so seat 0 becomes free.
    let other = next.on_same_provider(permits[1].claim().clone());
    hand_over(&next, &other).await;
    expect_lost(&next).await;
    expect_seat(&other, 1).await;
    expect_seat(&subject.permit(&key, 2, subject.long()), 0).await;
    expect_held(&subject.permit(&key, 2, subject.long())).await;
}

/// A permit is not handed over to a claim in another mode, or to one whose limit is too low.
pub(crate) async fn p2_a_permit_is_not_handed_over_beyond_the_next_limit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) || subject.lacks(Capability::HandOver) {
        return;
    }

    let key = subject.key("k");
    let permits = fill(subject, &key, 3, subject.long()).await;
    let next = subject.permit(&key, 2, subject.long());
    expect_refused(&permits[0], &next, "two permits are live and the recipient's limit is two")
        .await;
    expect_lost(&permits[0]).await;

    for mode in [Mode::Exclusive, Mode::Shared] {
        let claim = subject.claim(&key, subject.long()).with_mode(mode);
        let response = permits[1].hand_to(&claim).await;
        assert!(
            response.as_ref().is_err_and(lock_core::Error::is_unsupported),
            "guarantee W3: handing a permit to a claim that is {mode} should fail with \
             `Unsupported`, but got {response:?}"
        );
        renew(&permits[1]).await;
    }
    expect_seat(&subject.permit(&key, 3, subject.long()), 0).await;

    if !subject.can_queue() {
        return;
    }

    // The permit freed by a rejected hand-over goes to the queue.
    let key = subject.key("queue");
    let permits = fill(subject, &key, 2, subject.long()).await;
    let mut waiter = Queued::join(subject.permit(&key, 2, subject.long())).await;
    let next = subject.permit(&key, 1, subject.long());
    expect_refused(&permits[0], &next, "one permit is live and the recipient's limit is one").await;
    waiter.await_grant(subject).await;
}

/// An undone owner gets no permit and does not use one up.
pub(crate) async fn u1_p1_an_undone_owner_gets_no_permit(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }
    let key = subject.key("k");
    let undone = subject.permit(&key, 2, subject.long());
    expect_not_held(&undone).await;
    expect_undone(&undone).await;
    fill(subject, &key, 2, subject.long()).await;
    expect_undone(&undone).await;
}

/// Every permit of the largest semaphore (1,024 permits, or the provider's maximum) has a different
/// seat. Inspection counts them all and lists some.
pub(crate) async fn p1_i1_the_largest_semaphore_works(subject: &Subject) {
    if subject.lacks(Capability::Semaphores) {
        return;
    }

    let max = subject.provider().info().max_holders();
    let key = subject.key("k");
    let of = max.unwrap_or(Limit::MAX).get();
    // A store may process requests for one key sequentially.
    let ttl = (subject.long() + subject.latency() * 2 * of).min(subject.ttls()[1]);

    let responses = each(0..of, |_| {
        let permit = subject.permit(&key, of, ttl);
        async move { permit.try_acquire().await.unwrap() }
    })
    .await;

    let seats: BTreeSet<_> = responses
        .iter()
        .map(|response| match response {
            Attempt::Granted(grant) => grant.seat,
            other => {
                panic!("guarantee P1: a permit of `{key}` is free, but an attempt got {other:?}")
            }
        })
        .collect();
    assert!(
        (seats.len(), seats.last()) == (of as usize, Some(&Some(of - 1))),
        "guarantee P3: {of} permits should have seats 0 to {}, but got {} distinct seats up to \
         {:?}",
        of - 1,
        seats.len(),
        seats.last()
    );

    let another = subject.permit(&key, of, subject.long());
    expect_held(&another).await;
    if subject.has(Capability::Inspect) {
        let found = another.occupancy().await.unwrap();
        let live = found.live();
        let listed = found.holders().len();
        assert!(
            live == of as usize && (1..=Occupancy::MOST_LISTED).contains(&listed),
            "guarantee I1: inspection should count all {of} permits and list between 1 and {} of \
             them, but counted {live} and listed {listed}",
            Occupancy::MOST_LISTED
        );
    }
}
