#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod factory;
mod store;

use std::sync::Arc;
use std::time::Duration;

pub use factory::TinyFactory;
use lock_core::backend::{
    Attempt, Claim, Inspect, ProviderInfo, Release, Renewal, Ttl, async_trait,
};
use lock_core::{FencingToken, Holder, Lock, LockKey, LockProvider, Occupancy, OwnerToken, Result};
use store::{Reply, Store};

/// Keeps exclusive locks on one Redis server.
#[derive(Clone, Debug)]
pub struct TinyProvider {
    store: Store,
    info: ProviderInfo,
}

impl TinyProvider {
    /// Connects to the server at `address`, such as `localhost:6379`.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot be reached, or asks for a password.
    pub async fn connect(address: &str) -> Result<Self> {
        let info = ProviderInfo::new("tiny").with_fencing(true).with_server_clock(true);
        // A burst then waits in the client, rather than on the connection and ahead of the renewals.
        Ok(Self { store: Store::connect(address).await?, info: info.with_max_requests(64) })
    }
}

impl LockProvider for TinyProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(TinyLock { store: self.store.clone(), claim })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }
}

#[async_trait]
impl Inspect for TinyProvider {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let Reply { word, token, left } =
            self.store.run("inspect", key, "", Duration::ZERO).await?;
        if word == "none" {
            return Ok(Occupancy::free());
        }
        let holder = Holder::new(word.parse::<OwnerToken>()?.fingerprint());
        Ok(Occupancy::held_by(holder.with_remaining(left).with_fencing(FencingToken::new(token))))
    }
}

#[derive(Debug)]
struct TinyLock {
    store: Store,
    claim: Claim,
}

impl TinyLock {
    async fn run(&self, operation: &str, ttl: Duration) -> Result<Reply> {
        let owner = self.claim.owner_token().expose();
        self.store.run(operation, self.claim.key(), owner, ttl).await
    }
}

#[async_trait]
impl Lock for TinyLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.claim.mode().require_exclusive()?;
        let reply = self.run("acquire", self.claim.ttl().as_duration()).await?;
        Ok(match reply.word.as_str() {
            "done" => Attempt::granted(FencingToken::new(reply.token)),
            "undone" => Attempt::Undone,
            _ => Attempt::held(reply.left),
        })
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let reply = self.run("renew", ttl.as_duration()).await?;
        Ok(match reply.word.as_str() {
            "done" => Renewal::renewed(FencingToken::new(reply.token)),
            _ => Renewal::Lost,
        })
    }

    async fn release(&self) -> Result<Release> {
        let reply = self.run("release", Release::TOMBSTONE).await?;
        Ok(if reply.word == "done" { Release::Released } else { Release::NotHeld })
    }
}
