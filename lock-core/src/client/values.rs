//! Reading and writing fenced values.

use std::time::Duration;

use super::lease::Lease;
use super::lock_client::LockClient;
use crate::backend::Mode;
use crate::error::{Effect, Error, ErrorKind, Operation, Result};
use crate::value::{FencedValue, FencingToken, LockKey, Ttl, ValueSnapshot, ValueVersion};

impl LockClient {
    /// Reads the [fenced value](Lease::set_value) of a key, without taking its lock.
    ///
    /// The lock's holder may change the value at any moment after this.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`] if the provider lacks
    /// [`Capability::Values`](crate::Capability::Values), or any error from the store.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, since it only reads.
    pub async fn value<K>(&self, key: K) -> Result<ValueSnapshot>
    where
        K: TryInto<LockKey>,
        Error: From<K::Error>,
    {
        let name = self.info().name_arc();
        let unkeyed = |error: Error| error.in_operation(Operation::ReadValue, None, name);
        let key = key.try_into().map_err(|error| unkeyed(Error::from(error)))?;
        self.engine.read_value(&key).await
    }
}

impl Lease {
    /// Reads the fenced value of this lock's key. See [`LockClient::value`].
    ///
    /// # Errors
    ///
    /// As for [`LockClient::value`].
    pub async fn value(&self) -> Result<ValueSnapshot> {
        self.hold.bound.engine.read_value(self.key()).await
    }

    /// Replaces the *fenced value* of this lock's key, if it has not changed since `seen` was read.
    /// Returns the snapshot to pass to the next call.
    ///
    /// A fenced value is up to 64 KiB of state, such as a checkpoint, that outlives the lock and
    /// expires `ttl` after its last write. It is as durable as the store's locks. It is not
    /// encrypted, so anyone who can read the store can read it.
    ///
    /// **A write still succeeds after the lease was lost, until a later holder has written.** That
    /// lets a holder record work that it has finished. From the later holder's first write on,
    /// every write under an earlier lease fails, until the value expires (guarantee V2). To shut
    /// out its predecessors, a new holder should therefore write before it acts on what it has
    /// read, even if only to store the same bytes again.
    ///
    /// # Errors
    ///
    /// | kind | when |
    /// |---|---|
    /// | [`Conflict`](ErrorKind::Conflict) | the value has changed or expired since `seen`; read it again |
    /// | [`Lost`](ErrorKind::Lost) | `seen` was written by a later holder |
    /// | [`Invalid`](ErrorKind::Invalid) | the value is too large, the TTL is out of range, or the lock is not exclusive |
    /// | [`Unsupported`](ErrorKind::Unsupported) | the provider lacks fencing or [`Capability::Values`](crate::Capability::Values) |
    /// | any error from the store | the value may or may not have been written; read it again |
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the value may or may not have been written.
    ///
    /// # Examples
    ///
    /// A new holder resumes from its predecessor's checkpoint:
    ///
    /// ```
    /// # use lock_core::LockClient;
    /// # use lock_memory::MemoryProvider;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    /// # let locks = LockClient::new(MemoryProvider::new());
    /// const WEEK: Duration = Duration::from_hours(7 * 24);
    ///
    /// let first = locks.lock("importer").acquire().await?;
    /// let seen = first.set_value(&first.value().await?, "page 12", WEEK).await?;
    /// let stale = first.lease();
    /// first.release().await?;
    ///
    /// let second = locks.lock("importer").acquire().await?;
    /// let checkpoint = second.value().await?;
    /// assert_eq!(checkpoint.bytes(), Some(&b"page 12"[..]));
    /// second.set_value(&checkpoint, "page 13", WEEK).await?;
    ///
    /// assert!(stale.set_value(&seen, "page 1", WEEK).await.is_err());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_value(
        &self,
        seen: &ValueSnapshot,
        bytes: impl Into<Vec<u8>>,
        ttl: Duration,
    ) -> Result<ValueSnapshot> {
        let bytes = bytes.into();
        let write = async {
            let token = self.writing_token()?;
            if let Some(later) = seen.version().filter(|version| version.token > token) {
                let message = format!(
                    "the value was written under the fencing token {}, and this lease has {token}",
                    later.token
                );
                return Err(rejected(ErrorKind::Lost, message));
            }
            self.swap(seen, token, bytes, Ttl::new(ttl)?).await
        };
        write.await.map_err(|error| self.hold.bound.explain(error, Operation::WriteValue))
    }

    /// Deletes the fenced value of this lock's key, if it has not changed since `seen` was read.
    ///
    /// Unlike [`set_value`](Self::set_value), this requires the lock to be held, and accepts a
    /// value with any fencing token. It can therefore remove a value that was written while the
    /// store's clock, from which tokens are derived, was far ahead.
    ///
    /// **This is not fenced.** A holder that was revoked but has not noticed yet can delete its
    /// successor's value, and with it the token that shuts out earlier holders.
    ///
    /// # Errors
    ///
    /// As for [`set_value`](Self::set_value), except that [`ErrorKind::Lost`] means that the lock
    /// is no longer held.
    pub async fn delete_value(&self, seen: &ValueSnapshot) -> Result<()> {
        self.check(Duration::ZERO)?;
        // Backends have no delete operation, so let an empty value expire.
        let write = async { self.swap(seen, self.writing_token()?, Vec::new(), Ttl::MIN).await };
        write.await.map_err(|error| self.hold.bound.explain(error, Operation::WriteValue))?;
        self.hold.bound.engine.clock.sleep(2 * Ttl::MIN.as_duration()).await;
        Ok(())
    }

    fn writing_token(&self) -> Result<FencingToken> {
        if self.hold.bound.claim.mode() != Mode::Exclusive {
            let message = "only an exclusive lock can write a value, and this one has co-holders";
            return Err(rejected(ErrorKind::Invalid, message.into()));
        }
        let message = "writing a value needs a fencing token, and this provider issues none";
        self.fencing_token().ok_or_else(|| rejected(ErrorKind::Unsupported, message.into()))
    }

    async fn swap(
        &self,
        seen: &ValueSnapshot,
        token: FencingToken,
        bytes: Vec<u8>,
        ttl: Ttl,
    ) -> Result<ValueSnapshot> {
        let len = bytes.len();
        let max = FencedValue::MAX_LEN;
        if len > max {
            let message = format!(
                "the value has {len} bytes; the limit is {max}, so store a reference to the data"
            );
            return Err(rejected(ErrorKind::Invalid, message));
        }
        // Not from a generator in this process, which a clone of its virtual machine would repeat.
        let nonce = getrandom::u64().map_err(|source| {
            let message = "failed to get random bytes from the operating system";
            rejected(ErrorKind::Unavailable, message.into()).with_source(source)
        })?;
        let new = FencedValue::new(ValueVersion::new(token, nonce), bytes);
        self.hold.bound.engine.swap_value(self.key(), seen.version(), &new, ttl).await?;
        Ok(ValueSnapshot::new(Some(new), None))
    }
}

fn rejected(kind: ErrorKind, message: String) -> Error {
    Error::new(kind, message).with_effect(Effect::NotApplied)
}
