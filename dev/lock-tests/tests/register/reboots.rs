//! Leases and idle records across a restart of the lease clock.

use std::time::Duration;

use lock_core::backend::Mode::Exclusive;
use lock_core::backend::Renewal;
use lock_core::{LockKey, LockProvider};
use serde_json::Value;
use tokio::time::sleep;

use crate::server::{DAY, Server, TTL};

const SECOND: Duration = Duration::from_secs(1);

async fn remaining(server: &Server) -> Option<Duration> {
    let provider = server.connect(0).provider;
    let occupancy = provider.as_inspect().unwrap().inspect(&LockKey::new("k").unwrap()).await;
    occupancy.unwrap().holders().first().and_then(|holder| holder.remaining())
}

/// Renews the lease as 04e528e does, which copies unknown fields and picks a new nonce.
fn renew_with_older_version(server: &Server) {
    let mut state = server.state();
    let ends = u64::try_from((state.booted.elapsed() + TTL).as_micros()).unwrap();
    let row = state.rows.get_mut("k").unwrap();
    let mut record: Value = serde_json::from_slice(&row.record).unwrap();
    row.version = row.version.wrapping_add(1);
    record["nonce"] = row.version.into();
    record["holders"][0]["ends"] = ends.into();
    row.record = record.to_string().into_bytes();
}

/// Runs a process that creates a record, and lets its sweep finish.
async fn sweep(server: &Server) {
    server.connect(0).cycle("trigger", Exclusive).await;
    sleep(Duration::from_millis(1)).await;
    server.state().rows.remove("trigger");
}

/// Covers T2.
#[tokio::test(start_paused = true)]
async fn expired_lease_stays_expired() {
    let server = Server::start();
    let held = server.connect(0).hold("k", Exclusive).await;
    sleep(TTL).await;
    server.state().reboot(Duration::ZERO);
    assert_eq!(remaining(&server).await, None);
    assert_eq!(held.lock.renew(held.claim.ttl()).await.unwrap(), Renewal::Lost);

    server.state().wall_at_boot -= DAY;
    assert_eq!(remaining(&server).await, None, "revived by setting the wall clock back");
}

/// Covers T1.
#[tokio::test(start_paused = true)]
async fn live_lease_keeps_its_expiry_time() {
    let server = Server::start();
    server.connect(0).hold("k", Exclusive).await;
    sleep(10 * SECOND).await;
    server.state().reboot(5 * SECOND);
    assert_eq!(remaining(&server).await, Some(15 * SECOND));
    sleep(15 * SECOND).await;
    server.connect(0).hold("k", Exclusive).await;
}

/// Covers T1.
#[tokio::test(start_paused = true)]
async fn wall_clock_matters_only_across_a_boot() {
    let server = Server::start();
    server.connect(0).hold("k", Exclusive).await;
    server.state().wall_at_boot += DAY;
    assert_eq!(remaining(&server).await, Some(TTL));

    server.state().reboot(Duration::ZERO);
    server.state().wall_at_boot -= 30 * DAY;
    assert_eq!(remaining(&server).await, Some(TTL), "extended by a wall clock that is behind");
}

/// The wall clock was set forward before a client of 2026-12-25 renewed, so the stored anchor is
/// wrong.
///
/// Covers T1.
#[tokio::test(start_paused = true)]
async fn wall_clock_is_ignored_after_an_older_version_renews() {
    let server = Server::start();
    server.connect(0).hold("k", Exclusive).await;
    sleep(10 * SECOND).await;
    server.state().wall_at_boot += DAY;
    renew_with_older_version(&server);
    server.state().reboot(SECOND);
    assert_eq!(remaining(&server).await, Some(TTL));
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn records_are_deleted_on_a_host_that_is_off_every_night() {
    for (is_from_older_version, nights) in [(false, 2), (true, 3)] {
        let server = Server::start();
        server.connect(0).hold("k", Exclusive).await;
        if is_from_older_version {
            renew_with_older_version(&server);
        }
        for _ in 0..nights {
            assert!(server.state().rows.contains_key("k"));
            sleep(DAY / 3).await;
            server.state().reboot(2 * DAY / 3);
            sweep(&server).await;
        }
        assert!(server.state().rows.is_empty());
    }
}
