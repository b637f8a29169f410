//! The claim of an acquisition: key, owner, ttl, mode and metadata.

use std::time::Duration;

use super::Mode;
use crate::error::{Error, Result};
use crate::value::{LockKey, Metadata, OwnerToken, Ttl};

/// Describes one acquisition of one key.
///
/// Core mints it *before* the first request. So an acquisition whose answer was lost can be
/// repeated (law E2) or undone (law U1) under the same [`OwnerToken`].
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
/// assert_eq!((claim.key().as_str(), claim.ttl().as_millis()), ("invoice/42", 30_000));
/// assert_eq!(claim.metadata().as_bytes(), b"worker-7");
/// println!("owner {}", claim.owner_token().fingerprint());
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    key: LockKey,
    owner: OwnerToken,
    ttl: Ttl,
    mode: Mode,
    metadata: Metadata,
}

impl Claim {
    /// Makes an exclusive claim without metadata.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Claim, Mode, Ttl};
    /// use lock_core::{LockKey, OwnerToken};
    /// use std::time::Duration;
    ///
    /// let ttl = Ttl::new(Duration::from_secs(30))?;
    /// let claim = Claim::new(LockKey::new("invoice/42")?, OwnerToken::mint()?, ttl);
    /// assert!(claim.mode() == Mode::Exclusive && claim.metadata().is_empty());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn new(key: LockKey, owner: OwnerToken, ttl: Ttl) -> Self {
        Self { key, owner, ttl, mode: Mode::Exclusive, metadata: Metadata::default() }
    }

    /// Makes an exclusive claim of a fresh owner.
    ///
    /// For tests and tools that use a provider without a client.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a bad key or ttl,
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the operating system has no
    /// random bits.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::Claim;
    /// use std::time::Duration;
    ///
    /// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
    /// assert_eq!(claim.ttl().as_millis(), 30_000);
    /// assert!(Claim::mint("", Duration::from_secs(30)).unwrap_err().is_invalid());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn mint<K>(key: K, ttl: Duration) -> Result<Self>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        Ok(Self::new(key.try_into()?, OwnerToken::mint()?, Ttl::new(ttl)?))
    }

    /// Adds a note, which `inspect` reports.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::Metadata;
    /// use lock_core::backend::Claim;
    /// use std::time::Duration;
    ///
    /// let claim = Claim::mint("invoice/42", Duration::from_secs(30))?;
    /// let claim = claim.with_metadata(Metadata::new("billing@host-3")?);
    /// assert_eq!(claim.metadata().as_bytes(), b"billing@host-3");
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    #[must_use]
    pub fn with_metadata(mut self, metadata: Metadata) -> Self {
        self.metadata = metadata;
        self
    }

    /// Sets the mode: exclusive, shared, or one permit of a semaphore.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Claim, Mode};
    /// use std::time::Duration;
    ///
    /// let reader = Claim::mint("report", Duration::from_secs(30))?.with_mode(Mode::Shared);
    /// assert_eq!(reader.mode(), Mode::Shared);
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    #[must_use]
    pub fn with_mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    /// Replaces the owner, so that the same acquisition continues under a new owner token.
    pub(crate) fn with_owner(mut self, owner: OwnerToken) -> Self {
        self.owner = owner;
        self
    }

    /// Replaces the ttl, as for a [batch](super::RenewBatch) that renews the lease to another one.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Ttl) -> Self {
        self.ttl = ttl;
        self
    }

    /// Replaces the key, for decorators that map keys, such as a namespace.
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

    /// Returns the identity of this acquisition, which is a bearer secret.
    pub fn owner_token(&self) -> &OwnerToken {
        &self.owner
    }

    /// Returns how long a grant lasts unless it is renewed.
    pub fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns which other grants of the key may exist at the same time.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the note.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}
