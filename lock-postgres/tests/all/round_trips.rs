//! The round trips of a session's first requests.

use std::assert_matches;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use lock_core::LockProvider as _;
use lock_core::backend::{Attempt, Claim, Release};
use lock_harness::Proxy;
use lock_harness::proxy::{Action, Direction};
use lock_postgres::{PostgresConfig, PostgresProvider};

use crate::support::subject::elsewhere;
use crate::support::{Database, PATIENCE, soon, until};

/// The runtime has one thread, so the driver sends pipelined requests in a single write.
#[tokio::test]
async fn statements_are_prepared_without_a_round_trip_of_their_own() {
    let database = Database::create().await;
    let (sender, requests) = mpsc::channel();
    let proxy = Proxy::with_filter(Some(database.server.port), move |_| {
        let sender = sender.clone();
        move |direction, bytes: &[u8]| {
            if direction == Direction::Request {
                let _ = sender.send(String::from_utf8_lossy(bytes).into_owned());
            }
            Action::Forward
        }
    });
    let sent = || requests.try_iter().collect::<Vec<_>>();
    let config = PostgresConfig::new(elsewhere(&database.config(), proxy.port)).migrate(true);
    let provider = soon(PostgresProvider::connect(config)).await.unwrap();
    let [first, second] =
        ["first", "second"].map(|key| provider.lock(Claim::mint(key, PATIENCE).unwrap()));
    sent();

    assert_matches!(soon(first.try_acquire()).await.unwrap(), Attempt::Granted(_));
    assert_eq!(sent().len(), 1);

    assert_matches!(soon(second.try_acquire()).await.unwrap(), Attempt::Granted(_));
    let later = sent();
    assert_matches!(&*later, [one] if !one.contains("SELECT"), "not prepared: {later:?}");

    let released = Instant::now();
    assert_eq!(soon(first.release()).await.unwrap(), Release::Released);
    assert_eq!(sent().len(), 1);

    // The sweep takes one round trip too, so a program that exits now must not get to send it.
    // Its text need not be in the request, because connecting may have prepared it.
    until(async || !sent().is_empty()).await;
    assert!(released.elapsed() >= Duration::from_secs(1));
}
