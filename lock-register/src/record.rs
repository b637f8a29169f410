//! The record of a key, and how it is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use lock_core::backend::{Grant, Limit, Mode};
use lock_core::{Error, ErrorKind, FencingToken, LockKey, Metadata, OwnerToken, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::time::Time;

/// The format that this version writes.
const FORMAT: u32 = 1;

/// A larger fencing token is damaged. Counting on from it could begin again at zero.
const MOST_FENCING: u64 = 1 << 62;

/// How long a record is kept after the last lease and tombstone have ended. With it, the last
/// fencing token is remembered, should the time of day be set back.
const IDLE: Duration = Duration::from_secs(24 * 60 * 60);

/// Everything that a store keeps about a key, as JSON. Times are µs.
///
/// Fields that this version does not know are written back as they were.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// The key, because the name of the record may have a hash instead.
    key: String,
    /// A random number of the last write, by which a writer finds its own.
    pub(crate) nonce: u64,
    /// The last fencing token.
    pub(crate) fencing: u64,
    /// The era of the clock that leases end by.
    pub(crate) era: String,
    #[serde(default)]
    pub(crate) holders: Vec<Lease>,
    /// The tombstones: owners that can never acquire the key again, and until when that is
    /// remembered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) undone: BTreeMap<String, u64>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// One holder of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) owner: String,
    mode: Kind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seat: Option<u32>,
    pub(crate) fencing: u64,
    /// The ttl of the last grant or renewal, for a clock that begins a new era.
    pub(crate) ttl: u64,
    pub(crate) ends: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Exclusive,
    Shared,
    Permit(u32),
}

/// Explains why a record cannot be read.
fn unreadable(bytes: &[u8], source: Option<serde_json::Error>) -> Error {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    match (serde_json::from_slice(bytes), source) {
        (Err(_), _) => {
            let message = "the record of the key is none of a lock; something else has written it";
            Error::new(ErrorKind::Foreign, message)
        }
        (Ok(Format { format: FORMAT }), Some(source)) => {
            Error::new(ErrorKind::Corrupt, "the record of the key is damaged").with_source(source)
        }
        (Ok(Format { format }), _) => Error::new(
            ErrorKind::Misconfigured,
            format!(
                "the record of the key has the format {format}, and this program knows only {FORMAT}; \
                 update the program"
            ),
        ),
    }
}

impl Record {
    /// Makes the record of a key that has none.
    pub(crate) fn new(key: &LockKey, time: &Time) -> Self {
        Self {
            format: FORMAT,
            key: key.as_str().to_owned(),
            nonce: 0,
            fencing: 0,
            era: time.era().to_owned(),
            holders: Vec::new(),
            undone: BTreeMap::new(),
            others: Map::new(),
        }
    }

    /// Reads the record of a key. A record that this version does not understand is an error, so
    /// that it is never overwritten.
    pub(crate) fn read(key: &LockKey, bytes: &[u8]) -> Result<Self> {
        let record = Self::read_any(bytes)?;
        if record.key != key.as_str() {
            let message = "the record of the key belongs to another key";
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(record)
    }

    /// Reads a record, whatever key it is of.
    pub(crate) fn read_any(bytes: &[u8]) -> Result<Self> {
        let record = match serde_json::from_slice::<Self>(bytes) {
            Ok(record) if record.format == FORMAT => record,
            read => return Err(unreadable(bytes, read.err())),
        };
        let tokens = record.holders.iter().map(|lease| lease.fencing).chain([record.fencing]);
        if tokens.max().is_some_and(|largest| largest > MOST_FENCING) {
            let message = "the record of the key has a fencing token that no lock has written";
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(record)
    }

    /// Returns the key, because the name of the record may have a hash instead.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Returns the bytes to store, unless there are more than `most`.
    pub(crate) fn write(&self, most: usize) -> Result<Vec<u8>> {
        let bytes = serde_json::to_vec(self).map_err(|source| {
            Error::new(ErrorKind::Corrupt, "the record cannot be written").with_source(source)
        })?;
        if bytes.len() > most {
            let message = format!(
                "the record of the key would have {} bytes, and the limit of this store is {most}; use fewer \
                 holders or shorter notes",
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
    pub(crate) fn keep(&self, time: &Time) -> Duration {
        let leases = self.holders.iter().map(|lease| lease.ends);
        let ends = leases.chain(self.undone.values().copied()).max();
        let in_use = Duration::from_micros(ends.unwrap_or(0)).saturating_sub(time.lease());
        let token_lead = Duration::from_micros(self.fencing).saturating_sub(time.day());
        in_use.max(token_lead) + IDLE
    }

    /// Returns whether a record that the store reports as idle can be deleted.
    pub(crate) fn is_obsolete(&self, time: &Time) -> bool {
        self.era == time.era()
            && self.keep(time) == IDLE
            && Duration::from_micros(self.fencing) + IDLE <= time.day()
    }
}

impl Lease {
    pub(crate) fn new(owner: &OwnerToken, mode: Mode, metadata: &Metadata) -> Result<Self> {
        let mode = match mode {
            Mode::Exclusive => Kind::Exclusive,
            Mode::Shared => Kind::Shared,
            Mode::Permit { of } => Kind::Permit(of.get()),
            other => {
                let message = format!("this store does not know a claim that is {other}");
                return Err(Error::new(ErrorKind::Unsupported, message));
            }
        };
        Ok(Self {
            owner: owner.expose().to_owned(),
            mode,
            seat: None,
            fencing: 0,
            ttl: 0,
            ends: 0,
            note: STANDARD_NO_PAD.encode(metadata.as_bytes()),
            others: Map::new(),
        })
    }

    pub(crate) fn mode(&self) -> Mode {
        match self.mode {
            Kind::Exclusive => Mode::Exclusive,
            Kind::Shared => Mode::Shared,
            Kind::Permit(limit) => Mode::Permit { of: Limit::new(limit).unwrap_or(Limit::MAX) },
        }
    }

    pub(crate) fn metadata(&self) -> Metadata {
        Metadata::from_stored(&STANDARD_NO_PAD.decode(&self.note).unwrap_or_default())
    }

    pub(crate) fn grant(&self) -> Grant {
        Grant::new(FencingToken::new(self.fencing)).with_seat(self.seat)
    }
}

/// Converts to whole µs, the unit of all times in a record.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the first version has stored. It never changes.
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
    fn a_stored_record_is_read_and_what_it_has_more_is_kept() {
        let record = Record::read(&key(), STORED.as_bytes()).unwrap();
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
        let written: Value = serde_json::from_slice(&record.write(usize::MAX).unwrap()).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(STORED).unwrap());
    }

    #[test]
    fn x1_a_record_that_is_not_understood_is_refused() {
        let refused = |text: &str| Record::read(&key(), text.as_bytes()).unwrap_err();
        let newer = refused(&STORED.replacen("\"format\":1", "\"format\":2", 1));
        assert!(newer.is_misconfigured() && newer.to_string().contains("update"), "{newer}");
        let foreign = refused(r#"{"name":"of an application"}"#);
        assert_eq!(foreign.kind(), ErrorKind::Foreign);
        assert_eq!(refused("").kind(), ErrorKind::Foreign);
        let damaged =
            refused(&STORED.replacen("\"fencing\":1766180000000001", "\"fencing\":-1", 1));
        assert_eq!(damaged.kind(), ErrorKind::Corrupt);
        let endless = refused(&STORED.replacen(
            "\"fencing\":1766180000000001",
            "\"fencing\":18446744073709551615",
            1,
        ));
        assert_eq!(endless.kind(), ErrorKind::Corrupt);
        let other = refused(&STORED.replacen("invoice/42", "invoice/43", 1));
        assert_eq!(other.kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn a_record_that_is_too_large_is_refused_with_the_limit() {
        let record = Record::read(&key(), STORED.as_bytes()).unwrap();
        let error = record.write(300).unwrap_err();
        assert!(error.to_string().contains("the limit of this store is 300"), "{error}");
    }
}
