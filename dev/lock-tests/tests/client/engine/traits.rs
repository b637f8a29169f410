//! Object safety, forwarding through pointers, and use from other threads.

use std::fmt::Debug;
use std::sync::Arc;

use lock_core::{Backoff, Capabilities, Capability, LockClient, LockProvider, RetryStrategy};
use lock_memory::{Faults, MemoryProvider};

#[test]
fn pointers_and_decorators_preserve_capabilities() {
    let store = MemoryProvider::builder().as_stand_in().build();
    let all = Capabilities::of(&store);
    assert_eq!(
        all,
        Capability::EVERY.iter().copied().collect(),
        "the fake should have every capability"
    );
    assert_eq!(Capabilities::of(&Arc::new(store.clone())), all);
    let boxed = Box::new(store.clone()) as Box<dyn LockProvider>;
    assert_eq!(Capabilities::of(&Box::new(Arc::new(boxed))), all);
    assert_eq!(Capabilities::of(&Faults::new().around(store)), all);
}

#[tokio::test]
async fn every_trait_is_object_safe_and_forwards_through_pointers() {
    fn provider(_: impl LockProvider) {}
    fn strategy(_: impl RetryStrategy) {}
    provider(Box::new(Arc::new(MemoryProvider::new()) as Arc<dyn LockProvider>));
    strategy(Arc::new(Box::new(Backoff::none()) as Box<dyn RetryStrategy>));
    let boxed: Box<dyn LockProvider> = Box::new(MemoryProvider::new());
    let guard = LockClient::new(boxed).lock("k").acquire().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_missing_runtime_is_an_error_not_a_panic() {
    let client = LockClient::new(MemoryProvider::new());
    let error = std::thread::spawn(move || {
        let mut acquiring = Box::pin(client.lock("k").acquire());
        let waker = std::task::Waker::noop();
        match acquiring.as_mut().poll(&mut std::task::Context::from_waker(waker)) {
            std::task::Poll::Ready(outcome) => outcome.unwrap_err(),
            std::task::Poll::Pending => panic!("pending without a runtime"),
        }
    })
    .join()
    .unwrap();
    assert!(error.is_misconfigured() && error.to_string().contains("tokio runtime"), "{error}");
}

#[test]
fn guards_and_clients_are_send_and_sync() {
    fn assert_shareable<T: Send + Sync + Debug + 'static>() {}
    assert_shareable::<lock_core::LockGuard>();
    assert_shareable::<lock_core::Lease>();
    assert_shareable::<LockClient>();
    assert_shareable::<lock_core::Error>();
    assert_shareable::<lock_core::ReleaseError>();
    assert_shareable::<lock_core::registry::ProviderRegistry>();
    fn send<T: Send>(_: T) {}
    let client = LockClient::new(MemoryProvider::new());
    send(client.lock("k").acquire());
    send(client.lock("k").run(|_| async {}));
}
