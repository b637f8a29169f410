//! The lock operations, each of which calls one database function.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{
    Attempt, Claim, FencingFloor, Grant, HandOver, Hints, Limit, Mode, Queue, Release, Renewal,
    Subscription, Transfer, Ttl, check_raise,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, Result};
use tokio_postgres::types::Type;

use crate::driver::{Redacted, Row, column};
use crate::ops::store::{Store, micros};

/// What an attempt does if the key is held.
#[derive(Clone, Copy)]
enum IfBusy {
    Return,
    /// Listens for the next release.
    Listen,
    /// Joins the queue.
    Enqueue,
}

/// The lock for one claim.
pub(crate) struct PostgresLock {
    store: Arc<Store>,
    claim: Claim,
}

impl PostgresLock {
    pub(crate) fn new(store: Arc<Store>, claim: Claim) -> Self {
        Self { store, claim }
    }

    /// Returns this claim's id in notifications. It includes the key, because an owner may wait for
    /// several keys.
    fn id(&self) -> i64 {
        let mut key = DefaultHasher::new();
        self.claim.key().as_str().hash(&mut key);
        (self.claim.owner_token().fingerprint().as_u64() ^ key.finish()).cast_signed()
    }

    /// Tries to acquire the key.
    async fn attempt(&self, if_busy: IfBusy, floor: Option<i64>) -> Result<Attempt> {
        let Parts { key, owner, mode, ttl, note } = Parts::new(&self.claim);
        let id = self.id();

        // Without a subscription, the claim cannot wait in the database.
        let listener = self.store.listener.as_ref().and_then(|listener| listener.number(id));
        let queue = match if_busy {
            IfBusy::Listen if listener.is_some() => Some(false),
            IfBusy::Enqueue if listener.is_some() => Some(true),
            _ => None,
        };

        let arguments = [
            (&key as _, Type::TEXT),
            (&owner as _, Type::TEXT),
            (&mode as _, Type::INT4),
            (&ttl as _, Type::INT8),
            (&note as _, Type::BYTEA),
            (&floor as _, Type::INT8),
            (&queue as _, Type::BOOL),
            (&listener as _, Type::INT8),
            (&id as _, Type::INT8),
        ];
        let row = self.store.call("acquire", Some(key), &arguments).await?;

        match column(&row, "answer")? {
            "granted" => Ok(Attempt::Granted(grant(&row)?)),
            "undone" => Ok(Attempt::Undone),
            _ => Ok(Attempt::held(column::<Option<i64>>(&row, "remaining")?.map(duration))),
        }
    }

    /// Renews the lease, or raises its token. Returns a grant without a token if the key is not
    /// held.
    async fn change(&self, ttl: Option<i64>, floor: Option<i64>) -> Result<Grant> {
        let Parts { key, owner, mode, .. } = Parts::new(&self.claim);
        let arguments = [
            (&key as _, Type::TEXT),
            (&owner as _, Type::TEXT),
            (&mode as _, Type::INT4),
            (&ttl as _, Type::INT8),
            (&floor as _, Type::INT8),
        ];
        grant(&self.store.call("renew", Some(key), &arguments).await?)
    }
}

#[async_trait]
impl Lock for PostgresLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Return, None).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let grant = self.change(Some(micros(ttl.as_duration())), None).await?;
        Ok(if grant.fencing.is_some() { Renewal::Renewed(grant) } else { Renewal::Lost })
    }

    async fn release(&self) -> Result<Release> {
        let Parts { key, owner, mode, .. } = Parts::new(&self.claim);
        let arguments =
            [(&key as _, Type::TEXT), (&owner as _, Type::TEXT), (&mode as _, Type::INT4)];
        let row = self.store.call("release", Some(key), &arguments).await?;
        if let Some(listener) = &self.store.listener {
            listener.end(self.id());
        }
        self.store.sweep_if_due();
        Ok(if column(&row, "held")? { Release::Released } else { Release::NotHeld })
    }

    fn as_hints(&self) -> Option<&dyn Hints> {
        self.store.listener.is_some().then_some(self)
    }

    fn as_queue(&self) -> Option<&dyn Queue> {
        self.store.listener.is_some().then_some(self)
    }

    fn as_hand_over(&self) -> Option<&dyn HandOver> {
        Some(self)
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl Hints for PostgresLock {
    async fn subscribe(&self) -> Result<Subscription> {
        match &self.store.listener {
            Some(listener) => listener.subscribe(self.id()).await,
            None => Err(Error::new(
                ErrorKind::Unsupported,
                "notifications need a direct connection to the server; set `listen`",
            )),
        }
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Listen, None).await
    }
}

#[async_trait]
impl Queue for PostgresLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.attempt(IfBusy::Enqueue, None).await
    }
}

#[async_trait]
impl HandOver for PostgresLock {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.claim.mode().require_hand_over_to(next.mode())?;

        let Parts { key, owner, mode, .. } = Parts::new(&self.claim);
        let next = Parts::new(next);
        let arguments = [
            (&key as _, Type::TEXT),
            (&owner as _, Type::TEXT),
            (&mode as _, Type::INT4),
            (&next.owner as _, Type::TEXT),
            (&next.mode as _, Type::INT4),
            (&next.ttl as _, Type::INT8),
            (&next.note as _, Type::BYTEA),
        ];
        let row = self.store.call("hand_over", Some(key), &arguments).await?;

        let was_held: bool = column(&row, "was_held")?;
        let grant = grant(&row)?.with_repeated(!was_held);
        Ok(match column(&row, "held")? {
            false => Transfer::NotHeld,
            true if grant.fencing.is_none() => Transfer::Refused,
            true => Transfer::Granted { grant, others: column(&row, "others")? },
        })
    }
}

#[async_trait]
impl FencingFloor for PostgresLock {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.attempt(IfBusy::Return, Some(floor.into())).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        check_raise(to)?;
        Ok(self.change(None, Some(to.into())).await?.fencing)
    }
}

/// A claim, converted to arguments for the database functions.
pub(crate) struct Parts<'a> {
    pub(crate) key: &'a str,
    pub(crate) owner: Redacted<&'a str>,
    pub(crate) mode: i32,
    pub(crate) ttl: i64,
    pub(crate) note: &'a [u8],
}

impl<'a> Parts<'a> {
    pub(crate) fn new(claim: &'a Claim) -> Self {
        Self {
            key: claim.key().as_str(),
            owner: Redacted(claim.owner_token().expose()),
            mode: match claim.mode() {
                Mode::Shared => -1,
                // A limit is at most 1,024.
                mode => mode.limit().map_or(0, |limit| limit.get().cast_signed()),
            },
            ttl: micros(claim.ttl().as_duration()),
            note: claim.metadata().as_bytes(),
        }
    }
}

/// Decodes a holder's stored mode.
pub(crate) fn mode(number: i32) -> Result<Mode> {
    Ok(match number {
        -1 => Mode::Shared,
        0 => Mode::Exclusive,
        limit => Mode::Permit { of: Limit::new(limit.cast_unsigned())? },
    })
}

fn grant(row: &Row) -> Result<Grant> {
    let seat = column::<Option<i32>>(row, "seat")?.map(i32::cast_unsigned);
    Ok(Grant::new(fencing(row)?).with_seat(seat))
}

pub(crate) fn fencing(row: &Row) -> Result<Option<FencingToken>> {
    column::<Option<i64>>(row, "fencing")?.map(FencingToken::try_from).transpose()
}

/// Converts from microseconds. A lease that has just expired has a negative time left, which
/// becomes zero.
pub(crate) fn duration(micros: i64) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or_default())
}

impl fmt::Debug for PostgresLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PostgresLock").field(&self.claim).finish()
    }
}
