//! Provider capabilities beyond the three basic operations.

use std::fmt;

use crate::error::{Error, ErrorKind, Result};

/// An optional feature that a provider may support.
///
/// Six capabilities are declared in [`ProviderInfo`](super::ProviderInfo). The others correspond to
/// the optional traits of the [backend contract](crate::backend).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_memory as memory; }
/// use leasehold::{Capability, LockClient};
///
/// let locks = LockClient::new(leasehold::memory::MemoryProvider::new());
/// locks.require([Capability::Fencing, Capability::Queue])?; // check once, at startup
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Capability {
    /// Grants carry a [`FencingToken`](crate::FencingToken) (guarantee F1).
    Fencing,
    /// Fencing tokens can be raised ([`FencingFloor`](super::FencingFloor)), as quorums require.
    FencingFloor,
    /// A release can grant the key to another claim in one step ([`HandOver`](super::HandOver)).
    HandOver,
    /// Waiters are notified of releases (guarantee N1, [`Hints`](super::Hints)).
    Hints,
    /// `inspect` reports who holds a key (guarantee I1, [`Inspect`](super::Inspect)).
    Inspect,
    /// The owner's [`Metadata`](crate::Metadata) is stored with the lock.
    Metadata,
    /// The store queues waiters and grants the key in arrival order ([`Queue`](super::Queue)).
    Queue,
    /// A key can have several holders, up to a limit ([`Mode::Permit`](super::Mode::Permit)).
    Semaphores,
    /// Leases expire according to a single clock in the store, not the clients' clocks.
    ServerClock,
    /// A key can have several readers ([`Mode::Shared`](super::Mode::Shared)).
    SharedLocks,
    /// Locks exclude other processes that use the same store.
    ///
    /// **Require this in any service that runs more than one replica.** An in-memory store lacks
    /// it, so each process would be granted the same lock.
    CrossProcess,
    /// Held keys can be listed (guarantee I2, [`List`](super::List)).
    List,
    /// A grant can be forcibly released (guarantee A1, [`Revoke`](super::Revoke)).
    Revoke,
    /// Each key can have a [fenced value](crate::Lease::set_value) ([`Values`](super::Values)).
    Values,
}

impl Capability {
    /// Every capability, for the test kit. This is not public API.
    #[doc(hidden)]
    pub const EVERY: &[Self] = &[
        Self::Fencing,
        Self::FencingFloor,
        Self::HandOver,
        Self::Hints,
        Self::Inspect,
        Self::Metadata,
        Self::Queue,
        Self::Semaphores,
        Self::ServerClock,
        Self::SharedLocks,
        Self::CrossProcess,
        Self::List,
        Self::Revoke,
        Self::Values,
    ];

    const fn bit(self) -> u64 {
        1 << self as u64
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CrossProcess => "cross-process",
            Self::Fencing => "fencing",
            Self::FencingFloor => "fencing floor",
            Self::HandOver => "hand-over",
            Self::Hints => "hints",
            Self::Inspect => "inspect",
            Self::List => "list",
            Self::Metadata => "metadata",
            Self::Queue => "queue",
            Self::Revoke => "revoke",
            Self::Semaphores => "semaphores",
            Self::ServerClock => "server clock",
            Self::SharedLocks => "shared locks",
            Self::Values => "values",
        })
    }
}

/// A set of [`Capability`] values.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::{Capabilities, Capability};
///
/// let some = Capabilities::from_iter([Capability::Fencing, Capability::Hints]);
/// assert!(some.has(Capability::Fencing) && !some.has(Capability::Inspect));
/// assert_eq!(some.to_string(), "fencing, hints");
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Capabilities(u64);

impl Capabilities {
    /// Returns `true` if the set contains the capability.
    pub const fn has(self, capability: Capability) -> bool {
        self.0 & capability.bit() != 0
    }

    /// Iterates over the capabilities in the set, in the order in which they are declared.
    pub fn iter(self) -> impl Iterator<Item = Capability> {
        Capability::EVERY.iter().copied().filter(move |one| self.has(*one))
    }

    /// Checks that the set contains every needed capability. `provider` is named in the error.
    pub(crate) fn require(
        self,
        provider: &str,
        needed: impl IntoIterator<Item = Capability>,
    ) -> Result<()> {
        match needed.into_iter().find(|one| !self.has(*one)) {
            None => Ok(()),
            Some(missing) => Err(self.lack(provider, missing)),
        }
    }

    /// Builds the error for a capability that the named provider lacks.
    pub(crate) fn lack(self, provider: &str, missing: Capability) -> Error {
        let advice = match missing {
            Capability::CrossProcess => {
                "; its locks are visible only to this process, so use a store such as Redis or \
                 PostgreSQL"
            }
            Capability::SharedLocks => {
                "; every store of this project and quorums of them support it"
            }
            Capability::Semaphores => {
                "; every store of this project supports it; a quorum does not, \
                 because majority votes cannot enforce a limit"
            }
            Capability::Values => {
                "; every store of this project supports it, but a quorum does not"
            }
            _ => "",
        };

        let message = format!(
            "the provider `{provider}` does not have the capability `{missing}`; it has: \
             {self}{advice}"
        );
        Error::new(ErrorKind::Unsupported, message)
    }
}

impl FromIterator<Capability> for Capabilities {
    fn from_iter<I: IntoIterator<Item = Capability>>(capabilities: I) -> Self {
        Self(capabilities.into_iter().fold(0, |bits, one| bits | one.bit()))
    }
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.iter().map(|one| one.to_string()).collect();
        f.write_str(if names.is_empty() { "none" } else { "" })?;
        f.write_str(&names.join(", "))
    }
}

impl fmt::Debug for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
