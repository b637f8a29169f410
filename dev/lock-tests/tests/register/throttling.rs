//! A server that asks for patience.

use std::time::Duration;

use lock_core::LockClient;
use lock_core::backend::Mode::Exclusive;
use tokio::time::sleep;

use crate::server::{Server, TTL};

const SECOND: Duration = Duration::from_secs(1);

/// The server asks for eight seconds each time, so three reads and writes fit into twenty.
#[tokio::test(start_paused = true)]
async fn waiter_holds_back_even_after_it_has_given_up() {
    for has_queue in [false, true] {
        for throttled in ["", "swap"] {
            for (began_before, wait) in [(0, 600), (1, 600), (1, 3)] {
                let server = Server::start();
                let holder = server.connect(2).hold("k", Exclusive).await;
                let _ = holder.lock.renew((20 * TTL).try_into().unwrap()).await.unwrap();
                let client = server.connect(2);
                let provider = client.provider.clone();
                let locks =
                    LockClient::new(if has_queue { provider.with_queue() } else { provider });
                let _waiter = tokio::spawn(locks.lock("k").wait_at_most(wait * SECOND).acquire());
                sleep(began_before * SECOND).await;

                server.state().throttles = Some(throttled);
                client.take_calls();
                sleep(20 * SECOND).await;
                let calls = client.take_calls().into_iter();
                let calls: Vec<_> = calls.skip_while(|call| !call.starts_with(throttled)).collect();
                assert!(
                    calls.len() <= 6,
                    "queue: {has_queue}, {throttled:?}, {began_before} s, {wait} s: {calls:?}"
                );
            }
        }
    }
}

/// Covers G3, G4.
#[tokio::test(start_paused = true)]
async fn renewals_and_releases_are_never_held_back() {
    let server = Server::start();
    let held = server.connect(2).hold("k", Exclusive).await;
    server.state().throttles = Some("");
    held.lock.release().await.unwrap_err();
    server.state().throttles = None;
    let _ = held.lock.renew(held.claim.ttl()).await.unwrap();
    assert_eq!(held.lock.release().await.unwrap(), lock_core::backend::Release::Released);
}
