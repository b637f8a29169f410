//! Fenced values, which have their own table from schema version 6 on.

use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use lock_core::__private::Topic;
use lock_core::backend::{Effect, Ttl, ValueWrite, Values};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, LockKey, Result, ValueSnapshot, ValueVersion,
};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use crate::driver::{Redacted, column, only_row, report};
use crate::ops::lock::duration;
use crate::ops::store::{Store, micros};
use crate::schema::HOW_TO_UPGRADE;

#[async_trait]
impl Values for Store {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let row = match self.read("read_value", &[(&key.as_str(), Type::TEXT)]).await {
            Ok(rows) => only_row(rows)?,
            Err(error) => return Err(self.explain(error).await),
        };
        let value = match column::<Option<i64>>(&row, "fencing")? {
            Some(token) => {
                let token = FencingToken::try_from(token).map_err(|_| damaged())?;
                let nonce = column::<i64>(&row, "nonce")?.cast_unsigned();
                let bytes: &[u8] = column(&row, "bytes")?;
                Some(FencedValue::new(ValueVersion::new(token, nonce), bytes))
            }
            None => None,
        };
        Ok(ValueSnapshot::new(value, UNIX_EPOCH.checked_add(duration(column(&row, "present")?))))
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        let signed = |it: ValueVersion| (i64::from(it.token), it.nonce.cast_signed());
        let (old_token, old_nonce) = expected.map(signed).unzip();
        let (token, nonce) = signed(new.version);
        let key = key.as_str();
        let bytes = Redacted(&new.bytes);
        let ttl = micros(ttl.as_duration());

        let arguments = [
            (&key as _, Type::TEXT),
            (&old_token as _, Type::INT8),
            (&old_nonce as _, Type::INT8),
            (&token as _, Type::INT8),
            (&nonce as _, Type::INT8),
            (&bytes as _, Type::BYTEA),
            (&ttl as _, Type::INT8),
        ];

        match self.call("swap_value", Some(key), &arguments).await {
            Ok(row) if column(&row, "written")? => Ok(ValueWrite::Written),
            Ok(_) => Ok(ValueWrite::Conflict),
            Err(error) => Err(self.explain(error).await),
        }
    }
}

impl Store {
    /// Recognizes a schema without values, and keeps the contents of a value out of an error.
    ///
    /// The server is asked every time, so that an upgrade takes effect without a restart.
    async fn explain(&self, error: Error) -> Error {
        let Some((code, message)) = report(&error) else { return error };
        if code != SqlState::UNDEFINED_FUNCTION.code() {
            // The detail and the context of a server error can quote a row or the arguments.
            let source = format!("{message} (SQLSTATE {code})");
            return error.with_source(source);
        }

        // The function is also missing on a lagging standby, and in an empty schema.
        if let Err(error) = self.set_clock().await {
            return error.with_effect(Effect::NotApplied);
        }

        let message = format!(
            "the schema `{}` is too old for fenced values, which need version 6; to upgrade it, \
             {HOW_TO_UPGRADE}",
            self.schema
        );
        Error::new(ErrorKind::Unsupported, message).with_topic(Topic::NeedsMigration)
    }
}

fn damaged() -> Error {
    let message = "the key's row in the table `fenced_values` has an invalid fencing token; \
                   delete the row if it is not needed";
    Error::new(ErrorKind::Corrupt, message)
}
