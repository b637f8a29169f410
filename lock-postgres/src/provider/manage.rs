//! Inspecting, listing and revoking locks.

use async_trait::async_trait;
use lock_core::__private::unless_unreadable;
use lock_core::backend::{Claim, Inspect, List, Page, Release, Revoke, Ttl, release_for_good};
use lock_core::{
    Error, ErrorKind, FencingToken, Holder, LockKey, LockProvider as _, Metadata, Occupancy,
    OwnerFingerprint, Result,
};
use tokio_postgres::types::Type;

use crate::driver::{Row, column};
use crate::ops::lock::{duration, fencing, mode};
use crate::provider::PostgresProvider;

/// Lists one page of keys, with a row per holder. A key without holders gets a row too, so that the
/// next page can start after it.
///
/// A page scans a limited number of keys, because most of them may be idle. Keys with a common
/// prefix are adjacent, so the listing ends with the first page that has none. `OFFSET 0` keeps the
/// planner from calling `inspect` for idle keys and filtering afterwards.
///
/// The query is not a function in the schema, so it works without an upgrade. Function names are
/// qualified because the session's search path may include other users' functions.
const LIST: &str = r#"
    SELECT k.key, h.owner, h.mode, h.fencing, h.remaining, h.note, h.seat,
        coalesce(h.live, 0) AS live, coalesce(h.waiting, 0) AS waiting
    FROM (
        SELECT key, holders, pg_catalog.cardinality(holders) > 0 AS held FROM "{schema}".keys
        WHERE key > $1 AND key >= $2 ORDER BY key LIMIT 1000
    ) k
    LEFT JOIN LATERAL (
        SELECT i.*, s.seat FROM "{schema}".inspect(k.key) i
        LEFT JOIN pg_catalog.unnest(k.holders) s USING (owner, fencing) WHERE k.held OFFSET 0
    ) h ON true
    WHERE pg_catalog.starts_with(k.key, $2)
    ORDER BY k.key"#;

fn holder(row: &Row) -> Result<Option<Holder>> {
    let Some(owner) = column::<Option<&str>>(row, "owner")? else { return Ok(None) };
    let holder = Holder::new(OwnerFingerprint::from_bytes(owner.as_bytes()))
        .with_mode(mode(column(row, "mode")?)?)
        // Only a listing has this column. To add it, `inspect` would have to name the table, and
        // would then wait for a locked one before it could set its lock timeout.
        .with_seat(column(row, "seat").ok().map(i32::cast_unsigned))
        .with_metadata(Metadata::from_stored(column(row, "note")?))
        .with_remaining(duration(column(row, "remaining")?))
        .with_fencing(fencing(row)?);
    Ok(Some(holder))
}

/// Reads the rows of one key.
fn occupancy(rows: &[Row]) -> Result<Occupancy> {
    let Some(first) = rows.first() else { return Ok(Occupancy::free()) };
    let count = |number: i64| usize::try_from(number).unwrap_or_default();
    let live = count(column(first, "live")?);
    let waiting = count(column(first, "waiting")?);
    let holders: Result<Occupancy> =
        rows.iter().filter_map(|row| holder(row).transpose()).collect();
    Ok(holders?.with_live(live).with_waiting(waiting))
}

#[async_trait]
impl Inspect for PostgresProvider {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        occupancy(&self.store.read("inspect", &[(&key.as_str(), Type::TEXT)]).await?)
    }
}

#[async_trait]
impl List for PostgresProvider {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let after = page.unwrap_or_default();
        let arguments = [(&after as _, Type::TEXT), (&prefix as _, Type::TEXT)];
        let rows = self.store.select_keys(LIST, &arguments).await?;

        let mut held = Vec::new();
        let mut next = None;
        for rows in rows.chunk_by(|a, b| column::<&str>(a, "key").ok() == column(b, "key").ok()) {
            let key: &str = column(&rows[0], "key")?;
            let damaged =
                |cause| Error::new(ErrorKind::Corrupt, "the row is damaged").with_source(cause);
            let read = || Ok((LockKey::new(key)?, occupancy(rows).map_err(damaged)?));
            let found = unless_unreadable(key, read())?;
            held.extend(found.filter(|(_, occupancy)| !occupancy.is_free()));
            next = Some(key.to_owned());
        }
        Ok(Page { held, next })
    }
}

#[async_trait]
impl Revoke for PostgresProvider {
    async fn revoke(&self, key: &LockKey, token: FencingToken) -> Result<Release> {
        let token = i64::try_from(token.as_u64()).unwrap_or(i64::MAX);
        let arguments = [(&key.as_str() as _, Type::TEXT), (&token as _, Type::INT8)];
        let rows = self.store.select_keys(HOLDERS, &arguments).await?;
        let Some(row) = rows.first() else { return Ok(Release::NotHeld) };
        let owner = column::<&str>(row, "owner")?.parse()?;
        let claim = Claim::new(key.clone(), owner, Ttl::MIN).with_mode(mode(column(row, "mode")?)?);
        release_for_good(&*self.lock(claim)).await
    }
}

/// Finds the holder with a fencing token. A key can have more holders than `inspect` lists.
const HOLDERS: &str = r#"
    SELECT h.owner, h.mode FROM "{schema}".keys k, pg_catalog.unnest(k.holders) h
    WHERE k.key = $1 AND h.fencing = $2"#;
