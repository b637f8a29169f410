//! Renews and inspects locks whose cluster slot is being migrated.
//!
//! During a migration, Redis rejects a script with `TRYAGAIN` unless all of its keys exist on one
//! node. A lock's keys move one at a time, and some of them usually do not exist, so this can last
//! as long as the migration does. A script with a single key always runs, wherever that key is.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use lock_core::backend::{Renewal, Ttl};
use lock_core::{Error, FencingToken, LockKey, Occupancy, OwnerToken, Result};
use redis::{ErrorKind, FromRedisValue, RedisError, ServerErrorKind, ToRedisArgs, Value};

use super::bound_claim::BoundClaim;
use super::reply::{fencing, grant, unexpected};
use super::store::Store;
use crate::keys::Keys;
use crate::net::call::Call;
use crate::net::links::Purpose;
use crate::wait::waiters::letter;

/// How long a slot counts as migrating after a `TRYAGAIN`. It is remembered because the driver
/// retries for a few hundred milliseconds before it reports one.
const REMEMBERED: Duration = Duration::from_secs(5);

/// When each slot last reported a migration.
#[derive(Default)]
pub(crate) struct Migrations(Mutex<HashMap<u16, Instant>>);

impl Store {
    /// Runs a multi-key script on a lock, or returns `None` if its slot is being migrated.
    pub(super) async fn unless_migrating<T>(
        &self,
        key: &LockKey,
        script: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        if !self.links.is_cluster() {
            return Some(script.await);
        }

        let is_migrating = {
            let mut slots = locked(&self.migrations.0);
            slots.retain(|_, seen| seen.elapsed() < REMEMBERED);
            !slots.is_empty() && slots.contains_key(&self.prefix.slot(key))
        };
        if is_migrating {
            return None;
        }

        let result = script.await;
        if result.as_ref().is_err_and(reveals_migration) {
            locked(&self.migrations.0).insert(self.prefix.slot(key), Instant::now());
            return None;
        }
        Some(result)
    }

    /// Runs one step of `piece.lua`.
    async fn step<T: FromRedisValue>(
        &self,
        purpose: Purpose,
        name: &str,
        key: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T> {
        let mut call = Call::new(&self.scripts.piece, [key]);
        call.arg(name).arg(arguments).follow_migration();
        let reply = self.links.invoke(purpose, &mut call).await?;
        T::from_redis_value_ref(&reply).map_err(|_| unexpected(&reply))
    }

    /// Assembles the reply of `inspect.lua` key by key. Returns `None` if the lock changed hands
    /// meanwhile, in which case the parts may not belong together.
    pub(super) async fn inspect_split(&self, keys: &Keys) -> Result<Option<Value>> {
        const NONE: &[&str] = &[];
        let read = |key| self.step::<(Value, i64)>(Purpose::Acquire, "read", key, NONE);
        let text = |text: &[u8]| Value::BulkString(text.to_vec());

        let (value, left) = read(keys.lock()).await?;
        let waiting: Value = self.step(Purpose::Acquire, "count", keys.queue(), NONE).await?;

        let reply = match &value {
            Value::BulkString(value) => match value.as_slice() {
                [0x1f, mode @ (b's' | b'p')] => match self.list_holders(keys).await? {
                    Some(listed) => {
                        [vec![text(b"joint"), text(&[*mode]), waiting], listed].concat()
                    }
                    None => vec![text(b"free"), waiting],
                },
                // The queue has just granted the key, and the holder has no record yet.
                [0x1f, mode @ (b's' | b'p'), rest @ ..] => {
                    let (owner, limit) = rest.split_at(rest.len().min(OwnerToken::LEN));
                    let token =
                        fencing(&read(keys.fence()).await?.0).map_or(0, FencingToken::as_u64);
                    let limit = if limit.is_empty() { b"-" } else { limit };
                    let record = text(&[format!("{token} - ").as_bytes(), limit, b"\x1f"].concat());
                    let mode = text(&[*mode]);
                    let live = Value::Int(1);
                    vec![text(b"joint"), mode, waiting, live, text(owner), record, Value::Int(left)]
                }
                _ => {
                    let (token, _) = read(keys.fence()).await?;
                    vec![text(b"held"), text(value), Value::Int(left), token, waiting]
                }
            },
            // `PTTL` returns -2 for a missing key, and -1 for one that never expires.
            _ if left == -2 => vec![text(b"free"), waiting],
            _ if left < 0 => vec![text(b"foreign")],
            _ => vec![text(b"other"), Value::Int(left), waiting],
        };

        let (latest, _) = read(keys.lock()).await?;
        Ok((latest == value).then_some(Value::Array(reply)))
    }

    /// Returns the number of readers or permits, followed by the owner, record and remaining time
    /// of each listed one. Returns `None` if there are none.
    async fn list_holders(&self, keys: &Keys) -> Result<Option<Vec<Value>>> {
        let [ends, records] = &keys.for_holders();
        let (live, owners, left): (Value, Vec<String>, Vec<i64>) =
            self.step(Purpose::Acquire, "leases", ends, Occupancy::MOST_LISTED).await?;
        if owners.is_empty() {
            return Ok(None);
        }

        let records: Vec<Value> = self.step(Purpose::Acquire, "records", records, &owners).await?;
        let mut listed = vec![live];
        for ((owner, record), left) in owners.into_iter().zip(records).zip(left) {
            // A holder without a record has released since its lease was read.
            if record != Value::Nil {
                listed.extend([Value::BulkString(owner.into_bytes()), record, Value::Int(left)]);
            }
        }
        Ok((listed.len() > 1).then_some(listed))
    }
}

impl BoundClaim {
    /// Renews a lease key by key. `token` is the fencing token of an exclusive grant, if known.
    ///
    /// A reader or permit extends its lease first, so that a script that runs between the steps
    /// keeps the lock key for long enough. It checks its record last, because that is deleted if
    /// the key changes hands at any point before.
    pub(super) async fn renew_split(
        &self,
        ttl: Ttl,
        token: Option<FencingToken>,
    ) -> Result<Renewal> {
        let keys = self.keys();
        let store = &self.store;
        let hold = Purpose::Hold;
        let arguments = (self.owner(), ttl.as_millis());

        if !self.is_joint() {
            if !store.step(hold, "renew", keys.lock(), arguments).await? {
                return Ok(Renewal::Lost);
            }
            let fence = store.step(hold, "keep_fence", keys.fence(), arguments).await?;
            let token = token.map_or_else(|| fencing(&fence), Ok)?;
            return Ok(Renewal::renewed(Some(token)));
        }

        let [ends, records] = &keys.for_holders();
        let mode = (letter(self.claim.mode()), ttl.as_millis());
        if !store.step(hold, "renew_lease", ends, arguments).await?
            || !store.step(hold, "keep_lock", keys.lock(), mode).await?
        {
            return Ok(Renewal::Lost);
        }

        let record: Vec<Value> = store.step(hold, "keep_record", records, arguments).await?;
        let [token, seat] = record.as_slice() else { return Ok(Renewal::Lost) };
        store.step::<Value>(hold, "keep_fence", keys.fence(), arguments).await?;
        Ok(Renewal::Renewed(grant(token, seat)?))
    }
}

/// A redirect reaches us only if the driver has given up on being sent back and forth.
fn reveals_migration(error: &Error) -> bool {
    use ServerErrorKind::{Ask, Moved, TryAgain};
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    matches!(source.map(RedisError::kind), Some(ErrorKind::Server(TryAgain | Ask | Moved)))
}
