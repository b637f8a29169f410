//! Inspecting and listing locks.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use lock_core::backend::{Inspect, List, Page, Signal, async_trait};
use lock_core::{Error, ErrorKind, Holder, LockKey, Metadata, Occupancy, Result};

use super::store::Store;
use crate::line::{Entry, Line};
use crate::net::proto::{KeyValue, Range};
use crate::net::txn::Span;

/// The number of etcd keys per page. Each holder costs a further request for its remaining time.
const PAGE: u8 = 128;

impl Store {
    /// Returns the time left on a grant.
    pub(super) async fn remaining(&self, holder: &Entry) -> Result<Option<Duration>> {
        match holder.is_waiting() {
            true => Ok(Some(Signal::CONFIRM_WINDOW)),
            false => self.client.remaining(holder.lease).await,
        }
    }

    async fn occupancy(&self, line: &Line) -> Result<Occupancy> {
        let holders: Vec<_> = line.holders().collect();
        let listed = &holders[..holders.len().min(Occupancy::MOST_LISTED)];
        let described: Vec<_> = listed.iter().map(|entry| self.holder(entry)).collect();
        let occupancy = Occupancy::from_iter(try_join_all(described).await?);
        Ok(occupancy.with_live(holders.len()).with_waiting(line.entries.len() - holders.len()))
    }

    async fn holder(&self, entry: &Entry) -> Result<Holder> {
        let holder = match &entry.record {
            // The values of `etcdctl lock` are empty, so only the key identifies the owner.
            None => Holder::foreign(&entry.key),
            Some(record) => Holder::new(record.owner)
                .with_mode(record.mode)
                .with_seat(record.hold.and_then(|hold| hold.seat))
                .with_metadata(Metadata::from_stored(&record.metadata))
                .with_acquired_at(record.hold.and_then(|hold| hold.acquired_at()))
                .with_fencing(record.hold.and_then(|hold| hold.grant(entry.modified).fencing)),
        };
        Ok(holder.with_remaining(self.remaining(entry).await?))
    }

    /// Groups consecutive keys into lines, omitting those without a claim.
    fn lines(&self, kvs: &[KeyValue]) -> Vec<(LockKey, Line)> {
        let named: Vec<_> = kvs.iter().map(|kv| (self.keys.lock_of(&kv.key), kv)).collect();
        let line = |group: &[(Option<LockKey>, &KeyValue)]| {
            let key = group.first()?.0.clone()?;
            let kvs = group.iter().map(|(_, kv)| (*kv).clone()).collect();
            let line = Line::new(&self.keys.line(&key), 0, kvs);
            line.entries.iter().any(|entry| entry.record.is_some()).then_some((key, line))
        };
        named.chunk_by(|one, next| one.0 == next.0).filter_map(line).collect()
    }
}

#[async_trait]
impl Inspect for Store {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        self.occupancy(&self.read_line(&self.keys.line(key)).await?).await
    }
}

#[async_trait]
impl List for Store {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let Span { mut start, mut end } = self.keys.lines(prefix);
        if let Some(page) = page {
            let invalid = || Error::new(ErrorKind::Invalid, "invalid page token");
            start = start.max(hex::decode(page).map_err(|_| invalid())?.into());
        }

        // Step over the tombstones and values, which can be many and large.
        let internal = self.keys.internal();
        let mut next = None;
        if prefix.is_empty() && start < internal.end {
            end = internal.start;
            next = Some(internal.end);
        }

        let page = Range { limit: PAGE.into(), ..Span { start, end }.range() };
        let kvs = self.client.read(page).await?.kvs;
        let mut lines = self.lines(&kvs);

        // After a full page, the next one starts just past its last key.
        if let Some(last) = kvs.last().filter(|_| kvs.len() == usize::from(PAGE)) {
            next = Some(Bytes::from([&last.key[..], &[0]].concat()));
            // The page may end in the middle of a line.
            if let Some((key, line)) = lines.last_mut()
                && self.keys.lock_of(&last.key).as_ref() == Some(key)
            {
                let span = self.keys.line(key);
                *line = self.read_line(&span).await?;
                next = Some(span.end);
            }
        }

        lines.retain(|(_, line)| line.holders().any(|holder| holder.record.is_some()));
        let occupancies: Vec<_> = lines.iter().map(|(_, line)| self.occupancy(line)).collect();
        let occupancies = try_join_all(occupancies).await?;
        let held = lines.into_iter().map(|(key, _)| key).zip(occupancies).collect();
        Ok(Page { held, next: next.map(hex::encode) })
    }
}
