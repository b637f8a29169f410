//! A key's record and its JSON encoding.

pub(crate) mod lease;
pub(crate) mod transition;
pub(crate) mod value_record;
pub(crate) mod wait_queue;

use std::collections::BTreeMap;
use std::time::Duration;

use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, LockKey, OwnerToken, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::contract::foreign::{ForeignHolder, HolderSummary};
use crate::contract::register::{NewRecord, RETENTION, Register};
use crate::contract::time::{Time, micros};
use crate::record::lease::Lease;
use crate::record::wait_queue::WaitQueue;

/// The format that this version writes.
const FORMAT: u32 = 1;

/// Any larger fencing token is corrupt, and incrementing it could wrap around to zero.
const MAX_FENCING: u64 = 1 << 62;

/// Everything that is stored about a key. Times are in microseconds.
///
/// Unknown fields are written back unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// The full key, since the record's name may be truncated.
    key: String,
    /// A random number chosen by the last write, so that a writer can recognize its own.
    pub(crate) nonce: u64,
    /// The last fencing token.
    pub(crate) fencing: u64,
    /// The epoch of the lease clock that `ends` and `undone` refer to.
    pub(crate) era: String,
    #[serde(default)]
    pub(crate) holders: Vec<Lease>,
    /// Tombstones: the owners that may no longer acquire the key, and when each entry expires.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) undone: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    anchor: Option<Anchor>,
    #[serde(default, skip_serializing_if = "WaitQueue::is_empty")]
    pub(crate) queue: WaitQueue,
    /// Another library's holder, which the store keeps beside the record.
    #[serde(skip)]
    pub(crate) foreign: Option<ForeignHolder>,
    #[serde(flatten)]
    unknown_fields: Map<String, Value>,
}

/// Both clocks at the time of a write, for carrying its expiry times into a later era.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Anchor {
    /// The nonce of that write. The release of 2026-12-25 copied the anchor but changed the
    /// record's nonce, which shows that a stored anchor is stale.
    nonce: u64,
    lease: u64,
    day: u64,
}

/// Classifies a record that cannot be decoded.
fn unreadable(bytes: &[u8], source: Option<serde_json::Error>) -> Error {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }

    match (serde_json::from_slice(bytes), source) {
        (Err(_), _) => {
            let message = "not a lock record; another application wrote this key";
            Error::new(ErrorKind::Foreign, message)
        }
        (Ok(Format { format: FORMAT }), Some(source)) => {
            Error::new(ErrorKind::Corrupt, "the key's record is corrupt").with_source(source)
        }
        (Ok(Format { format }), _) => Error::new(
            ErrorKind::Misconfigured,
            format!(
                "the key's record has format {format}, but this program only supports format \
                 {FORMAT}; update the program"
            ),
        ),
    }
}

impl Record {
    /// Creates an empty record.
    pub(crate) fn new(key: &LockKey, time: &Time) -> Self {
        Self {
            format: FORMAT,
            key: key.as_str().to_owned(),
            nonce: 0,
            fencing: 0,
            era: time.era().to_owned(),
            holders: Vec::new(),
            undone: BTreeMap::new(),
            anchor: None,
            queue: WaitQueue::default(),
            foreign: None,
            unknown_fields: Map::new(),
        }
    }

    /// Decodes what a register holds for a key, which may be nothing.
    pub(crate) fn found<R: Register>(
        register: &R,
        key: &LockKey,
        found: Option<&(R::Version, Vec<u8>)>,
        time: &Time,
    ) -> Result<Self> {
        let Some((version, bytes)) = found else { return Ok(Self::new(key, time)) };
        let Some(others) = register.as_foreign_locks() else { return Self::decode(key, bytes) };
        let record =
            if bytes.is_empty() { Self::new(key, time) } else { Self::decode(key, bytes)? };
        Ok(Self { foreign: others.foreign_holder(version), ..record })
    }

    /// Decodes a key's record. Anything that this version cannot interpret is an error, so that it
    /// is never overwritten.
    pub(crate) fn decode(key: &LockKey, bytes: &[u8]) -> Result<Self> {
        let record = Self::decode_any(bytes)?;
        if record.key != key.as_str() {
            let message = "the key's record belongs to a different key";
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(record)
    }

    /// Decodes a record without checking which key it belongs to.
    pub(crate) fn decode_any(bytes: &[u8]) -> Result<Self> {
        let record = match serde_json::from_slice::<Self>(bytes) {
            Ok(record) if record.format == FORMAT => record,
            read => return Err(unreadable(bytes, read.err())),
        };
        let tokens = record.holders.iter().map(|lease| lease.fencing).chain([record.fencing]);
        if tokens.max().is_some_and(|largest| largest > MAX_FENCING) {
            let message = "the key's record has an out-of-range fencing token";
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(record)
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Gives a modified record a fresh nonce, and encodes it in at most `max_size` bytes.
    pub(crate) fn seal(
        mut self,
        writer: Option<&OwnerToken>,
        max_size: usize,
        time: &Time,
    ) -> Result<NewRecord> {
        let nonce = fresh_nonce()?;
        let anchor = Anchor { nonce, lease: micros(time.lease()), day: micros(time.day()) };
        self.nonce = nonce;
        self.anchor = time.trusts_wall_clock().then_some(anchor);
        let new = NewRecord::new(self.encode(max_size)?, nonce, self.keep(time));
        Ok(new.with_holder(self.summary(writer, time)))
    }

    fn summary(&self, writer: Option<&OwnerToken>, time: &Time) -> Option<HolderSummary> {
        let first = self.holders.first().filter(|_| self.foreign_expiry(time).is_none())?;
        let ends = self.holders.iter().map(|lease| lease.ends).max()?;
        let is_writer = writer.is_some_and(|writer| writer.expose() == first.owner);
        Some(HolderSummary {
            owner: first.fingerprint(),
            is_writer,
            as_of: time.day(),
            remaining: Duration::from_micros(ends).saturating_sub(time.lease()),
            has_others: !is_writer || self.holders.len() > 1,
        })
    }

    /// If another library holds the key, returns when its lease expires, which may be never.
    pub(crate) fn foreign_expiry(&self, time: &Time) -> Option<Option<u64>> {
        let ends = self.foreign.as_ref()?.ends;
        let ends = ends.map(|ends| micros(ends.saturating_add(time.error())));
        ends.is_none_or(|ends| micros(time.lease()) < ends).then_some(ends)
    }

    /// Returns when the next lease or place in the queue expires.
    pub(crate) fn next_expiry(&self, time: &Time) -> Option<u64> {
        let leases = self.holders.iter().map(|lease| lease.ends);
        let places = self.queue.places().iter().map(|place| place.ends);
        leases.chain(places).chain(self.foreign_expiry(time).flatten()).min()
    }

    /// Encodes the record, unless it would exceed `max_size` bytes.
    fn encode(&self, max_size: usize) -> Result<Vec<u8>> {
        let bytes = serde_json::to_vec(self).map_err(|source| {
            Error::new(ErrorKind::Corrupt, "failed to encode the record").with_source(source)
        })?;
        if bytes.len() > max_size {
            let message = format!(
                "the key's record would grow to {} bytes, but this store's limit is {max_size}; use \
                 fewer holders or less metadata",
                bytes.len()
            );
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        Ok(bytes)
    }

    /// Returns how long the store must keep the record.
    ///
    /// Without the record, the next fencing token comes from the wall clock alone, so the record
    /// must also last until that clock has passed its token.
    fn keep(&self, time: &Time) -> Duration {
        let in_use = Duration::from_micros(self.last_expiry()).saturating_sub(time.lease());
        let token_lead = Duration::from_micros(self.fencing).saturating_sub(time.day());
        in_use.max(token_lead) + RETENTION
    }

    /// Returns the number of leases and tombstones.
    pub(crate) fn entries(&self) -> usize {
        self.holders.len() + self.undone.len()
    }

    /// Returns when the last lease, place or tombstone expires, or zero if there is none.
    fn last_expiry(&self) -> u64 {
        let leases = self.holders.iter().map(|lease| lease.ends);
        let places = self.queue.places().iter().map(|place| place.ends);
        leases.chain(places).chain(self.undone.values().copied()).max().unwrap_or(0)
    }

    /// Returns what the lease clock of the record's era shows now, or would show if it were still
    /// running. Returns `None` if there is no way to tell.
    pub(crate) fn clock(&self, time: &Time) -> Option<u64> {
        if self.era == time.era() {
            return Some(micros(time.lease()));
        }
        let anchor = self.anchor.filter(|anchor| anchor.nonce == self.nonce)?;
        let elapsed = micros(time.day()).saturating_sub(anchor.day);
        time.trusts_wall_clock().then(|| anchor.lease.saturating_add(elapsed))
    }

    /// Returns whether a record that the store reports as idle can be deleted.
    pub(crate) fn is_obsolete(&self, time: &Time) -> bool {
        let retention = micros(RETENTION);
        let due = match self.anchor {
            // The store cannot time the retention of a record from another era.
            Some(anchor) if self.era != time.era() => {
                self.last_expiry().max(anchor.lease).saturating_add(retention)
            }
            _ => self.last_expiry(),
        };
        self.clock(time).is_some_and(|now| due <= now)
            && self.fencing + retention <= micros(time.day())
    }
}

/// Returns the nonce for a new write.
pub(crate) fn fresh_nonce() -> Result<u64> {
    getrandom::u64().map_err(|source| {
        Error::new(ErrorKind::Unavailable, "failed to get random bytes from the system")
            .with_effect(Effect::NotApplied)
            .with_source(source)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record as the first version stored it. Never change it.
    const STORED: &str = r#"{"format":1,"key":"invoice/42","nonce":18446744073709551615,
        "fencing":1766180000000001,"era":"c0ffee","from":"a later version","holders":[
        {"owner":"AQEBAQEBAQEBAQEBAQEBAQ","mode":{"permit":3},"seat":1,"fencing":1766180000000000,
         "ttl":30000000,"ends":41000000,"note":"aG9zdC0z","more":[1,{"x":null}]},
        {"owner":"AgICAgICAgICAgICAgICAg","mode":{"permit":3},"seat":0,"fencing":1766180000000001,
         "ttl":30000000,"ends":42000000}],"undone":{"AwMDAwMDAwMDAwMDAwMDAw":43000000}}"#;

    fn key() -> LockKey {
        LockKey::new("invoice/42").unwrap()
    }

    #[test]
    fn stored_record_round_trips_with_unknown_fields() {
        let record = Record::decode(&key(), STORED.as_bytes()).unwrap();
        assert_eq!(
            (record.nonce, record.fencing, &*record.era),
            (u64::MAX, 1_766_180_000_000_001, "c0ffee")
        );
        let [first, second] = &record.holders[..] else { panic!("{record:?}") };
        assert_eq!(
            (first.seat, first.ends, first.metadata().as_bytes()),
            (Some(1), 41_000_000, &b"host-3"[..])
        );
        assert_eq!((second.seat, second.mode().limit().unwrap().get()), (Some(0), 3));
        assert_eq!(record.undone["AwMDAwMDAwMDAwMDAwMDAw"], 43_000_000);
        let written: Value = serde_json::from_slice(&record.encode(usize::MAX).unwrap()).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(STORED).unwrap());
    }

    /// A record with a queue, as it was first stored. Never change it.
    const QUEUED: &str = r#"{"format":1,"key":"invoice/42","nonce":7,"fencing":1766180000000001,
        "era":"c0ffee","holders":[{"owner":"AQEBAQEBAQEBAQEBAQEBAQ","mode":"exclusive",
         "fencing":1766180000000001,"ttl":500000,"ends":41000000,"offered":4294967295}],
        "queue":{"era":"c0ffee","lapses":1,"from":"a later version","places":[
         {"owner":"AgICAgICAgICAgICAgICAg","mode":"shared","ttl":30000000,"ends":99000000,
          "client":17,"more":[1]}]}}"#;

    #[test]
    fn stored_queue_round_trips_with_unknown_fields() {
        let record = Record::decode(&key(), QUEUED.as_bytes()).unwrap();
        let [place] = record.queue.places() else { panic!("{record:?}") };
        assert_eq!((record.holders[0].offered, place.ends), (Some(u32::MAX), 99_000_000));
        let written: Value = serde_json::from_slice(&record.encode(usize::MAX).unwrap()).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(QUEUED).unwrap());
    }

    /// Covers X1.
    #[test]
    fn unreadable_records_are_rejected() {
        let reject = |text: &str| Record::decode(&key(), text.as_bytes()).unwrap_err();
        let newer = reject(&STORED.replacen("\"format\":1", "\"format\":2", 1));
        assert!(newer.is_misconfigured() && newer.to_string().contains("update"), "{newer}");
        let foreign = reject(r#"{"name":"application data"}"#);
        assert_eq!(foreign.kind(), ErrorKind::Foreign);
        assert_eq!(reject("").kind(), ErrorKind::Foreign);
        let corrupt = reject(&STORED.replacen("\"fencing\":1766180000000001", "\"fencing\":-1", 1));
        assert_eq!(corrupt.kind(), ErrorKind::Corrupt);
        let too_large = reject(&STORED.replacen(
            "\"fencing\":1766180000000001",
            "\"fencing\":18446744073709551615",
            1,
        ));
        assert_eq!(too_large.kind(), ErrorKind::Corrupt);
        let other = reject(&STORED.replacen("invoice/42", "invoice/43", 1));
        assert_eq!(other.kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn oversized_record_is_rejected_with_the_limit() {
        let record = Record::decode(&key(), STORED.as_bytes()).unwrap();
        let error = record.encode(300).unwrap_err();
        assert!(error.to_string().contains("this store's limit is 300"), "{error}");
    }
}
