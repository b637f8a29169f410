//! Renews, acquires or releases many locks with a single statement and commit.

use async_trait::async_trait;
use lock_core::backend::{
    Batch, BatchOperation, BatchResponse, Busy, Claim, Grant, Mode, RenewBatch,
};
use lock_core::{Error, ErrorKind, FencingToken, Result};
use tokio_postgres::types::Type;

use crate::driver::{Row, column, is_late, is_lock_timeout};
use crate::ops::lock::{Parts, duration};
use crate::provider::PostgresProvider;
use crate::schema::FIRST_WITH_RENEW_UNBLOCKED;

#[async_trait]
impl RenewBatch for PostgresProvider {
    async fn renew_batch(&self, claims: &[Claim]) -> Result<Vec<Option<Grant>>> {
        let parts = claims.iter().map(Parts::new);
        let (keys, owners, modes, ttls): (Vec<_>, Vec<_>, Vec<_>, Vec<_>) =
            parts.map(|claim| (claim.key, claim.owner, claim.mode, claim.ttl)).collect();
        let arguments = [
            (&keys as _, Type::TEXT_ARRAY),
            (&owners as _, Type::TEXT_ARRAY),
            (&modes as _, Type::INT4_ARRAY),
            (&ttls as _, Type::INT8_ARRAY),
        ];

        let skips_rows = self.store.version >= FIRST_WITH_RENEW_UNBLOCKED;
        let function = if skips_rows { "renew_unblocked" } else { "renew_batch" };
        let row = match self.store.call(function, None, &arguments).await {
            Err(error) if is_lock_timeout(&error) => return Ok(vec![None; claims.len()]),
            row => row?,
        };

        let tokens: Vec<Option<i64>> = column(&row, "fencings")?;
        let seats: Vec<Option<i32>> = column(&row, "seats")?;
        let grants = tokens.into_iter().zip(seats).map(|(token, seat)| {
            let token = FencingToken::try_from(token?).ok()?;
            Some(Grant::new(Some(token)).with_seat(seat.map(i32::cast_unsigned)))
        });
        Ok(grants.collect())
    }
}

#[async_trait]
impl Batch for PostgresProvider {
    async fn apply_batch(
        &self,
        operations: &[BatchOperation],
    ) -> Result<Vec<Option<BatchResponse>>> {
        let (keys, owners, ttls, notes): (Vec<_>, Vec<_>, Vec<_>, Vec<_>) = operations
            .iter()
            .map(|operation| {
                let Parts { key, owner, ttl, note, .. } = Parts::new(operation.claim());
                // The function skips a null key, and releases if the TTL is null.
                let key = (operation.claim().mode() == Mode::Exclusive).then_some(key);
                match operation {
                    BatchOperation::Acquire(_) => (key, owner, Some(ttl), Some(note)),
                    BatchOperation::Release(_) => (key, owner, None, None),
                }
            })
            .collect();
        let arguments = [
            (&keys as _, Type::TEXT_ARRAY),
            (&owners as _, Type::TEXT_ARRAY),
            (&ttls as _, Type::INT8_ARRAY),
            (&notes as _, Type::BYTEA_ARRAY),
        ];

        let has_release = ttls.contains(&None);
        let row = match self.store.call_for("apply_batch", None, has_release, &arguments).await {
            Err(error) if is_lock_timeout(&error) || is_late(&error) => {
                return Ok(vec![None; operations.len()]);
            }
            row => row?,
        };

        if has_release {
            self.store.sweep_if_due();
        }
        responses(&row, operations.len())
    }
}

/// Reads the result of `apply_batch`, which lists only the operations that it handled.
fn responses(row: &Row, operations: usize) -> Result<Vec<Option<BatchResponse>>> {
    let places: Vec<i32> = column(row, "places")?;
    let answers: Vec<&str> = column(row, "answers")?;
    let numbers: Vec<i64> = column(row, "numbers")?;
    let unexpected = || Error::new(ErrorKind::Corrupt, "the response does not match the batch");

    let mut responses = vec![None; operations];
    for ((place, answer), number) in places.into_iter().zip(answers).zip(numbers) {
        let response = usize::try_from(place - 1).ok().and_then(|index| responses.get_mut(index));
        *response.ok_or_else(unexpected)? = Some(match answer {
            "granted" => BatchResponse::Granted(Grant::new(Some(number.try_into()?))),
            "held" => BatchResponse::Held(Busy::new(Some(duration(number)))),
            "released" => BatchResponse::Released,
            _ => return Err(unexpected()),
        });
    }
    Ok(responses)
}
