//! Many renewals in one process, alone and in batches.

use std::assert_matches;
use std::time::Duration;

use lock_core::backend::{Claim, Mode, Release, Renewal, Ttl};
use lock_core::{ErrorKind, LockProvider};
use lock_register::Limits;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::server::{Client, Held, Server, TTL};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

async fn readers(client: &Client, count: usize) -> Vec<Held> {
    let mut all = Vec::new();
    for _ in 0..count {
        all.push(client.hold("k", Mode::Shared).await);
    }
    client.take_calls();
    all
}

/// Covers T3.
#[tokio::test(start_paused = true)]
async fn one_changed_record_does_not_fail_the_rest_of_a_batch() {
    let server = Server::start();
    let client = server.connect(20);
    let hold = |key| client.hold(key, Mode::Shared);
    let held = [hold("a").await, hold("b").await, hold("c").await];
    let claims = held.each_ref().map(|held| held.claim.clone());
    let batches = client.provider.as_renew_batch().unwrap();
    let renew = async || {
        let grants = batches.renew_batch(&claims).await.unwrap();
        grants.iter().map(Option::is_some).collect::<Vec<_>>()
    };
    let interfere = async {
        sleep(ms(20)).await;
        server.connect(0).cycle("b", Mode::Shared).await;
    };
    assert_eq!(tokio::join!(renew(), interfere).0, [true, false, true]);

    // The contended key now renews alone, so the next batch needs no second read.
    client.take_calls();
    assert_eq!(renew().await, [true, false, true]);
    assert_eq!(client.take_calls(), ["read_all", "swap_all"]);
}

/// Covers M2.
#[tokio::test(start_paused = true)]
async fn renewals_of_one_key_do_not_collide_on_a_slow_store() {
    let client = Server::start().connect(200);
    let mut renewals = JoinSet::new();
    for (number, held) in (0..).zip(readers(&client, 30).await) {
        renewals.spawn(async move {
            sleep(ms(20) * number).await;
            let renewal = timeout(ms(2_000), held.lock.renew(held.claim.ttl())).await;
            let Ok(Ok(Renewal::Renewed(grant))) = renewal else { unreachable!("{renewal:?}") };
            assert_eq!(grant.fencing.unwrap().as_u64(), held.token);
        });
    }
    renewals.join_all().await;
    assert_eq!(client.take_calls(), ["read", "swap"].repeat(3));
}

/// Covers M2.
#[tokio::test(start_paused = true)]
async fn cancelling_a_renewal_does_not_affect_those_that_share_its_write() {
    let client = Server::start().connect(20);
    let held = readers(&client, 4).await;
    let renew = async |index: usize, ttl, limit| {
        timeout(ms(limit), held[index].lock.renew(Ttl::new(ttl).unwrap())).await
    };
    // The first is in flight when the others start, so they are combined, led by the second.
    for leader_timeout in [10, 45, 65, 1_000] {
        let (_, _, cancelled, last) = tokio::join!(
            biased;
            renew(0, TTL, 1_000),
            renew(1, TTL, leader_timeout),
            renew(2, ms(1), 5),
            renew(3, TTL, 1_000),
        );
        assert!(cancelled.is_err() && matches!(last, Ok(Ok(Renewal::Renewed(_)))), "{last:?}");
    }
    let uncut = renew(2, TTL, 1_000).await;
    assert_matches!(uncut, Ok(Ok(Renewal::Renewed(_))), "the cancelled 1 ms TTL was applied");
}

/// Covers M2.
#[tokio::test(start_paused = true)]
async fn renewal_that_is_no_longer_polled_does_not_block_the_others() {
    let client = Server::start().connect(20);
    let held = readers(&client, 3).await;
    let renew = |index: usize| held[index].lock.renew(held[index].claim.ttl());
    // One stops in flight, and one while it leads the next group.
    let mut stalled = [renew(0), renew(1)];
    for renewal in &mut stalled {
        assert!(timeout(ms(1), renewal).await.is_err());
    }
    let renewal = timeout(ms(1_000), renew(2)).await;
    assert_matches!(renewal, Ok(Ok(Renewal::Renewed(_))));
}

/// Covers M2, U1.
#[tokio::test(start_paused = true)]
async fn tombstones_leave_room_for_renewals() {
    // One of these sizes leaves less room than a longer TTL needs, wherever the tombstones end.
    for size in 2_000..2_050 {
        let server = Server::start();
        server.state().limits = Limits::default().with_record(size);
        let client = server.connect(0);
        let held = client.hold("k", Mode::Exclusive).await;
        let full = loop {
            match client.provider.lock(Claim::mint("k", TTL).unwrap()).release().await {
                Ok(release) => assert_eq!(release, Release::NotHeld),
                Err(error) => break error,
            }
        };
        assert_eq!(full.kind(), ErrorKind::Unsupported);
        let renewal = held.lock.renew(Ttl::new(TTL * 10_000).unwrap()).await;
        assert_matches!(renewal, Ok(Renewal::Renewed(_)));
        assert_eq!(held.lock.release().await.unwrap(), Release::Released);
    }
}
