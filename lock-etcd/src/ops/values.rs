//! Fenced values, stored as `leasehold/1 <token> <nonce>`, a line break and the contents.
//!
//! Each write has a lease of its own, which is never kept alive.

use lock_core::backend::{Ttl, ValueWrite, Values, async_trait};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, LockKey, Result, ValueSnapshot, ValueVersion,
};

use super::store::{Store, seconds};
use crate::net::proto::{KeyValue, Txn};
use crate::record::{FORMAT, split};

#[async_trait]
impl Values for Store {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let stored = self.client.read(self.keys.value(key).range()).await?.kvs;
        // etcd does not reveal its time.
        Ok(ValueSnapshot::new(stored.first().map(decode).transpose()?, None))
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let key = self.keys.value(key);
        let conditions = match expected {
            Some(version) => key.starts_with(&header(version)).into(),
            None => vec![key.is_absent()],
        };

        let lease = self.client.grant(seconds(ttl)).await?.id;
        let value = [header(new.version).as_bytes(), b"\n", &new.bytes].concat();
        let txn = Txn::when(conditions, [key.get(), key.put(value, lease)], [key.get()]);
        let response = self.client.txn(txn).await?;
        let is_written = response.succeeded;
        let previous = response.read().pop();

        if is_written {
            // The previous TTL is not stored, but is usually the same.
            if let Some(previous) = previous {
                self.client.dispose_of(previous.lease, seconds(ttl)).await;
            }
            return Ok(ValueWrite::Written);
        }

        self.client.dispose_of(lease, seconds(ttl)).await;
        // The comparison also fails if an earlier attempt at this write has succeeded.
        let stored = previous.as_ref().map(decode).transpose()?;
        let is_repeat = stored.is_some_and(|stored| stored.version == new.version);
        Ok(if is_repeat { ValueWrite::Written } else { ValueWrite::Conflict })
    }
}

fn header(version: ValueVersion) -> String {
    format!("{FORMAT} {} {}", version.token, version.nonce)
}

fn decode(stored: &KeyValue) -> Result<FencedValue> {
    let parse = || {
        let (line, contents) = split(&stored.value)?;
        let mut words = line.strip_prefix(FORMAT)?.strip_prefix(' ')?.split(' ');
        let token = FencingToken::new(words.next()?.parse().ok()?)?;
        Some(FencedValue::new(ValueVersion::new(token, words.next()?.parse().ok()?), contents))
    };
    parse().ok_or_else(|| {
        let key = stored.key.escape_ascii();
        let message = format!("the etcd key `{key}` is not a fenced value that this version knows");
        Error::new(ErrorKind::Corrupt, message)
    })
}
