//! Lets many workers compete for one key, and checks their holds.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::Mode;
use lock_core::{LockClient, LockKey};

use crate::subject::Subject;
use crate::tracking::history::History;

/// Has each worker hold the key `rounds` times in its mode, and asserts that no holds conflict.
pub(crate) async fn contend(subject: &Subject, workers: Vec<(LockClient, Mode)>, rounds: usize) {
    let expected = workers.len() * rounds;
    let history = Arc::new(History::new());
    let seats = Arc::new(History::new());

    let start = |(client, mode): (LockClient, Mode)| {
        let key = subject.key("k");
        let history = Arc::clone(&history);
        let seats = Arc::clone(&seats);
        tokio::spawn(async move {
            for _ in 0..rounds {
                let acquire = match mode {
                    Mode::Permit { of } => client.semaphore(&key, of.get()),
                    Mode::Shared => client.lock(&key).shared(),
                    _ => client.lock(&key),
                };
                let guard = acquire.wait_forever().acquire().await.unwrap();
                let from = client.clock().now();
                client.clock().sleep_until(from.after(Duration::from_millis(1))).await;
                let until = client.clock().now();
                history.held_as(mode, &key, from, until, guard.fencing_token());

                // Each seat must behave like an exclusive lock.
                if mode.limit().is_some() {
                    let seat = LockKey::new(format!("seat {}", guard.seat().unwrap())).unwrap();
                    seats.held(&seat, from, until, guard.fencing_token());
                }
                guard.release().await.unwrap();
            }
        })
    };
    for worker in Vec::from_iter(workers.into_iter().map(start)) {
        worker.await.unwrap();
    }

    subject.assert_consistent(&history);
    subject.assert_consistent(&seats);
    let message = "guarantee W2: every worker should complete all of its acquisitions";
    assert_eq!(history.len(), expected, "{message}");
}
