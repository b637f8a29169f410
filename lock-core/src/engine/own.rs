//! Tracking of the keys that this client holds or is releasing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use tokio::sync::Notify;

use super::Engine;
use crate::backend::Claim;
use crate::mutex;
use crate::value::LockKey;

/// The keys that this client holds or is releasing in the background.
#[derive(Default)]
pub(crate) struct OwnKeys {
    held: Keys,
    releasing: Keys,
    /// The keys with an undo in progress, including its retries.
    undoing: Keys,
    /// Notified when a key is removed from `releasing` or `undoing`.
    released: Notify,
    /// Claims whose background release was lost when its runtime shut down.
    orphans: Mutex<Vec<Claim>>,
    /// Whether `orphans` is non-empty, so that most requests can skip the mutex.
    has_orphans: AtomicBool,
}

/// A multiset of keys.
#[derive(Default)]
struct Keys(Mutex<HashMap<LockKey, usize>>);

impl Keys {
    fn add(&self, key: &LockKey) {
        *mutex::lock(&self.0).entry(key.clone()).or_default() += 1;
    }

    fn remove(&self, key: &LockKey) {
        let mut keys = mutex::lock(&self.0);
        // Most keys have a count of one, so removing first usually saves a lookup.
        if let Some((key, count @ 2..)) = keys.remove_entry(key) {
            keys.insert(key, count - 1);
        }
    }

    fn has(&self, key: &LockKey) -> bool {
        let keys = mutex::lock(&self.0);
        !keys.is_empty() && keys.contains_key(key)
    }
}

impl OwnKeys {
    pub(crate) fn begin_hold(&self, key: &LockKey) {
        self.held.add(key);
    }

    pub(crate) fn end_hold(&self, key: &LockKey) {
        self.held.remove(key);
    }

    pub(crate) fn is_held(&self, key: &LockKey) -> bool {
        self.held.has(key)
    }

    pub(crate) fn is_releasing(&self, key: &LockKey) -> bool {
        self.releasing.has(key)
    }

    pub(crate) fn is_undoing(&self, key: &LockKey) -> bool {
        self.undoing.has(key)
    }

    /// Records a claim that no task is releasing any more.
    pub(super) fn add_orphan(&self, claim: Claim) {
        mutex::lock(&self.orphans).push(claim);
        self.has_orphans.store(true, Ordering::Release);
    }

    pub(super) fn has_orphans(&self) -> bool {
        self.has_orphans.load(Ordering::Acquire)
    }

    pub(super) fn take_orphans(&self) -> Vec<Claim> {
        let mut orphans = mutex::lock(&self.orphans);
        self.has_orphans.store(false, Ordering::Release);
        std::mem::take(&mut orphans)
    }

    /// Waits until this client has no background release of the key in flight.
    pub(crate) async fn wait_for_release(&self, key: &LockKey) {
        self.wait_for_removal(&self.releasing, key).await;
    }

    /// Waits until this client's undos of the key have succeeded or given up.
    pub(crate) async fn wait_for_undos(&self, key: &LockKey) {
        self.wait_for_removal(&self.undoing, key).await;
    }

    async fn wait_for_removal(&self, keys: &Keys, key: &LockKey) {
        loop {
            let released = self.released.notified();
            if !keys.has(key) {
                return;
            }
            released.await;
        }
    }
}

/// Marks a key as being released in the background, until this is dropped.
pub(crate) struct PendingRelease {
    engine: Arc<Engine>,
    key: LockKey,
    keys: fn(&OwnKeys) -> &Keys,
}

impl PendingRelease {
    /// Marks the first request of a release or an undo.
    pub(super) fn first_request(engine: &Arc<Engine>, key: &LockKey) -> Self {
        Self::begin(engine, key, |own| &own.releasing)
    }

    /// Marks a whole undo.
    pub(super) fn undo(engine: &Arc<Engine>, key: &LockKey) -> Self {
        Self::begin(engine, key, |own| &own.undoing)
    }

    fn begin(engine: &Arc<Engine>, key: &LockKey, keys: fn(&OwnKeys) -> &Keys) -> Self {
        keys(&engine.own).add(key);
        Self { engine: Arc::clone(engine), key: key.clone(), keys }
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        (self.keys)(&self.engine.own).remove(&self.key);
        self.engine.own.released.notify_waiters();
    }
}
