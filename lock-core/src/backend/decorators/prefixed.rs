//! A provider wrapper that adds a prefix to every key.

use std::sync::Arc;

use async_trait::async_trait;

use crate::backend::{
    Attempt, Batch, BatchOperation, BatchResponse, Claim, Grant, HandOver, Inspect, List, Lock,
    LockProvider, Occupancy, Page, ProviderInfo, Release, RenewBatch, Renewal, Revoke, Transfer,
    ValueWrite, Values,
};
use crate::error::{Error, ErrorKind, Result};
use crate::value::{
    FencedValue, FencingToken, LockKey, Ttl, ValueSnapshot, ValueVersion, check_prefix_len,
};

/// A provider that adds a prefix to every key, so that several applications can share a store.
///
/// Errors and events show keys without the prefix.
///
/// Every URL passed to a [registry](crate::registry::ProviderRegistry) accepts a `prefix` option,
/// as in `memory://jobs?prefix=billing:`. Stores that handle prefixes themselves, such as Redis, do
/// so instead of using this wrapper.
///
/// **No prefix may start with another prefix.** With `a:` and `a:b:`, the first application's key
/// `b:c` collides with the second's key `c`.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
/// use leasehold::LockClient;
/// use leasehold::backend::Prefixed;
/// use leasehold::memory::MemoryProvider;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
///
/// let store = MemoryProvider::new();
/// let billing = LockClient::new(Prefixed::new(store.clone(), "billing:")?);
/// let guard = billing.lock("invoice/42").acquire().await?;
///
/// let everything = LockClient::new(store);
/// assert!(!everything.inspect("billing:invoice/42").await?.is_free());
/// # guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Prefixed<P> {
    provider: P,
    prefix: Arc<str>,
    /// The inner provider's info, with the maximum key length reduced by the prefix length.
    info: ProviderInfo,
}

/// Checks that `prefix` is a valid key prefix.
///
/// [`Prefixed::new`] calls this. A store that handles prefixes itself should call it too, so that
/// every store applies the same rule and returns the same error.
///
/// # Errors
///
/// Returns [`ErrorKind::Misconfigured`] if the prefix is longer than 256 bytes or contains a
/// control character.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::backend::check_prefix;
///
/// assert!(check_prefix("billing:").is_ok() && check_prefix("").is_ok());
/// assert!(check_prefix("two\nlines").unwrap_err().is_misconfigured());
/// assert!(check_prefix(&"x".repeat(257)).unwrap_err().is_misconfigured());
/// ```
pub fn check_prefix(prefix: &str) -> Result<()> {
    check_prefix_len(prefix.len())?;
    if let Some(c) = prefix.chars().find(|c| c.is_control()) {
        let message =
            format!("the key prefix has the control character {c:?}; use printable characters");
        return Err(Error::misconfigured(message));
    }
    Ok(())
}

impl<P: LockProvider> Prefixed<P> {
    /// Wraps `provider`, adding `prefix` to every key.
    ///
    /// The prefix counts towards the provider's [maximum key
    /// length](ProviderInfo::with_max_key_len), and keys that no longer fit are rejected with
    /// [`ErrorKind::Invalid`].
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if the prefix is longer than 256 bytes, leaves no room
    /// for a key, or contains a control character.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
    /// use leasehold::backend::Prefixed;
    /// use leasehold::memory::MemoryProvider;
    ///
    /// assert!(Prefixed::new(MemoryProvider::new(), "billing:").is_ok());
    /// let wrong = Prefixed::new(MemoryProvider::new(), "two\nlines").unwrap_err();
    /// assert!(wrong.is_misconfigured());
    /// ```
    pub fn new(provider: P, prefix: impl AsRef<str>) -> Result<Self> {
        let prefix = prefix.as_ref();
        check_prefix(prefix)?;
        let info = provider.info().clone();
        let left = info.max_key_len().saturating_sub(prefix.len());
        if left == 0 {
            let name = info.name();
            let has = prefix.len();
            let message = format!(
                "the key prefix has {has} bytes, which leaves no room for a key on the provider \
                 `{name}`"
            );
            return Err(Error::misconfigured(message));
        }
        Ok(Self { info: info.with_max_key_len(left), provider, prefix: prefix.into() })
    }

    fn prefixed(&self, key: &LockKey) -> Result<LockKey> {
        self.info.check_key(key)?;
        LockKey::new(format!("{}{key}", self.prefix))
    }
}

#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> LockProvider for Prefixed<P> {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        match self.prefixed(claim.key()) {
            Ok(key) => Arc::new(PrefixedLock {
                lock: self.provider.lock(claim.with_key(key)),
                prefix: Arc::clone(&self.prefix),
            }),
            Err(error) => Arc::new(TooLong(error)),
        }
    }

    forward!(|this| this.provider => Examine);
    forward!(|this| this.provider => intercept Inspect, List, Revoke, Values, RenewBatch, Batch);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Inspect for Prefixed<P> {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        match self.provider.as_inspect() {
            Some(inspect) => inspect.inspect(&self.prefixed(key)?).await,
            None => Err(missing_trait()),
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> List for Prefixed<P> {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let list = self.provider.as_list().ok_or_else(missing_trait)?;
        let mut found = list.list(&format!("{}{prefix}", self.prefix), page).await?;
        found.held = found
            .held
            .into_iter()
            .filter_map(|(key, holders)| {
                let key = key.as_str().strip_prefix(&*self.prefix)?;
                Some((LockKey::new(key).ok()?, holders))
            })
            .collect();
        Ok(found)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Revoke for Prefixed<P> {
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
        let revoke = self.provider.as_revoke().ok_or_else(missing_trait)?;
        revoke.revoke(&self.prefixed(key)?, fencing).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Values for Prefixed<P> {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let values = self.provider.as_values().ok_or_else(missing_trait)?;
        values.read_value(&self.prefixed(key)?).await
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let values = self.provider.as_values().ok_or_else(missing_trait)?;
        values.swap_value(&self.prefixed(key)?, expected, new, ttl).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> RenewBatch for Prefixed<P> {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let prefixed = |claim: &Claim| Ok(claim.clone().with_key(self.prefixed(claim.key())?));
        let claims = claims.iter().map(prefixed).collect::<Result<Vec<_>>>()?;
        self.provider.as_renew_batch().ok_or_else(missing_trait)?.renew_batch(&claims).await
    }

    fn group(&self, key: &LockKey) -> u64 {
        let both = self.provider.as_renew_batch().zip(self.prefixed(key).ok());
        both.map_or(0, |(batches, key)| batches.group(&key))
    }

    fn shard(&self, key: &LockKey) -> u64 {
        let both = self.provider.as_renew_batch().zip(self.prefixed(key).ok());
        both.map_or(0, |(batches, key)| batches.shard(&key))
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<P: LockProvider> Batch for Prefixed<P> {
    fn has_slow_grants(&self) -> bool {
        self.provider.as_batch().is_some_and(Batch::has_slow_grants)
    }

    async fn apply_batch(
        &self,
        operations: &[BatchOperation],
    ) -> Result<Vec<Option<BatchResponse>>> {
        let prefixed = |operation: &BatchOperation| {
            let claim = operation.claim();
            Ok(operation.with_claim(claim.clone().with_key(self.prefixed(claim.key())?)))
        };
        let operations = operations.iter().map(prefixed).collect::<Result<Vec<_>>>()?;
        self.provider.as_batch().ok_or_else(missing_trait)?.apply_batch(&operations).await
    }
}

/// Builds the error for an optional trait that the provider no longer exposes.
fn missing_trait() -> Error {
    Error::new(ErrorKind::Unsupported, "the provider behind the prefix has lost a capability")
}

/// The inner provider's lock for the prefixed key.
#[derive(Debug)]
struct PrefixedLock {
    lock: Arc<dyn Lock>,
    prefix: Arc<str>,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Lock for PrefixedLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.lock.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.lock.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.lock.release().await
    }

    fn has_met_rival(&self) -> bool {
        self.lock.has_met_rival()
    }

    forward!(|this| this.lock => Hints, Queue, FencingFloor);
    forward!(|this| this.lock => intercept HandOver);
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl HandOver for PrefixedLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        let hand_over = self.lock.as_hand_over().ok_or_else(missing_trait)?;
        let key = LockKey::new(format!("{}{}", self.prefix, next.key()))?;
        hand_over.hand_over(&next.clone().with_key(key)).await
    }
}

/// The lock for a key that is too long once prefixed. Every operation fails.
#[derive(Debug)]
struct TooLong(Error);

#[async_trait]
impl Lock for TooLong {
    async fn try_acquire(&self) -> Result<Attempt> {
        Err(self.0.clone())
    }

    async fn renew(&self, _: Ttl) -> Result<Renewal> {
        Err(self.0.clone())
    }

    async fn release(&self) -> Result<Release> {
        Err(self.0.clone())
    }
}
