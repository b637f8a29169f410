//! The client's side of fenced values.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{
    Claim, Effect, Prefixed, ProviderFactory, ProviderInfo, ProviderUrl, Ttl, ValueWrite, Values,
    async_trait,
};
use lock_core::registry::ProviderRegistry;
use lock_core::{
    Capabilities, Capability, Error, ErrorKind, FencedValue, FencingToken, Lock, LockClient,
    LockKey, LockProvider, Result, ValueSnapshot, ValueVersion,
};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};

const HOUR: Duration = Duration::from_hours(1);
const ABSENT: &ValueSnapshot = &ValueSnapshot::new(None, None);

fn client() -> (LockClient, Faults) {
    let faults = Faults::new();
    (LockClient::new(faults.around(MemoryProvider::new())), faults)
}

async fn text(locks: &LockClient, key: &str) -> Option<String> {
    locks.value(key).await.unwrap().value.map(|value| String::from_utf8(value.bytes).unwrap())
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<T>, kind: ErrorKind, expected: &str) {
    let error = result.unwrap_err();
    assert_eq!((error.kind(), error.effect()), (kind, Effect::NotApplied), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test(start_paused = true)]
async fn oversized_value_and_bad_ttl_are_rejected_before_any_request() {
    let (locks, faults) = client();
    let guard = locks.lock("k").acquire().await.unwrap();
    let oversized = guard.set_value(ABSENT, vec![0; FencedValue::MAX_LEN + 1], HOUR).await;
    assert_rejected(oversized, ErrorKind::Invalid, "65537 bytes; the limit is 65536");
    for ttl in [Duration::ZERO, Ttl::MAX.as_duration() + HOUR] {
        assert_rejected(guard.set_value(ABSENT, "x", ttl).await, ErrorKind::Invalid, "TTL");
    }
    assert_eq!(faults.count(Verb::WriteValue), 0);
    guard.set_value(ABSENT, vec![0; FencedValue::MAX_LEN], HOUR).await.unwrap();
    assert_eq!(faults.count(Verb::WriteValue), 1);
}

/// Covers K1.
#[tokio::test(start_paused = true)]
async fn bad_key_is_rejected_before_any_request() {
    let (locks, faults) = client();
    for key in ["", "a\u{1f}value"] {
        assert_rejected(locks.value(key).await, ErrorKind::Invalid, "the lock key");
    }
    assert_eq!(faults.count(Verb::ReadValue), 0);
}

/// Covers V2.
#[tokio::test(start_paused = true)]
async fn readers_and_permits_can_read_but_not_write() {
    let (locks, faults) = client();
    for acquire in [locks.lock("a").shared(), locks.semaphore("b", 2)] {
        let guard = acquire.acquire().await.unwrap();
        let seen = guard.value().await.unwrap();
        assert_rejected(guard.set_value(&seen, "x", HOUR).await, ErrorKind::Invalid, "exclusive");
        assert_rejected(guard.delete_value(&seen).await, ErrorKind::Invalid, "exclusive");
    }
    assert_eq!(faults.count(Verb::WriteValue), 0);
}

/// Covers V1.
#[tokio::test(start_paused = true)]
async fn outdated_snapshot_conflicts_even_under_the_same_lease() {
    let (locks, _) = client();
    let guard = locks.lock("k").acquire().await.unwrap();
    let first = guard.set_value(ABSENT, "same", HOUR).await.unwrap();
    let second = guard.set_value(&first, "same", HOUR).await.unwrap();
    for outdated in [ABSENT, &first] {
        let write = guard.set_value(outdated, "other", HOUR).await;
        assert_rejected(write, ErrorKind::Conflict, "read it again");
    }
    assert_eq!(guard.value().await.unwrap().value, second.value);

    tokio::time::sleep(HOUR).await;
    assert_rejected(guard.set_value(&second, "other", HOUR).await, ErrorKind::Conflict, "expired");
}

/// Covers V2.
#[tokio::test(start_paused = true)]
async fn earlier_lease_is_rejected_without_a_request_once_it_has_read_a_later_write() {
    let (locks, faults) = client();
    let first = locks.lock("k").acquire().await.unwrap();
    let stale = first.lease();
    first.release().await.unwrap();
    let second = locks.lock("k").acquire().await.unwrap();
    let seen = second.set_value(ABSENT, "later", HOUR).await.unwrap();

    assert_rejected(stale.set_value(&seen, "stale", HOUR).await, ErrorKind::Lost, "fencing token");
    assert!(stale.delete_value(&seen).await.unwrap_err().is_lost());
    assert_eq!(faults.count(Verb::WriteValue), 1);
}

/// Covers V1, W3.
#[tokio::test(start_paused = true)]
async fn write_is_resent_after_a_disconnect_and_a_conflict_then_has_an_unknown_effect() {
    let (locks, faults) = client();
    let guard = locks.lock("k").acquire().await.unwrap();
    let closed = Error::new(ErrorKind::Unavailable, "closed").with_disconnected(true);
    faults.next(Verb::WriteValue, 1, Fault::Fail(closed.clone()));
    guard.set_value(ABSENT, "first", HOUR).await.unwrap();

    faults.next(Verb::WriteValue, 1, Fault::Fail(closed));
    let error = guard.set_value(ABSENT, "second", HOUR).await.unwrap_err();
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Conflict, Effect::Unknown));
}

#[tokio::test(start_paused = true)]
async fn holder_can_delete_a_value_with_a_token_from_the_future() {
    let store = MemoryProvider::new();
    let key = LockKey::new("k").unwrap();
    let future = FencedValue::new(ValueVersion::new(FencingToken::new(1 << 62).unwrap(), 0), "x");
    assert_eq!(store.swap_value(&key, None, &future, Ttl::MAX).await.unwrap(), ValueWrite::Written);
    let locks = LockClient::new(store);
    let guard = locks.lock("k").acquire().await.unwrap();
    let seen = guard.value().await.unwrap();
    assert!(guard.set_value(&seen, "new", HOUR).await.unwrap_err().is_lost());

    assert_rejected(guard.delete_value(ABSENT).await, ErrorKind::Conflict, "has changed");
    guard.delete_value(&seen).await.unwrap();
    assert_eq!(text(&locks, "k").await, None);
    guard.set_value(ABSENT, "new", HOUR).await.unwrap();
}

/// Covers K1.
#[tokio::test(start_paused = true)]
async fn prefix_applies_to_values() {
    let store = MemoryProvider::new();
    let prefixed = LockClient::new(Prefixed::new(store.clone(), "app:").unwrap());
    prefixed.lock("k").acquire().await.unwrap().set_value(ABSENT, "x", HOUR).await.unwrap();
    assert_eq!(text(&prefixed, "k").await.as_deref(), Some("x"));
    let plain = LockClient::new(store);
    assert_eq!([text(&plain, "k").await, text(&plain, "app:k").await], [None, Some("x".into())]);
}

/// A provider with none of the optional traits.
#[derive(Debug)]
struct Basic(MemoryProvider);

impl LockProvider for Basic {
    fn info(&self) -> &ProviderInfo {
        self.0.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        self.0.lock(claim)
    }
}

/// Covers W3.
#[tokio::test(start_paused = true)]
async fn provider_without_values_says_so_even_behind_a_prefix() {
    let locks = LockClient::new(Prefixed::new(Basic(MemoryProvider::new()), "app:").unwrap());
    let guard = locks.lock("k").acquire().await.unwrap();
    assert_rejected(locks.require([Capability::Values]), ErrorKind::Unsupported, "`values`");
    assert_rejected(guard.value().await, ErrorKind::Unsupported, "`values`");
    assert_rejected(guard.set_value(ABSENT, "x", HOUR).await, ErrorKind::Unsupported, "`values`");
}

/// A factory whose store has values, which it declares only for the path `/declared`.
#[derive(Debug)]
struct Remote(MemoryProvider);

#[async_trait]
impl ProviderFactory for Remote {
    fn schemes(&self) -> &[&str] {
        &["remote"]
    }

    fn describe(&self, url: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        let traits = (url.path() == "/declared").then_some(Capability::Values);
        Ok(Some((self.0.info().clone(), traits.into_iter().collect())))
    }

    async fn connect(&self, _: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(self.0.clone()))
    }
}

#[tokio::test(start_paused = true)]
async fn lazy_provider_has_values_only_if_its_factory_declares_them() {
    let registry = ProviderRegistry::new().register(Remote(MemoryProvider::new())).unwrap();
    let connect = async |path| registry.connect(&format!("remote://h{path}?connect=lazy")).await;
    let writer = connect("/declared").await.unwrap();
    writer.require([Capability::Values]).unwrap();
    writer.lock("k").acquire().await.unwrap().set_value(ABSENT, "x", HOUR).await.unwrap();
    assert_eq!(text(&connect("/declared").await.unwrap(), "k").await.as_deref(), Some("x"));

    let undeclared = connect("/other").await.unwrap();
    assert_rejected(undeclared.value("k").await, ErrorKind::Unsupported, "`values`");
}
