//! The trait for a store, and capability detection based on it.

use std::fmt::Debug;
use std::sync::Arc;

use super::{
    Batch, Capabilities, Capability, Claim, Examine, Inspect, List, Lock, ProviderInfo, RenewBatch,
    Revoke, Values,
};
use crate::value::{LockKey, OwnerToken};

/// A lock store, which creates a [`Lock`] for each claim.
///
/// This trait and [`Lock`] are for backend authors. Applications use
/// [`LockClient`](crate::LockClient) instead. One provider serves any number of tasks.
///
/// # Contract
///
/// * Two locks for the same claim are interchangeable: either can renew or release what the other
///   acquired, or wait in its place. A lock may cache data, but any state about an owner that must
///   persist belongs in the store or the provider.
/// * The set of optional traits that a provider and its locks expose never changes, except that
///   [`RenewBatch`] and [`Batch`] may come and go.
///
/// # For decorators
///
/// A provider that wraps another must forward every method, or it will hide optional traits. Use
/// [`forward!`](crate::forward) for that, and put `#[deny(clippy::missing_trait_methods)]` on your
/// implementations of this trait and [`Lock`] to catch methods added in later versions.
///
/// # Examples
///
/// ```
/// use lock_core::backend::Claim;
/// use lock_core::{Capabilities, Capability, LockProvider};
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// assert!(Capabilities::of(&provider).has(Capability::Queue));
///
/// let lock = provider.lock(Claim::mint("invoice/42", Duration::from_secs(30))?);
/// println!("{:?}", lock.try_acquire().await?);
/// println!("{:?}", lock.release().await?);
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
pub trait LockProvider: Debug + Send + Sync + 'static {
    /// Returns the provider's name and guarantees, and its clock if it has one.
    fn info(&self) -> &ProviderInfo;

    /// Creates the lock for a claim, without performing any I/O.
    ///
    /// The lock is returned in an `Arc` because the guard, renewals and undo all share it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core::LockProvider;
    /// # use lock_core::backend::Claim;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// let store = MemoryProvider::new();
    /// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
    /// let one = store.lock(claim.clone());
    /// let same = store.lock(claim); // interchangeable
    /// let _ = one.try_acquire().await?;
    /// let _ = same.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    fn lock(&self, claim: Claim) -> Arc<dyn Lock>;

    /// Returns the [`Inspect`] implementation, if the store can report who holds a key.
    fn as_inspect(&self) -> Option<&dyn Inspect> {
        None
    }

    /// Returns the [`List`] implementation, if the store can list held keys.
    fn as_list(&self) -> Option<&dyn List> {
        None
    }

    /// Returns the [`Revoke`] implementation, if the store can forcibly release a grant.
    fn as_revoke(&self) -> Option<&dyn Revoke> {
        None
    }

    /// Returns the [`Values`] implementation, if the store can keep a value per key.
    fn as_values(&self) -> Option<&dyn Values> {
        None
    }

    /// Returns the [`Examine`] implementation, if the store can check its server's configuration.
    fn as_examine(&self) -> Option<&dyn Examine> {
        None
    }

    /// Returns the [`RenewBatch`] implementation, if the store can renew many leases in one
    /// request.
    ///
    /// Batching is not a [`Capability`], because it affects only the cost of renewals. A decorator
    /// that must see every [`Lock::renew`] call should return `None`.
    fn as_renew_batch(&self) -> Option<&dyn RenewBatch> {
        None
    }

    /// Returns the [`Batch`] implementation, if the store can also acquire and release many keys in
    /// one request.
    ///
    /// A provider that returns `Some` must do so from [`as_renew_batch`](Self::as_renew_batch) too.
    /// A decorator that must see every [`Lock::try_acquire`] or [`Lock::release`] call should
    /// return `None`.
    fn as_batch(&self) -> Option<&dyn Batch> {
        None
    }
}

impl Capabilities {
    /// Returns a provider's capabilities: those it declares, plus those implied by its optional
    /// traits.
    ///
    /// This performs no I/O.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::{Capabilities, Capability};
    ///
    /// let store = lock_memory::MemoryProvider::new();
    /// assert!(Capabilities::of(&store).has(Capability::Queue)); // it has the optional trait
    /// assert!(Capabilities::of(&store).has(Capability::Fencing)); // it declares it
    /// ```
    pub fn of(provider: &dyn LockProvider) -> Self {
        let info = provider.info();

        // Any claim reveals which traits a lock has. This key is valid, so the `else` is
        // unreachable.
        let Ok(key) = LockKey::new("k") else { return info.declared() };
        let probe = Claim::new(key, OwnerToken::from_bits([0; 16]), *info.ttls().start());
        let lock = provider.lock(probe);

        let found = [
            (Capability::CrossProcess, !info.is_process_local()),
            (Capability::FencingFloor, lock.as_fencing_floor().is_some()),
            (
                Capability::HandOver,
                lock.as_hand_over().is_some() && !info.hands_over_tickets_only(),
            ),
            (Capability::Hints, lock.as_hints().is_some()),
            (Capability::Inspect, provider.as_inspect().is_some()),
            (Capability::List, provider.as_list().is_some()),
            (Capability::Queue, lock.as_queue().is_some()),
            (Capability::Revoke, provider.as_revoke().is_some()),
            (Capability::Values, provider.as_values().is_some()),
        ];
        let found = found.into_iter().filter_map(|(capability, has)| has.then_some(capability));
        info.declared().iter().chain(found).collect()
    }
}
