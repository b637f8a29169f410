//! The claims on one lock in order of arrival, and the rules that follow from that order.
//!
//! A waiter is *due* once its mode fits all claims before it, provided that those hold the lock or
//! are due themselves. Claims only ever join at the back, so a waiter that is due stays due. It
//! then confirms its grant by rewriting its key, which keeps its position.

use bytes::Bytes;
use lock_core::backend::Mode;

use crate::net::proto::KeyValue;
use crate::net::txn::Span;
use crate::record::{Hold, Record, Token};

/// A key in a lock's range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    pub(crate) lease: i64,
    /// `None` if another program wrote the key.
    pub(crate) record: Option<Record>,
    /// Whether the key is an application's data rather than a lock.
    pub(crate) is_data: bool,
}

impl Entry {
    pub(crate) fn new(kv: KeyValue) -> Self {
        let record = Record::decode(&kv.value);
        let is_data = record.is_none() && !may_be_lock(&kv);
        let created = kv.create_revision;
        let modified = kv.mod_revision;
        Self { key: kv.key, created, modified, lease: kv.lease, record, is_data }
    }

    pub(crate) fn span(&self) -> Span {
        Span::key(self.key.clone())
    }

    pub(crate) fn mode(&self) -> Option<Mode> {
        self.record.as_ref().map(|record| record.mode)
    }

    pub(crate) fn hold(&self) -> Option<Hold> {
        self.record.as_ref()?.hold
    }

    pub(crate) fn holds(&self, mode: Mode) -> bool {
        self.hold().is_some() && !self.lacks_token() && self.is_kind_of(mode)
    }

    /// Returns whether this is a permit that has a seat, but has yet to be granted.
    pub(crate) fn lacks_token(&self) -> bool {
        self.hold().is_some_and(|hold| hold.token == Token::PENDING)
    }

    fn is_kind_of(&self, mode: Mode) -> bool {
        self.mode().is_some_and(|own| own.is_kind_of(mode))
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.hold.is_none())
    }
}

/// Returns whether a key without one of our records may be another program's lock.
///
/// The locks of `etcdctl` have no value, and its candidates are named after their lease. A later
/// version of this crate may use another format.
fn may_be_lock(kv: &KeyValue) -> bool {
    let is_candidate = || kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes());
    kv.value.is_empty() || kv.lease != 0 && (kv.value.starts_with(b"leasehold/") || is_candidate())
}

/// The contents of a lock's range at one revision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Line {
    pub(crate) revision: i64,
    pub(crate) entries: Vec<Entry>,
    /// Whether the range also has keys at a deeper level, which belong to other names.
    pub(crate) has_nested: bool,
}

impl Line {
    pub(crate) fn new(span: &Span, revision: i64, kvs: Vec<KeyValue>) -> Self {
        let mut line = Self { revision, ..Self::default() };
        line.entries = kvs.into_iter().filter_map(|kv| line.entry(span, kv)).collect();
        line.entries.sort_by_key(|entry| entry.created);
        line
    }

    /// Returns the entry for a key in the range, unless that key is nested.
    pub(crate) fn entry(&mut self, span: &Span, kv: KeyValue) -> Option<Entry> {
        let is_own = kv.key.get(span.start.len()..).is_some_and(|name| !name.contains(&b'/'));
        self.has_nested |= !is_own;
        is_own.then(|| Entry::new(kv))
    }

    pub(crate) fn position(&self, claim: &Span) -> Option<usize> {
        self.entries.iter().position(|entry| entry.key == claim.start && entry.record.is_some())
    }

    /// Returns how many entries at the front hold the lock or are due.
    pub(crate) fn admitted(&self) -> usize {
        let is_admitted = |(index, entry): &(usize, &Entry)| {
            entry.mode().is_some_and(|mode| !entry.is_waiting() || self.fits(mode, *index))
        };
        self.entries.iter().enumerate().take_while(is_admitted).count()
    }

    /// Returns whether a claim that arrives now can be granted at once.
    pub(crate) fn admits(&self, mode: Mode) -> bool {
        self.fits(mode, self.entries.len()) && self.admitted() == self.entries.len()
    }

    /// Returns whether a claim is a waiter that is due, or a newcomer that can be granted at once.
    pub(crate) fn has_room_for(&self, claim: &Span, mode: Mode) -> bool {
        let Some(index) = self.position(claim) else { return self.admits(mode) };
        let own = &self.entries[index];
        own.is_waiting() && own.is_kind_of(mode) && index < self.admitted()
    }

    /// Another program's lock counts as exclusive.
    fn fits(&self, mode: Mode, index: usize) -> bool {
        mode.fits(self.entries[..index].iter().map(|entry| entry.mode().unwrap_or_default()))
    }

    /// Returns the entries that hold the lock or are due. Another program holds it if its key is
    /// the oldest.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &Entry> {
        let front = self.admitted().max(1);
        let entries = self.entries.iter().enumerate();
        entries.filter(move |(index, entry)| *index < front || entry.hold().is_some()).map(|x| x.1)
    }

    /// Returns the seat for the permit at `index`, leaving lower ones to the waiters before it.
    pub(crate) fn seat(&self, index: usize) -> Option<u32> {
        let mut taken: Vec<_> =
            self.entries.iter().filter_map(|entry| entry.hold()?.seat).collect();
        taken.sort_unstable();
        let reserved = self.entries[..index].iter().filter(|entry| entry.is_waiting()).count();
        (0..).filter(|seat| taken.binary_search(seat).is_err()).nth(reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: &str = "held owner=1 ttl=2 term=1 base=1";

    /// Builds a line from the words of each record after the format. Empty ones are foreign locks.
    fn line(records: &[&str]) -> Line {
        let kv = |(words, created): (&&str, i64)| KeyValue {
            key: format!("k/{}", 100 - created).into(),
            create_revision: created,
            mod_revision: created,
            value: format!("leasehold/1 {words}\n").into(),
            lease: 1,
        };
        let mut kvs: Vec<_> = records.iter().zip(1..).map(kv).collect();
        kvs.reverse(); // etcd returns them by name
        Line::new(&Span::prefixed("k/".into()), 100, kvs)
    }

    /// Covers M3, X1.
    #[test]
    fn foreign_waiter_keeps_its_place_among_readers() {
        let line = line(&[&format!("shared {HELD}"), "", "shared waiting owner=2"]);
        assert_eq!((line.admitted(), line.holders().count()), (1, 1));
        assert!(!line.admits(Mode::Shared));
    }

    /// Covers P2, P3.
    #[test]
    fn permit_that_confirms_late_keeps_a_seat_below_its_limit() {
        let first = "permit waiting owner=1 limit=1";
        assert_eq!(line(&[first, "permit waiting owner=2 limit=3"]).seat(1), Some(1));
        let overtaken = line(&[first, &format!("permit {HELD} limit=3 seat=1")]);
        assert_eq!((overtaken.admitted(), overtaken.seat(0)), (2, Some(0)));
    }
}
