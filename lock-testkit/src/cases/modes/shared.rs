//! Shared locks: compatibility with writers (M1), independent leases (M2), and no upgrades (M4).

use lock_core::backend::{Attempt, Mode};
use lock_core::{Capability, FencingToken};

use crate::cases::support::{
    contend, each, expect_held, expect_lost, expect_not_held, expect_same, expect_undone, grant,
    release, renew, renew_for, renew_with,
};
use crate::subject::Subject;

/// Three readers hold a key together. A writer waits for the last of them, and readers wait for the
/// writer.
pub(crate) async fn m1_readers_hold_a_key_together_and_a_writer_waits_for_all(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let readers = [(); 3].map(|()| subject.reader(&key, subject.long()));
    for reader in &readers {
        grant(reader).await;
    }

    let writer = subject.lock(&key, subject.long());
    for reader in &readers {
        expect_held(&writer).await;
        release(reader).await;
    }

    grant(&writer).await;
    expect_held(&subject.reader(&key, subject.long())).await;
    release(&writer).await;
    grant(&subject.reader(&key, subject.long())).await;
}

/// When readers and writers race, either exactly one writer or every reader is granted the key.
///
/// On a quorum, writers can split the nodes among them and then roll back. A reader that arrives in
/// between is rejected, although no writer wins.
pub(crate) async fn m1_bm3_racing_readers_and_writers_never_get_in_together(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let min_readers = if subject.is_quorum() { 1 } else { 12 };
    for round in 0..10 {
        let key = subject.key(&format!("k{round}"));
        let responses = each(0..16, |number| {
            let reads = number % 4 != 0;
            let ttl = subject.long();
            let lock = if reads { subject.reader(&key, ttl) } else { subject.lock(&key, ttl) };
            async move { (reads, matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_))) }
        })
        .await;

        let winners = || responses.iter().filter(|(_, is_granted)| *is_granted);
        let readers = winners().filter(|(reads, _)| *reads).count();
        let writers = winners().count() - readers;
        assert!(
            (readers, writers) == (0, 1) || (readers >= min_readers && writers == 0),
            "guarantee M1: either one writer or all readers should be granted the key, but \
             {readers} of 12 readers and {writers} of 4 writers were"
        );
    }
}

/// Eight readers and four writers compete for a key. No writer overlaps with another holder, and
/// fencing tokens increase between mutually exclusive holders.
pub(crate) async fn m1_f1_holds_of_readers_and_writers_never_conflict(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let modes = [Mode::Exclusive, Mode::Shared, Mode::Shared].repeat(4);
    let workers = modes.into_iter().map(|mode| (subject.client(), mode));
    contend(subject, workers.collect(), 8).await;
}

/// A dead reader expires after its own TTL, even while another reader keeps renewing.
pub(crate) async fn m2_bm1_a_dead_reader_is_gone_although_another_renews(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let dead = subject.reader(&key, subject.units(2));
    let alive = subject.reader(&key, subject.units(20));
    grant(&dead).await;
    grant(&alive).await;

    for _ in 0..4 {
        subject.pass(subject.units(1) / 2).await;
        renew(&alive).await;
    }
    subject.outlast(subject.units(1) / 10).await;

    expect_lost(&dead).await;
    expect_not_held(&dead).await;
    release(&alive).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A reader with a short TTL does not shorten another reader's lease, even when it expires.
pub(crate) async fn m2_bm2_a_short_reader_cuts_no_long_one_short(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let brief = subject.units(1);
    for long_is_first in [true, false] {
        let long = subject.reader(&key, subject.long());
        let short = subject.reader(&key, brief);
        let [first, second] = if long_is_first { [&long, &short] } else { [&short, &long] };
        grant(first).await;
        grant(second).await;

        subject.outlast(brief).await;
        expect_held(&subject.lock(&key, subject.long())).await;
        renew(&long).await;

        release(&long).await;
        grant(&subject.lock(&key, subject.short())).await;
        subject.outlast(subject.short()).await;
    }
}

/// Renewing one reader, even for a shorter time, does not change another reader's lease.
pub(crate) async fn m2_t2_renewing_one_reader_changes_no_other(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }
    let key = subject.key("k");
    let one = subject.reader(&key, subject.long());
    let other = subject.reader(&key, subject.long());
    grant(&one).await;
    grant(&other).await;
    let brief = subject.claim(&key, subject.units(1)).ttl();
    renew_for(&one, brief).await;
    subject.outlast(subject.units(1)).await;
    expect_lost(&one).await;
    renew(&other).await;
    expect_held(&subject.lock(&key, subject.long())).await;
}

/// Releasing the same reader ten times does not affect the other readers.
pub(crate) async fn m2_e3_bm5_releasing_often_ends_one_reader(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let readers = [(); 3].map(|()| subject.reader(&key, subject.long()));
    for reader in &readers {
        grant(reader).await;
        grant(reader).await; // repeated requests are one grant
    }

    release(&readers[0]).await;
    for _ in 0..9 {
        expect_not_held(&readers[0]).await;
    }
    expect_lost(&readers[0]).await;
    expect_undone(&readers[0]).await;

    expect_held(&subject.lock(&key, subject.long())).await;
    release(&readers[1]).await;
    renew(&readers[2]).await;
    release(&readers[2]).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A renewal does not revive an expired reader, whether or not the key has a new holder.
pub(crate) async fn m2_t2_bl9_renewing_brings_back_no_reader(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }
    let key = subject.key("k");
    let ended = subject.reader(&key, subject.units(1));
    grant(&ended).await;
    subject.outlast(subject.units(1)).await;
    expect_lost(&ended).await;
    let other = subject.reader(&key, subject.long());
    grant(&other).await;
    expect_lost(&ended).await;
    release(&other).await;
    grant(&subject.lock(&key, subject.long())).await;
    expect_lost(&ended).await;
}

/// A reader's lease expires neither early nor late.
pub(crate) async fn m2_t1_a_reader_holds_the_key_for_its_ttl(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let ttl = subject.units(4);
    let before = subject.clock().now();
    let reader = subject.reader(&key, ttl);
    grant(&reader).await;

    loop {
        let writer = subject.lock(&key, subject.long());
        let response = writer.try_acquire().await.unwrap();
        let held_for = subject.clock().now().since(before);
        if matches!(response, Attempt::Granted(_)) {
            // A store's clock may run up to one percent fast.
            let has_lasted = held_for + ttl / 100 >= ttl;
            assert!(
                has_lasted,
                "guarantee T1: a reader should hold the key for its TTL of {ttl:?}, but {writer} \
                 was granted it after {held_for:?}"
            );
            break;
        }

        let max = ttl * 3 + subject.lateness();
        assert!(
            held_for < max,
            "guarantee T1: a reader should expire after its TTL of {ttl:?}, but still held \
             `{key}` after {held_for:?}"
        );
        subject.pass(subject.units(1) / 5).await;
    }

    expect_lost(&reader).await;
}

/// A reader cannot also acquire the key as a writer, or vice versa, and trying leaves its grant
/// unchanged.
pub(crate) async fn m4_an_owner_gets_a_key_in_one_mode_only(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    for (has, wants) in [(Mode::Shared, Mode::Exclusive), (Mode::Exclusive, Mode::Shared)] {
        let key = subject.key(&format!("{has}"));
        let claim = subject.claim(&key, subject.long());
        let holder = subject.bind(claim.clone().with_mode(has));
        let token = grant(&holder).await;

        let other = subject.bind(claim.with_mode(wants));
        expect_held(&other).await;
        expect_lost(&other).await;
        renew_with(&holder, token).await;

        let new_reader = subject.reader(&key, subject.long());
        match has {
            Mode::Shared => drop(grant(&new_reader).await),
            _ => drop(expect_held(&new_reader).await),
        }
    }
}

/// A reader that repeats its attempt gets the same grant and token, and no shorter lease.
pub(crate) async fn e2_f1_a_reader_that_asks_again_has_the_same_grant(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let reader = subject.reader(&key, subject.long());
    let other = subject.reader(&key, subject.long());
    let token = grant(&reader).await;
    grant(&other).await;

    expect_same(&reader, token).await;
    expect_same(&reader.another(), token).await;

    let brief = subject.claim(&key, subject.units(1)).ttl();
    expect_same(&subject.bind(reader.claim().clone().with_ttl(brief)), token).await;
    subject.outlast(brief.as_duration()).await;
    renew_with(&reader, token).await;

    release(&reader).await;
    release(&other).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// A writer's token is greater than every earlier reader's, and a reader's is greater than every
/// earlier writer's.
pub(crate) async fn f1_tokens_grow_between_readers_and_writers(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) || subject.lacks(Capability::Fencing) {
        return;
    }

    let key = subject.key("k");
    let mut last: Option<FencingToken> = None;
    for _ in 0..3 {
        let readers = [(); 4].map(|()| subject.reader(&key, subject.long()));
        let mut tokens = Vec::new();
        for reader in &readers {
            tokens.push(grant(reader).await);
        }
        let grow = tokens.iter().all(|token| *token > last);
        assert!(
            grow,
            "guarantee F1: readers should have greater tokens than the previous writer's \
             {last:?}, but got {tokens:?}"
        );
        for reader in &readers {
            release(reader).await;
        }

        let writer = subject.lock(&key, subject.long());
        last = grant(&writer).await;
        let grows = tokens.iter().all(|token| *token < last);
        assert!(
            grows,
            "guarantee F1: a writer should have a greater token than the previous readers' \
             {tokens:?}, but got {last:?}"
        );
        release(&writer).await;
    }
}

/// An undone reader is never granted the key, even while other readers hold it.
pub(crate) async fn u1_an_undone_reader_can_never_get_in(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }
    let key = subject.key("k");
    let undone = subject.reader(&key, subject.long());
    expect_not_held(&undone).await;
    expect_undone(&undone).await;
    let other = subject.reader(&key, subject.long());
    grant(&other).await;
    expect_undone(&undone).await;
    release(&other).await;
    grant(&subject.lock(&key, subject.long())).await;
}

/// Inspection counts the readers and lists them with their modes.
pub(crate) async fn i1_inspecting_lists_the_readers(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) || subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    let readers = [(); 3].map(|()| subject.reader(&key, subject.long()));
    let mut expected = Vec::new();
    for reader in &readers {
        let token = grant(reader).await;
        expected.push((reader.claim().owner_token().fingerprint().as_u64(), Mode::Shared, token));
    }

    let brief = subject.reader(&key, subject.units(1));
    grant(&brief).await;
    subject.outlast(subject.units(1)).await;

    let found = readers[0].occupancy().await.unwrap();
    assert!(
        found.live() == 3,
        "guarantee I1: inspection should count the 3 live readers and not the expired one, but \
         got {found:?}"
    );

    let mut listed: Vec<_> = found
        .holders()
        .iter()
        .map(|holder| (holder.owner().as_u64(), holder.mode(), holder.fencing()))
        .collect();
    listed.sort_by_key(|holder| holder.0);
    expected.sort_by_key(|holder| holder.0);
    assert!(
        listed == expected,
        "guarantee I1: inspection should list each reader's owner, mode and token as \
         {expected:?}, but got {listed:?}"
    );

    for reader in &readers {
        release(reader).await;
    }
    let found = readers[0].occupancy().await.unwrap();
    assert!(
        found.is_free(),
        "guarantee I1: `{key}` should be free once all readers have released it, but got {found:?}"
    );
}

/// A reader that loses its lock does not affect the other readers.
pub(crate) async fn g2_m2_one_lost_reader_leaves_the_others_alone(subject: &Subject) {
    if subject.lacks(Capability::SharedLocks) {
        return;
    }

    let key = subject.key("k");
    let client = subject.client();
    let read = |ttl| client.lock(&key).shared().ttl(ttl);
    let brief = read(subject.units(2)).no_renewal().acquire().await.unwrap();
    let renewed = read(subject.units(4)).acquire().await.unwrap();

    brief
        .lost()
        .await
        .expect("guarantee G2: a reader that is not renewed should be reported as lost");
    drop(brief);

    subject.pass(subject.units(5)).await;
    assert!(renewed.is_held(), "guarantee M2: the loss of one reader should not affect another");
    renewed.release().await.unwrap();
    client.lock(&key).acquire().await.unwrap().release().await.unwrap();
}
