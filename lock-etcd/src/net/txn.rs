//! Building transactions and reading their results.

use bytes::Bytes;

use super::proto::{Compare, Delete, KeyValue, Op, Put, Range, Txn, TxnResponse};

const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;

const CREATE_REVISION: i32 = 1;
const MOD_REVISION: i32 = 2;
const VALUE: i32 = 3;

/// A range of keys or, if `end` is empty, a single key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Span {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

impl Span {
    pub(crate) fn key(key: impl Into<Bytes>) -> Self {
        Self { start: key.into(), end: Bytes::new() }
    }

    /// Returns the span of all keys that start with `prefix`.
    pub(crate) fn prefixed(prefix: String) -> Self {
        let mut end = prefix.clone().into_bytes();
        // UTF-8 has no byte 0xff, so this cannot overflow.
        let Some(last) = end.last_mut() else {
            // To etcd, a zero byte is both the first key and an open end.
            return Self { start: Bytes::from_static(&[0]), end: Bytes::from_static(&[0]) };
        };
        *last += 1;
        Self { start: prefix.into(), end: end.into() }
    }

    pub(crate) fn range(&self) -> Range {
        Range { key: self.start.clone(), range_end: self.end.clone(), limit: 0, revision: 0 }
    }

    pub(crate) fn get(&self) -> Op {
        Op { range: Some(self.range()), ..Op::default() }
    }

    /// Reads only the first key of a range.
    pub(crate) fn get_first(&self) -> Op {
        Op { range: Some(Range { limit: 1, ..self.range() }), ..Op::default() }
    }

    /// Writes the key, and attaches it to a lease unless that is zero.
    pub(crate) fn put(&self, value: impl Into<Bytes>, lease: i64) -> Op {
        Op {
            put: Some(Put { key: self.start.clone(), value: value.into(), lease }),
            ..Op::default()
        }
    }

    pub(crate) fn delete(&self) -> Op {
        Op { delete: Some(Delete { key: self.start.clone() }), ..Op::default() }
    }

    pub(crate) fn is_absent(&self) -> Compare {
        self.was_written_at(0)
    }

    pub(crate) fn was_written_at(&self, revision: i64) -> Compare {
        Compare { mod_revision: Some(revision), ..self.compare(MOD_REVISION, EQUAL) }
    }

    /// Holds if no existing key was written after `revision`. Deletions go unnoticed.
    pub(crate) fn has_no_write_after(&self, revision: i64) -> Compare {
        let next = revision.saturating_add(1);
        Compare { mod_revision: Some(next), ..self.compare(MOD_REVISION, LESS) }
    }

    /// Holds if no existing key was created after `revision`.
    pub(crate) fn has_no_key_created_after(&self, revision: i64) -> Compare {
        let next = revision.saturating_add(1);
        Compare { create_revision: Some(next), ..self.compare(CREATE_REVISION, LESS) }
    }

    pub(crate) fn has_value(&self, value: String) -> Compare {
        Compare { value: Some(value.into()), ..self.compare(VALUE, EQUAL) }
    }

    /// Holds if there is at least one key, and every value starts with `words` followed by a space
    /// or a line break.
    pub(crate) fn starts_with(&self, words: &str) -> [Compare; 2] {
        [(GREATER, words.to_owned()), (LESS, format!("{words}!"))].map(|(result, bound)| Compare {
            value: Some(bound.into()),
            ..self.compare(VALUE, result)
        })
    }

    fn compare(&self, target: i32, result: i32) -> Compare {
        let key = self.start.clone();
        let range_end = self.end.clone();
        Compare { result, target, key, range_end, ..Compare::default() }
    }
}

impl Txn {
    /// Creates a transaction without conditions.
    pub(crate) fn of(ops: impl IntoIterator<Item = Op>) -> Self {
        Self::when([], ops, [])
    }

    pub(crate) fn when(
        compare: impl IntoIterator<Item = Compare>,
        success: impl IntoIterator<Item = Op>,
        failure: impl IntoIterator<Item = Op>,
    ) -> Self {
        Self {
            compare: Vec::from_iter(compare),
            success: Vec::from_iter(success),
            failure: Vec::from_iter(failure),
        }
    }
}

impl TxnResponse {
    /// Returns the results of the reads, in order.
    pub(crate) fn reads(self) -> impl Iterator<Item = Vec<KeyValue>> {
        self.responses.into_iter().filter_map(|response| Some(response.range?.kvs))
    }

    /// Returns the result of the first read.
    pub(crate) fn read(self) -> Vec<KeyValue> {
        self.reads().next().unwrap_or_default()
    }
}
