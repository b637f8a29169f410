//! What is logged and what must never be. This is a separate test binary because `tracing` has
//! process-wide state.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

#[path = "../client/coalescing/store.rs"]
#[allow(dead_code, reason = "its faults are for other tests")]
mod batching;
mod configuration;
mod tasks;

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::LockClient;
use lock_core::backend::{Attempt, Busy, ProviderInfo, Release};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_testkit::{MockLock, MockLockProvider};
use tokio::task::JoinSet;
use tracing::{Instrument as _, Level};
use tracing_subscriber::fmt::format::FmtSpan;

/// Serializes the tests, because the most recent subscriber sets the global maximum level.
static LOGGING: Mutex<()> = Mutex::new(());

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }

    /// Runs `test` and captures its logs up to the verbosity of `level`.
    fn capture(&self, level: Level, paused: bool, test: impl Future<Output = ()>) {
        let _serial = LOGGING.lock();
        let writer = self.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(level)
            .with_ansi(false)
            .with_span_events(FmtSpan::NEW)
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().start_paused(paused).build().unwrap().block_on(test);
        });
    }
}

/// Returns a client for a store in which another library holds every key.
fn client(remaining: Option<Duration>) -> LockClient {
    let mut provider = MockLockProvider::new();
    provider.expect_info().return_const(ProviderInfo::new("mock"));
    provider.expect_lock().returning(move |_| {
        let mut lock = MockLock::new();
        lock.expect_try_acquire()
            .returning(move || Ok(Attempt::Held(Busy::new(remaining).contested(true))));
        lock.expect_release().returning(|| Ok(Release::NotHeld));
        Arc::new(lock)
    });
    LockClient::new(provider)
}

/// A wait is endless if it has no timeout and the lock never expires.
///
/// Covers X1.
#[test]
fn endless_wait_for_a_foreign_lock_is_logged_once() {
    let log = Log::default();
    let warning = "waiting indefinitely for another library's lock that never expires";
    let warnings = || log.text().matches(warning).count();
    log.capture(Level::WARN, false, async {
        let wait = Duration::from_millis(300);
        let bounded = client(None).lock("k").wait_at_most(wait).acquire().await;
        assert!(bounded.unwrap_err().is_timed_out());
        let expires = client(Some(wait)).lock("k").wait_forever().acquire();
        assert!(tokio::time::timeout(wait, expires).await.is_err());
        assert_eq!(warnings(), 0, "these waits are bounded");
        let endless = client(None).lock("k").wait_forever().acquire();
        assert!(tokio::time::timeout(wait, endless).await.is_err());
        assert_eq!(warnings(), 1);
    });
}

#[test]
fn no_owner_token_is_ever_logged() {
    let log = Log::default();
    let mut secrets = Vec::new();
    log.capture(Level::TRACE, true, async {
        let faults = Faults::new();
        let client = LockClient::new(faults.around(MemoryProvider::new()));
        for fault in [Fault::unavailable(), Fault::LoseAnswer, Fault::Panic] {
            for verb in [Verb::TryAcquire, Verb::Renew, Verb::Release] {
                faults.next(verb, 1, fault.clone());
                let guard = client.lock("k").acquire().await.unwrap();
                secrets.push(guard.owner_token().expose().to_owned());
                tracing::info!(?guard, token = %guard.owner_token(), "held");
                tokio::time::sleep(Duration::from_secs(25)).await;
                if let Err(failed) = guard.release().await {
                    tracing::info!(?failed, "a failed release");
                }
                tokio::time::sleep(Duration::from_secs(40)).await;
                run_and_lose(&client, &faults).await;
            }
        }
    });
    let log = log.text();
    for expected in ["acquired", "renewed", "released", "lost", "at risk"] {
        assert!(log.contains(expected), "`{expected}` is missing from the log");
    }
    assert!(!secrets.is_empty());
    assert!(secrets.iter().all(|secret| !log.contains(secret)), "a token is in the log");
}

async fn run_and_lose(client: &LockClient, faults: &Faults) {
    faults.next(Verb::Renew, 100, Fault::unavailable());
    let lost = client.lock("lost").run(|_| std::future::pending::<()>()).await.unwrap_err();
    faults.clear();
    tracing::info!(%lost, "lost");
    tokio::time::sleep(Duration::from_secs(60)).await;
}

/// Covers V3.
#[test]
fn contents_of_a_value_are_never_logged() {
    let log = Log::default();
    log.capture(Level::TRACE, true, async {
        let faults = Faults::new();
        let ttl = Duration::from_hours(1);
        let client = LockClient::new(faults.around(MemoryProvider::new()));
        let guard = client.lock("k").acquire().await.unwrap();
        for fault in [Fault::unavailable(), Fault::LoseAnswer] {
            faults.next(Verb::WriteValue, 1, fault);
            let seen = guard.value().await.unwrap();
            for repeats in [1, 1, 1, 20_000] {
                let result = guard.set_value(&seen, "sesame".repeat(repeats), ttl).await;
                tracing::info!(?result, ?seen, ?client, calls = ?faults.calls(), "written");
            }
        }
    });
    let log = log.text();
    for expected in ["write_value", "len: 6", "Conflict", "the limit is"] {
        assert!(log.contains(expected), "`{expected}` is missing from the log");
    }
    assert!(!log.contains("sesame") && !log.contains("115, 101, 115"), "{log}");
}

/// Covers T4.
#[test]
fn batched_request_appears_in_the_trace_of_each_caller() {
    let log = Log::default();
    let store = batching::Store::new(256);
    log.capture(Level::TRACE, true, async {
        let client = LockClient::new(store.clone());
        let acquire = |number| {
            let attempt = client.lock(format!("k{number}")).try_acquire();
            attempt.instrument(tracing::info_span!("caller", number))
        };
        (0..20).map(acquire).collect::<JoinSet<_>>().join_all().await;
    });
    assert!(!store.state().batches.is_empty());
    let text = log.text();
    for caller in (0..20).map(|number| format!("caller{{number={number}}}")) {
        let is_request = |line: &str| line.contains(&caller) && line.contains(":request{");
        assert!(text.lines().any(is_request), "{caller} has no request:\n{text}");
    }
}
