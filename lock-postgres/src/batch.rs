//! Renews many leases with a single statement and commit.

use async_trait::async_trait;
use lock_core::backend::{Claim, Grant, RenewBatch};
use lock_core::{FencingToken, Result};
use tokio_postgres::types::Type;

use crate::driver::{column, is_lock_timeout};
use crate::lock::Parts;
use crate::store::Store;

#[async_trait]
impl RenewBatch for Store {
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
        let row = match self.call("renew_batch", None, &arguments).await {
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
