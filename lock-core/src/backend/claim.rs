//! An acquisition's claim: its key, owner, TTL, mode and metadata.

use std::time::Duration;

use super::Mode;
use crate::error::{Error, Result};
use crate::value::{LockKey, Metadata, OwnerToken, Ttl};

/// A request by one owner to hold one key.
///
/// The client creates the claim *before* sending the first request, so that an attempt whose
/// response was lost can be repeated (guarantee E2) or undone (guarantee U1) with the same
/// [`OwnerToken`].
///
/// # Examples
///
/// ```
/// use lock_core::backend::{Claim, Ttl};
/// use lock_core::{LockKey, Metadata, OwnerToken};
/// use std::time::Duration;
///
/// let claim = Claim::new(
///     LockKey::new("invoice/42")?,
///     OwnerToken::mint()?,
///     Ttl::new(Duration::from_secs(30))?,
/// )
/// .with_metadata(Metadata::new("worker-7")?);
/// println!("{} claims {}", claim.owner_token().fingerprint(), claim.key());
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    key: LockKey,
    owner: OwnerToken,
    ttl: Ttl,
    mode: Mode,
    metadata: Metadata,
    origin: OwnerOrigin,
}

/// Whether the client generated the owner token. This is not part of a claim's identity.
#[derive(Clone, Copy, Debug, Default, Eq)]
struct OwnerOrigin {
    is_client: bool,
}

impl PartialEq for OwnerOrigin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Claim {
    /// Creates an exclusive claim without metadata.
    pub fn new(key: LockKey, owner: OwnerToken, ttl: Ttl) -> Self {
        Self {
            key,
            owner,
            ttl,
            mode: Mode::Exclusive,
            metadata: Metadata::default(),
            origin: OwnerOrigin::default(),
        }
    }

    /// Creates an exclusive claim with a newly generated owner token.
    ///
    /// This is intended for tests and tools that use a provider without a client.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a bad key or TTL, or
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the operating system's random
    /// number generator fails.
    pub fn mint<K>(key: K, ttl: Duration) -> Result<Self>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        Ok(Self::new(key.try_into()?, OwnerToken::mint()?, Ttl::new(ttl)?))
    }

    /// Sets the metadata, which `inspect` reports.
    #[must_use]
    #[inline]
    pub fn with_metadata(mut self, metadata: Metadata) -> Self {
        self.metadata = metadata;
        self
    }

    /// Sets the mode: exclusive, shared, or one permit of a semaphore.
    #[must_use]
    pub fn with_mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    /// Sets the owner to a token that the client has just generated.
    pub(crate) fn with_new_owner(mut self, owner: OwnerToken) -> Self {
        self.owner = owner;
        self.origin.is_client = true;
        self
    }

    /// Whether the client generated the owner token for this acquisition, so that no earlier one
    /// can hold the key under it.
    ///
    /// Quorums, including Redlock, need this to know that there is no earlier fencing token to
    /// preserve. The stores built on `lock-register` need it to skip the release of an owner whose
    /// attempts wrote nothing, since that write would compete with the holder's renewals. This is
    /// not public API.
    #[doc(hidden)]
    pub fn has_new_owner(&self) -> bool {
        self.origin.is_client
    }

    /// Replaces the TTL, for example to renew with a different one in a [batch](super::RenewBatch).
    #[must_use]
    pub fn with_ttl(mut self, ttl: Ttl) -> Self {
        self.ttl = ttl;
        self
    }

    /// Replaces the key, for decorators that map keys, for example into a namespace.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::LockKey;
    /// use lock_core::backend::Claim;
    /// use std::time::Duration;
    ///
    /// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
    /// let inner = LockKey::new(format!("billing/{}", claim.key()))?;
    /// let same_owner = claim.clone().with_key(inner);
    /// assert_eq!(same_owner.owner_token(), claim.owner_token());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    #[must_use]
    pub fn with_key(mut self, key: LockKey) -> Self {
        self.key = key;
        self
    }

    /// Returns the key.
    pub fn key(&self) -> &LockKey {
        &self.key
    }

    /// Returns the token that identifies this acquisition. Treat it as a secret: anyone who has it
    /// can act as the holder.
    pub fn owner_token(&self) -> &OwnerToken {
        &self.owner
    }

    /// Returns how long a grant lasts unless it is renewed.
    pub fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns the mode, which determines what other grants of the key may coexist with this one.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}
