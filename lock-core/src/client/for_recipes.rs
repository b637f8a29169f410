//! What `lock-recipes` needs from the client's internals. It is not public API.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::acquire::Acquire;
use super::lease::Lease;
use super::lock_client::LockClient;
use crate::__private::spawn_on;
use crate::acquiring::Wait;
use crate::backend::{Capabilities, Capability};
use crate::fairness::Fairness;
use crate::value::LockKey;

/// Returns a number between zero and one from the client's jitter.
pub fn jitter(locks: &LockClient) -> f64 {
    locks.engine.jitter.fraction()
}

/// Returns how long the client waits for one response.
pub fn request_timeout(locks: &LockClient) -> Duration {
    locks.engine.request_timeout
}

/// Returns how long the client's locks wait by default.
pub fn default_wait(locks: &LockClient) -> Wait {
    locks.defaults.wait
}

/// Returns whether a lock with these settings would wait in the store's queue.
pub fn waits_in_queue(lock: &Acquire) -> bool {
    lock.defaults.fairness != Some(Fairness::Race)
        && Capabilities::of(&*lock.engine.provider).has(Capability::Queue)
}

/// Returns whether the client names the holder of its locks.
pub fn has_default_metadata(locks: &LockClient) -> bool {
    locks.metadata.is_some()
}

/// Returns whether the lease lasts for its whole TTL, because no shorter renewal can still arrive.
pub fn is_fully_renewed(lease: &Lease) -> bool {
    !lease.hold.may_be_shortened()
}

/// Waits until the client has stopped undoing its attempts on a key. Until then, one of them may
/// hold the key and look like another owner.
pub async fn wait_for_undos(locks: &LockClient, key: &LockKey) {
    locks.engine.own.wait_for_undos(key).await;
}

/// Spawns a task on the lease's runtime, for which [`drain`](crate::LockClient::drain) waits.
pub fn spawn_before_drain(
    lease: &Lease,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let bound = &lease.hold.bound;
    bound.engine.source.counters.begin_background();
    let engine = Arc::clone(&bound.engine);
    let counted = DropGuard::new(engine, |engine| engine.source.counters.end_background());
    spawn_on(&bound.runtime, async move {
        let _counted = counted;
        task.await;
    })
}
