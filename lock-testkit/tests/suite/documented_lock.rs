//! The example on `Lock`, which authors copy. It differs only in using tokio's clock.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use lock_core::backend::{Attempt, Claim, ProviderInfo, Release, Renewal, Ttl, async_trait};
use lock_core::clock::TokioClock;
use lock_core::{Lock, LockProvider, OwnerToken, Result};
use lock_testkit::Subject;
use tokio::time::Instant;

use super::stores::assert_passes;

#[derive(Debug, Default)]
struct Store {
    leases: HashMap<String, (OwnerToken, Instant)>, // owner and expiry, by key
    tombstones: HashMap<OwnerToken, Instant>,       // when each owner's tombstone expires
}

#[derive(Debug)]
struct MapLock {
    claim: Claim,
    store: Arc<Mutex<Store>>,
}

impl MapLock {
    fn step<T>(&self, operation: impl FnOnce(&mut Store, Instant) -> T) -> T {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        store.leases.retain(|_, (_, end)| now < *end);
        store.tombstones.retain(|_, end| now < *end);
        operation(&mut store, now)
    }
}

#[async_trait]
impl Lock for MapLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.claim.mode().require_exclusive()?;
        let owner = *self.claim.owner_token();
        Ok(self.step(|store, now| {
            if store.tombstones.contains_key(&owner) {
                return Attempt::Undone; // guarantee U1
            }
            let new_end = now + self.claim.ttl().as_duration();
            let key = self.claim.key().to_string();
            let (holder, end) = store.leases.entry(key).or_insert((owner, new_end));
            if *holder != owner {
                return Attempt::held(*end - now);
            }
            *end = new_end.max(*end); // a repeat never shortens the lease (guarantee E2)
            Attempt::granted(None) // this store has no fencing
        }))
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        Ok(self.step(|store, now| match store.leases.get_mut(self.claim.key().as_str()) {
            Some((holder, end)) if holder == self.claim.owner_token() => {
                *end = now + ttl.as_duration();
                Renewal::renewed(None)
            }
            _ => Renewal::Lost,
        }))
    }

    async fn release(&self) -> Result<Release> {
        let key = self.claim.key().as_str();
        let owner = *self.claim.owner_token();
        Ok(self.step(|store, now| {
            if store.leases.get(key).is_some_and(|(holder, _)| *holder == owner) {
                store.leases.remove(key);
                return Release::Released;
            }
            store.tombstones.insert(owner, now + Release::TOMBSTONE);
            Release::NotHeld
        }))
    }
}

#[derive(Clone, Debug)]
struct MapProvider {
    info: ProviderInfo,
    store: Arc<Mutex<Store>>,
}

impl LockProvider for MapProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(MapLock { claim, store: Arc::clone(&self.store) })
    }
}

#[test]
fn example_passes_every_case() {
    // All runs of a case share the store, as they would share a server.
    thread_local!(static STORE: Arc<Mutex<Store>> = Arc::default());

    assert_passes("documented", || {
        let info = ProviderInfo::new("map").with_clock(Arc::new(TokioClock::new()));
        let provider = MapProvider { info, store: STORE.with(Arc::clone) };
        Subject::new(provider.clone()).another(provider)
    });
}

#[test]
fn copy_matches_the_documentation() {
    let source = include_str!("../../../lock-core/src/backend/lock.rs");
    let docs = source.lines().filter_map(|line| line.strip_prefix("/// "));
    let example = docs.skip_while(|line| !line.starts_with("#[derive"));
    let example: String = example.take_while(|line| !line.starts_with("# ")).collect();

    let squeezed = |code: &str| code.split_whitespace().collect::<String>();
    let copy = squeezed(include_str!("documented_lock.rs"));
    assert!(example.contains("impl Lock for MapLock"), "the example has moved");
    assert!(copy.contains(&squeezed(&example)), "copy the example on `Lock` into this file");
}
