//! The conformance suites on an in-memory register, in virtual time.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use lock_core::clock::TokioClock;
use lock_core::{Capabilities, Capability, LockProvider};
use lock_register::Limits;
use lock_testkit::{
    ClientSubject, Pace, Subject, client_conformance, conformance, register_conformance,
};

use crate::support::Memory;

conformance!(register, Pace::Paused, || async {
    let day = Duration::from_secs(1_700_000_000);
    let store = Memory::new(&TokioClock::starting_at(SystemTime::UNIX_EPOCH + day), day);
    Subject::new(store.provider().with_values())
        .another(store.provider().with_values())
        .pin_skips(include_str!("skips/register.txt"))
});

register_conformance!(
    two_methods,
    || {
        static STORE: OnceLock<Arc<Memory>> = OnceLock::new();
        let store = STORE.get_or_init(|| Memory::new(&TokioClock::new(), Duration::ZERO));
        async { Arc::clone(store) }
    },
    pin_skips = ""
);

/// Covers Q1.
#[tokio::test]
async fn clones_are_recognized_without_a_store_id() {
    let provider = || Memory::new(&TokioClock::new(), Duration::ZERO).provider();
    let first = provider();
    let second = provider();
    assert!(first.info().shares_store_with(first.clone().info()));
    assert!(!first.info().shares_store_with(second.info()));
}

#[tokio::test]
async fn values_are_opt_in() {
    let provider = Memory::new(&TokioClock::new(), Duration::ZERO).provider();
    let (_, described) = lock_register::describe(provider.info().clone(), Limits::default());
    assert!(!described.has(Capability::Values));
    assert_eq!(
        format!("{:?}", Capabilities::of(&provider)),
        "{Fencing, FencingFloor, Inspect, Metadata, Semaphores, ServerClock, SharedLocks, \
         CrossProcess, Revoke}"
    );
    let with_values = provider.with_values();
    assert!([with_values.clone(), with_values].iter().all(|one| one.as_values().is_some()));
}

client_conformance!(
    register_clients,
    Pace::Paused,
    ClientSubject::new(
        async || Memory::new(&TokioClock::new(), Duration::from_secs(1_700_000_000)),
        async |store| Ok(store.provider()),
    )
    .pin_skips(include_str!("skips/register_clients.txt"))
);

conformance!(queue_with_polling, Pace::Paused, || async { queued(Memory::new) });

conformance!(queue_with_watch, Pace::Paused, || async { queued(Memory::with_watch) });

fn queued(store: fn(&TokioClock, Duration) -> Arc<Memory>) -> Subject {
    let day = Duration::from_secs(1_700_000_000);
    let store = store(&TokioClock::starting_at(SystemTime::UNIX_EPOCH + day), day);
    let provider = || store.provider().with_values().with_queue();
    Subject::new(provider()).another(provider()).pin_skips(include_str!("skips/queue.txt"))
}

conformance!(queue_with_cheap_requests, Pace::Paused, || async {
    let day = Duration::from_secs(1_700_000_000);
    let store = Memory::cheap(&TokioClock::starting_at(SystemTime::UNIX_EPOCH + day), day);
    let provider = || store.provider().with_values().with_queue();
    Subject::new(provider()).another(provider()).pin_skips(include_str!("skips/cheap.txt"))
});

client_conformance!(
    queue_clients,
    Pace::Paused,
    ClientSubject::new(
        async || Memory::with_watch(&TokioClock::new(), Duration::from_secs(1_700_000_000)),
        async |store| Ok(store.provider().with_queue()),
    )
    .pin_skips(include_str!("skips/register_clients.txt"))
);

// The pace of Kubernetes, with the time unit that the suite uses in real time.
conformance!(queue_with_rare_polls, Pace::Paused, || async {
    let day = Duration::from_secs(1_700_000_000);
    let store = Memory::with_watch(&TokioClock::starting_at(SystemTime::UNIX_EPOCH + day), day);
    let provider =
        || store.provider_polling_every(Duration::from_secs(5)).with_values().with_queue();
    Subject::new(provider())
        .another(provider())
        .unit(Duration::from_millis(500))
        .pin_skips(include_str!("skips/queue.txt"))
});
