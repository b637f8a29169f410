//! Fenced values. Each is one string next to its lock; `value.lua` describes the format.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use lock_core::backend::{Effect, Ttl, ValueWrite, Values};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, LockKey, Result, ValueSnapshot, ValueVersion,
};
use redis::{FromRedisValue as _, Value};

use super::reply::{bare_tag, split_tag, unexpected};
use super::store::Store;
use crate::net::call::Call;
use crate::net::links::Purpose;

/// Separates the version from the contents.
const SEPARATOR: u8 = 0x1f;

#[async_trait]
impl Values for Store {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let send = |mut call| async move { self.links.invoke(Purpose::Acquire, &mut call).await };
        let reply = self.run_value(key, send).await?;
        let (b"read", [stored, seconds, micros]) = split_tag(&reply)? else {
            return Err(rejection(&reply));
        };
        let value = match stored {
            Value::BulkString(stored) => Some(decode(stored).ok_or_else(damaged)?),
            Value::Nil => None,
            _ => return Err(unexpected(stored)),
        };
        let now = time(seconds, micros).ok_or_else(|| unexpected(&reply))?;
        Ok(ValueSnapshot::new(value, Some(now)))
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let expected = expected.map(text).unwrap_or_default();
        let version = text(new.version);
        let stored = [version.as_bytes(), &[SEPARATOR], &new.bytes].concat();

        let (reply, replicated) = self
            .run_value(key, |mut call| {
                call.arg(&expected).arg(&version).arg(&stored).arg(ttl.as_millis());
                // Values can be large, so they stay off the connection for renewals.
                async move { self.links.write(Purpose::Acquire, &mut call, "value").await }
            })
            .await?;

        match bare_tag(&reply) {
            Some(b"written") => replicated.map(|()| ValueWrite::Written),
            Some(b"conflict") => Ok(ValueWrite::Conflict),
            _ => Err(rejection(&reply)),
        }
    }
}

impl Store {
    /// Runs `value.lua` through `send`, following the value if its slot is being migrated.
    ///
    /// `ASKING` is not sent from the start, because a node that is importing the slot would then
    /// serve a misrouted request, and report a value that it has not received yet as absent.
    async fn run_value<'a, T, F: Future<Output = Result<T>>>(
        &'a self,
        key: &LockKey,
        send: impl Fn(Call<'a>) -> F,
    ) -> Result<T> {
        let name = self.prefix.value(key);
        let call = || Call::new(&self.scripts.value, [&name]);
        if let Some(reply) = self.unless_migrating(key, send(call())).await {
            return reply;
        }
        let mut call = call();
        call.follow_migration();
        send(call).await
    }
}

fn text(version: ValueVersion) -> String {
    format!("{} {}", version.token.as_u64(), version.nonce)
}

fn decode(stored: &[u8]) -> Option<FencedValue> {
    let end = stored.iter().position(|byte| *byte == SEPARATOR)?;
    let header = std::str::from_utf8(&stored[..end]).ok()?;
    let (token, nonce) = header.split_once(' ')?;
    let version = ValueVersion::new(FencingToken::new(token.parse().ok()?)?, nonce.parse().ok()?);
    // The script compares text, so no write could ever replace a version with leading zeros.
    (text(version) == header).then(|| FencedValue::new(version, &stored[end + 1..]))
}

/// Decodes the reply to `TIME`.
fn time(seconds: &Value, micros: &Value) -> Option<SystemTime> {
    let number = |value| u64::from_redis_value_ref(value).ok();
    let micros = number(seconds)?.checked_mul(1_000_000)?.checked_add(number(micros)?)?;
    UNIX_EPOCH.checked_add(Duration::from_micros(micros))
}

fn rejection(reply: &Value) -> Error {
    match bare_tag(reply) {
        Some(b"foreign") => unusable(ErrorKind::Foreign, "holds data of another type"),
        Some(b"damaged") => damaged(),
        _ => unexpected(reply),
    }
}

fn damaged() -> Error {
    unusable(ErrorKind::Corrupt, "does not start with a valid version")
}

fn unusable(kind: ErrorKind, problem: &str) -> Error {
    let message = format!(
        "the Redis key for the fenced value {problem}; its name starts with the lock's key and \
         `\\x1fvalue`; remove it if it is not needed, or choose another key or prefix"
    );
    Error::new(kind, message).with_effect(Effect::NotApplied)
}
