//! One holder's entry in a key's record.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use lock_core::backend::{Grant, Limit, Mode};
use lock_core::{Error, ErrorKind, FencingToken, Metadata, OwnerFingerprint, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// One holder of a key. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) owner: String,
    mode: Kind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seat: Option<u32>,
    pub(crate) fencing: u64,
    /// The TTL of the last grant or renewal, for restarting the lease in a new era.
    pub(crate) ttl: u64,
    pub(crate) ends: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
    /// The waiter's client, from a grant by the queue until the waiter confirms it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) offered: Option<u32>,
    #[serde(flatten)]
    unknown_fields: Map<String, Value>,
}

/// The stored form of a [`Mode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Exclusive,
    Shared,
    Permit(u32),
}

impl TryFrom<Mode> for Kind {
    type Error = Error;

    fn try_from(mode: Mode) -> Result<Self> {
        match mode {
            Mode::Exclusive => Ok(Self::Exclusive),
            Mode::Shared => Ok(Self::Shared),
            Mode::Permit { of } => Ok(Self::Permit(of.get())),
            other => {
                let message = format!("this store does not support the lock mode `{other}`");
                Err(Error::new(ErrorKind::Unsupported, message))
            }
        }
    }
}

impl From<Kind> for Mode {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Exclusive => Self::Exclusive,
            Kind::Shared => Self::Shared,
            Kind::Permit(limit) => Self::Permit { of: Limit::new(limit).unwrap_or(Limit::MAX) },
        }
    }
}

impl Lease {
    /// Creates a lease that has no fencing token, seat or metadata yet.
    pub(crate) fn new(owner: String, mode: Kind, ttl: u64, ends: u64) -> Self {
        Self {
            owner,
            mode,
            seat: None,
            fencing: 0,
            ttl,
            ends,
            note: String::new(),
            offered: None,
            unknown_fields: Map::new(),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode.into()
    }

    pub(crate) fn fingerprint(&self) -> OwnerFingerprint {
        OwnerFingerprint::from_bytes(self.owner.as_bytes())
    }

    pub(crate) fn metadata(&self) -> Metadata {
        Metadata::from_stored(&STANDARD_NO_PAD.decode(&self.note).unwrap_or_default())
    }

    pub(crate) fn set_metadata(&mut self, metadata: &Metadata) {
        self.note = STANDARD_NO_PAD.encode(metadata.as_bytes());
    }

    pub(crate) fn grant(&self) -> Grant {
        Grant::new(FencingToken::new(self.fencing)).with_seat(self.seat)
    }
}
