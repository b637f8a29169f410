//! Inspection (I1), and the behaviour of a provider that lacks a capability.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_core::backend::{Attempt, Claim, Limit, Mode, Ttl};
use lock_core::{Capabilities, Capability, Error, LockKey, Metadata, Occupancy};
use lock_memory::Verb;

use crate::base::skip::SkipKind;
use crate::cases::support::payloads::{REWRITABLE, describe};
use crate::cases::support::{
    each, elapsed, enqueue, expect_holder, expect_not_held, expect_same, grant, release,
};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Inspecting a free key reports no holder.
pub(crate) async fn i1_a_free_key_has_no_holder(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }
    let client = subject.client();
    let key = subject.key("k");
    for _ in 0..2 {
        let found = client.inspect(&key).await.unwrap();
        assert!(
            found.is_free(),
            "guarantee I1: `{key}` should be free, but inspection found {found:?}"
        );
        client.lock(&key).acquire().await.unwrap().release().await.unwrap();
    }
}

/// Inspection reports the holder's identity, remaining time and token, and has no side effects.
pub(crate) async fn i1_inspecting_reports_the_holder_and_changes_nothing(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    let token = grant(&lock).await;

    for _ in 0..5 {
        let occupancy = subject.client().inspect(&key).await.unwrap();
        let holder = occupancy.holder().expect("guarantee I1: a held key should have a holder");
        assert!(
            (occupancy.live(), occupancy.holders().len()) == (1, 1)
                && holder.owner() == lock.claim().owner_token().fingerprint()
                && holder.fencing() == token,
            "guarantee I1: inspection should report {lock} with {token:?} as the only holder, but \
             got {occupancy:?}"
        );
        subject.assert_remaining(holder.remaining(), subject.long());
    }

    expect_same(&lock, token).await;
    release(&lock).await;
}

/// Every provider reports the current holder, whichever of them granted or released the key.
pub(crate) async fn i1_every_provider_reports_the_current_holder(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    for _ in 0..4 {
        let lock = subject.lock(&key, subject.long());
        let providers = [lock.clone(), lock.another()];

        grant(&lock).await;
        for seen_from in &providers {
            let holder = seen_from.inspect().await.unwrap().map(|holder| holder.owner());
            let owner = lock.claim().owner_token().fingerprint();
            assert_eq!(
                holder,
                Some(owner),
                "guarantee I1: {lock} should be reported as the holder"
            );
        }

        release(&lock).await;
        for seen_from in &providers {
            let holder = seen_from.inspect().await.unwrap();
            assert_eq!(
                holder, None,
                "guarantee I1: {lock} should not be reported after its release"
            );
        }
    }
}

/// A lease expires however often it is inspected.
pub(crate) async fn i1_inspecting_does_not_keep_a_lease_alive(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    grant(&subject.lock(&key, subject.units(1))).await;

    let observer = subject.lock(&key, subject.units(1));
    let deadline = subject.clock().now().after(subject.units(20) + subject.lateness());
    while let Some(holder) = observer.inspect().await.unwrap() {
        assert!(
            subject.clock().now() < deadline,
            "guarantee I1: a lease that is not renewed should expire however often it is \
             inspected, but still found {holder:?}"
        );
        subject.pass(subject.units(1) / 20).await;
    }

    grant(&subject.lock(&key, subject.long())).await;
}

/// The owner, metadata and token in one response belong to the same holder, even when holders
/// change rapidly.
///
/// While an acquisition is in flight its token may still increase, but it is already greater than
/// every earlier holder's. Once the acquisition returns, the token is fixed.
pub(crate) async fn i1_what_is_reported_together_is_of_one_holder(subject: &Subject) {
    if subject.lacks(Capability::Inspect) {
        return;
    }

    let key = subject.key("k");
    let claims: Vec<_> = (0..1_000).map(|_| claim_labelled_with_owner(subject, &key)).collect();
    let turns: Vec<_> = claims.iter().map(|claim| subject.bind(claim.clone())).collect();

    // One task takes the key with each claim in turn, and counts the grants.
    let granted = Arc::new(AtomicUsize::new(0));
    let grants = Arc::clone(&granted);
    let clock = Arc::clone(subject.clock());
    let time_limit = subject.units(4);
    let holders = tokio::spawn(async move {
        let mut tokens = Vec::new();
        let began = clock.now();
        for lock in turns {
            if tokens.len() >= 100 && elapsed(&*clock, began) > time_limit {
                break; // the store is slow
            }
            tokens.push(grant(&lock).await);
            grants.fetch_add(1, Ordering::SeqCst);
            tokio::task::yield_now().await;
            release(&lock).await;
        }
        tokens
    });

    // Meanwhile, inspect the key, and record how many grants had returned before each request.
    let observer = subject.lock(&key, subject.long());
    let mut reported = Vec::new();
    while !holders.is_finished() {
        let granted = granted.load(Ordering::SeqCst);
        reported.extend(observer.inspect().await.unwrap().map(|holder| (holder, granted)));
        tokio::task::yield_now().await;
    }
    let tokens = holders.await.unwrap();

    for (holder, granted) in reported {
        let is_owner = |claim: &Claim| claim.owner_token().fingerprint() == holder.owner();
        let turn = claims
            .iter()
            .position(is_owner)
            .expect("guarantee I1: inspection reported an owner that never acquired the key");
        assert!(
            holder.metadata() == claims[turn].metadata(),
            "guarantee I1: inspection reported one holder with another's metadata: {holder:?}"
        );

        let fencing = holder.fencing();
        let final_token = tokens[turn];
        let earlier = turn.checked_sub(1).and_then(|before| tokens[before]);
        let in_flight = turn >= granted && earlier < fencing && fencing <= final_token;
        assert!(
            in_flight || fencing == final_token,
            "guarantee I1: holder {turn} of `{key}` had the token {final_token:?}, but \
             inspection reported {fencing:?}"
        );
    }
}

/// If a store reports the number of waiters, it counts exactly those still in the queue.
pub(crate) async fn i1_inspecting_counts_the_claims_that_wait(subject: &Subject) {
    if subject.lacks(Capability::Inspect) || subject.lacks(Capability::Queue) {
        return;
    }

    let client = subject.client();
    let key = subject.key("k");
    let waiting = async || client.inspect(&key).await.unwrap().waiting();
    let holder = subject.lock(&key, subject.long());
    grant(&holder).await;
    if waiting().await.is_none() {
        return subject.unsupported("the store does not report the number of waiters");
    }

    let expect_waiters = async |count: usize| {
        let reported = waiting().await;
        assert!(
            reported == Some(count),
            "guarantee I1: inspection should report {count} waiters for `{key}`, but got \
             {reported:?}"
        );
    };
    expect_waiters(0).await;

    let waiters: Vec<_> = (0..3).map(|_| subject.lock(&key, subject.long())).collect();
    let mut subscriptions = Vec::new();
    for lock in &waiters {
        subscriptions.push(lock.subscribe().await.unwrap());
        enqueue(lock).await;
    }
    expect_waiters(3).await;

    expect_not_held(&waiters[1]).await;
    expect_waiters(2).await;
}

fn claim_labelled_with_owner(subject: &Subject, key: &LockKey) -> Claim {
    let claim = subject.claim(key, subject.long());
    if !subject.has(Capability::Metadata) {
        return claim;
    }
    let payload = Metadata::new(claim.owner_token().to_string()).unwrap();
    claim.with_metadata(payload)
}

/// Metadata round-trips unchanged, whether it is empty, text, arbitrary bytes or of the maximum
/// length. It also does in every mode, and in a listing.
pub(crate) async fn i1_bl5_metadata_comes_back_byte_for_byte(subject: &Subject) {
    if subject.lacks(Capability::Metadata) || subject.lacks(Capability::Inspect) {
        return;
    }

    let every_byte: Vec<u8> = (0..=255).collect();
    let like_a_token = "AAAAAAAAAAAAAAAAAAAAAA";
    let longest = vec![b'x'; Metadata::MAX_LEN];
    let payloads =
        [b"", "wörker-7".as_bytes(), like_a_token.as_bytes(), &every_byte, &longest, b""];

    for payload in payloads {
        let key = subject.key("k");
        let metadata = Metadata::new(payload).unwrap();
        let claim = subject.claim(&key, subject.long()).with_metadata(metadata.clone());
        let lock = subject.bind(claim);
        grant(&lock).await;

        let holder = expect_holder(&lock).await;
        assert!(
            holder.metadata() == &metadata,
            "guarantee I1: the metadata of {lock} should be {metadata:?}, but got {:?}",
            holder.metadata()
        );
        release(&lock).await;
    }

    for mode in subject.modes() {
        let payloads = REWRITABLE.into_iter().chain([&every_byte[..], &longest]);
        expect_metadata_in(subject, mode, payloads).await;
    }
}

/// Holds a key with each payload, and compares what inspection and a listing report.
async fn expect_metadata_in(subject: &Subject, mode: Mode, payloads: impl Iterator<Item = &[u8]>) {
    let locks = Vec::from_iter(payloads.enumerate().map(|(number, payload)| {
        let claim = subject.claim(&subject.key(&format!("held {number}")), subject.long());
        subject.bind(claim.with_mode(mode).with_metadata(Metadata::new(payload).unwrap()))
    }));
    let compare = |lock: &Handle, found: &Metadata, source: &str| {
        let expected = lock.claim().metadata();
        assert!(
            found == expected,
            "guarantee I1: {lock} is {mode} with the metadata {}, but {source} reported {}",
            describe(expected.as_bytes()),
            describe(found.as_bytes())
        );
    };

    let holders = each(locks.clone(), |lock| async move {
        grant(&lock).await;
        expect_holder(&lock).await
    });
    for (lock, holder) in locks.iter().zip(holders.await) {
        compare(lock, holder.metadata(), "inspection");
    }

    if subject.has(Capability::List) {
        let mut listing = subject.client().list(subject.key("held ").as_str());
        let mut listed = HashMap::new();
        while let Some(page) = listing.next_page().await.unwrap() {
            listed.extend(page);
        }
        for lock in &locks {
            let Some(holder) = listed.get(lock.claim().key()).and_then(Occupancy::holder) else {
                panic!("guarantee I2: the listing should have {lock}, which holds its key");
            };
            compare(lock, holder.metadata(), "the listing");
        }
    }

    each(locks, |lock| async move { release(&lock).await }).await;
}

/// The formatted output of a provider, lock, guard or holder never contains the owner token.
pub(crate) async fn i1_the_owner_token_is_never_shown(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    let guard = client.lock(&key).acquire().await.unwrap();
    let secret = guard.owner_token().expose().to_owned();

    let mut shown = format!("{guard:?} {:?} {}", guard.lease(), guard.owner_token());
    if subject.has(Capability::Inspect) {
        shown += &format!("{:?}", client.inspect(&key).await.unwrap());
    }

    let ttl = Ttl::new(subject.long()).unwrap();
    let lock = subject.bind(Claim::new(key.clone(), *guard.owner_token(), ttl));
    grant(&lock).await;
    shown += &format!("{lock:?} {:?}", subject.provider());

    let again = client.lock(&key).owner_token(*guard.owner_token());
    shown += &format!("{again:?}");
    shown += &format!("{:?}", client.lock(&key).try_acquire().await.unwrap_err());

    assert!(
        !shown.contains(&secret),
        "guarantee I1: output must not contain an owner token, but got: {shown}"
    );
}

/// A provider that cannot inspect returns an error rather than claiming that the key is free.
pub(crate) async fn w3_bl38_inspect_is_refused_where_it_is_missing(subject: &Subject) {
    let client = subject.client();
    let key = subject.key("k");
    if subject.has(Capability::Inspect) {
        return client.inspect(&key).await.map(drop).unwrap();
    }
    let error = client.inspect(&key).await.unwrap_err();
    assert_unsupported(&error, "inspect");
}

/// Both the client and the provider reject a mode that the provider does not declare, and nothing
/// is granted.
pub(crate) async fn w3_bl38_modes_are_refused_where_they_are_missing(subject: &Subject) {
    let permit = Mode::Permit { of: Limit::new(2).unwrap() };
    let missing = [(Capability::SharedLocks, Mode::Shared), (Capability::Semaphores, permit)];
    let missing: Vec<_> =
        missing.into_iter().filter(|(capability, _)| !subject.has(*capability)).collect();
    if missing.is_empty() {
        return subject.unsupported("the provider has every mode");
    }

    let key = subject.key("k");
    let client = subject.client();
    for (capability, mode) in missing {
        let acquire = match mode {
            Mode::Shared => client.lock(&key).shared(),
            _ => client.semaphore(&key, 2),
        };
        let rejected = acquire.acquire().await.unwrap_err();
        assert_unsupported(&rejected, &capability.to_string());

        let lock = subject.bind(subject.claim(&key, subject.long()).with_mode(mode));
        let response = lock.try_acquire().await;
        let rejected = response.as_ref().is_err_and(|error| error.is_unsupported());
        assert!(
            rejected,
            "guarantee W3: the provider does not declare {capability}, so `try_acquire` for a \
             claim that is {mode} should fail with `Unsupported`, but got {response:?}"
        );
    }

    let exclusive = subject.lock(&key, subject.long());
    grant(&exclusive).await;
    release(&exclusive).await;
}

/// A provider that cannot store metadata rejects it rather than silently dropping it.
pub(crate) async fn w3_bl38_metadata_is_refused_where_it_is_missing(subject: &Subject) {
    let (client, faults) = subject.faulty_client();
    let result = client.lock(subject.key("k")).metadata("note").try_acquire().await;
    if subject.has(Capability::Metadata) {
        drop(result.unwrap());
    } else {
        let error = result.unwrap_err();
        assert_unsupported(&error, "metadata");
        let sent = faults.count(Verb::TryAcquire);
        assert!(
            sent == 0,
            "guarantee W3: unsupported metadata should be rejected before any request, but {sent} \
             were sent"
        );
    }
}

fn assert_unsupported(error: &Error, missing: &str) {
    assert!(
        error.is_unsupported() && error.to_string().contains(missing),
        "guarantee W3: the provider does not declare {missing}, so expected an `Unsupported` \
         error that names it, but got {error:?}"
    );
}

/// Required capabilities are checked at startup, and the error names the provider and the
/// capability.
pub(crate) async fn w3_bl38_a_missing_capability_is_named_at_start_up(subject: &Subject) {
    for capability in Capability::EVERY.iter().copied() {
        let built = subject.client_builder().require([capability]).build();
        if subject.has(capability) {
            built.unwrap();
            continue;
        }
        let message = built.unwrap_err().to_string();
        let name = subject.provider().info().name();
        assert!(
            message.contains(name) && message.contains(&format!("`{capability}`")),
            "guarantee W3: the error should name the provider {name} and the missing \
             `{capability}`, but got: {message}"
        );
    }
}

/// The provider has exactly the capabilities that its author declared, since a forgotten optional
/// trait would otherwise go untested.
pub(crate) async fn bl38_capabilities_are_the_expected_ones(subject: &Subject) {
    if let Some(expected) = subject.expected() {
        let is_compared = |one: &Capability| *one != Capability::CrossProcess;
        let has: Capabilities = subject.capabilities().iter().filter(is_compared).collect();
        assert!(
            has == expected,
            "bug B-L38: `Subject::expects` declares {expected:?}, but the provider has {has:?}"
        );
    }
}

/// A provider's capabilities are the same for every claim and do not change with use.
pub(crate) async fn bl38_capabilities_never_change(subject: &Subject) {
    let before = subject.capabilities();
    let is_for_tickets = subject.provider().info().hands_over_tickets_only();
    let key = subject.key("k");
    let lock = subject.lock(&key, subject.long());
    grant(&lock).await;

    for lock in [lock.another(), subject.lock(&key, subject.units(1))] {
        for (capability, has) in [
            (Capability::Hints, lock.as_hints().is_some()),
            (Capability::Queue, lock.as_queue().is_some()),
            (Capability::HandOver, lock.as_hand_over().is_some() && !is_for_tickets),
            (Capability::FencingFloor, lock.as_fencing_floor().is_some()),
        ] {
            assert!(
                has == before.has(capability),
                "bug B-L38: every lock should have the same optional traits as its provider, but \
                 {lock} differs for {capability} (present: {has})"
            );
        }
    }

    release(&lock).await;
    let now = Capabilities::of(subject.provider());
    assert!(now == before, "bug B-L38: the capabilities changed from {before:?} to {now:?}");

    for (capability, prerequisite) in
        [(Capability::FencingFloor, Capability::Fencing), (Capability::Queue, Capability::Hints)]
    {
        let is_consistent = !before.has(capability) || before.has(prerequisite);
        assert!(
            is_consistent,
            "bug B-L38: a provider with {capability} should also have {prerequisite}"
        );
    }
}

/// Inspecting an expired lease does not grant the key to a waiter. Only an attempt or the store
/// itself may do that.
pub(crate) async fn i1_m3_inspecting_an_ended_lease_grants_nothing(subject: &Subject) {
    if subject.lacks(Capability::Inspect) || subject.lacks(Capability::Queue) {
        return;
    }

    // The second key is a control, which shows whether the store signals a waiter by itself.
    let ttl = subject.units(1);
    let mut waiting = Vec::new();
    for name in ["inspected", "left alone"] {
        let key = subject.key(name);
        grant(&subject.lock(&key, ttl)).await;
        let waiter = subject.lock(&key, subject.long());
        let subscription = waiter.subscribe().await.unwrap();
        if let Attempt::Granted(_) = waiter.enqueue().await.unwrap() {
            return subject.skip(SkipKind::Slow, "the machine stalled for longer than the TTL");
        }
        waiting.push((waiter, subscription));
    }

    subject.outlast(ttl).await;
    let (inspected, _) = &waiting[0];
    for _ in 0..3 {
        let holder = inspected.inspect().await.unwrap();
        assert!(
            holder.is_none_or(|holder| {
                holder.owner() == inspected.claim().owner_token().fingerprint()
            }),
            "guarantee I1: the lease that {inspected} is waiting for should have expired, but is \
             still reported"
        );
    }

    let mut signals = Vec::new();
    for (_, subscription) in &mut waiting {
        signals.push(tokio::select! {
            signal = subscription.next() => signal,
            () = subject.pass(subject.units(1) / 10) => None,
        });
    }
    assert!(
        signals[0].is_none() || signals[1].is_some(),
        "guarantee I1: `inspect` should have no side effects, but it made the queue grant the key \
         to {}",
        waiting[0].0
    );
}
