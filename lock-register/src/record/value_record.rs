//! The record of a key's fenced value, and its JSON encoding.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use lock_core::backend::Ttl;
use lock_core::{Error, ErrorKind, FencedValue, FencingToken, LockKey, Result, ValueVersion};
use serde::{Deserialize, Serialize};

use crate::contract::register::{NewRecord, RETENTION};
use crate::contract::time::{Time, micros};
use crate::record::fresh_nonce;

/// The format that this version writes.
const FORMAT: u32 = 1;

/// A fenced value as it is stored. Times are in microseconds.
///
/// This has no `Debug`, so that the contents cannot end up in a log.
#[derive(Serialize, Deserialize)]
pub(crate) struct ValueRecord {
    /// Never name a field `format`. Version 04e528e would take the record for a corrupt lock, and
    /// fail every listing.
    value_format: u32,
    /// The full key, since the record's name may be truncated.
    key: String,
    /// The [nonce of the write](crate::Write::nonce), which keeps the content unique even if the
    /// same value is stored twice.
    nonce: u64,
    version: Version,
    ttl: u64,
    written: Written,
    /// The contents in base64.
    bytes: String,
}

#[derive(Serialize, Deserialize)]
struct Version {
    token: u64,
    nonce: u64,
}

/// The store's clocks at the time of the write.
#[derive(Serialize, Deserialize)]
struct Written {
    era: String,
    lease: u64,
    day: u64,
}

fn corrupt() -> Error {
    // The parser's error is left out, because it can quote the contents.
    Error::new(ErrorKind::Corrupt, "the record of the key's value is corrupt")
}

impl ValueRecord {
    /// Encodes a value in at most `max_size` bytes.
    pub(crate) fn encode(
        key: &LockKey,
        value: &FencedValue,
        ttl: Ttl,
        time: &Time,
        max_size: usize,
    ) -> Result<NewRecord> {
        let lease = micros(time.lease());
        let day = micros(time.day());
        let record = Self {
            value_format: FORMAT,
            key: key.as_str().to_owned(),
            nonce: fresh_nonce()?,
            version: Version { token: value.version.token.as_u64(), nonce: value.version.nonce },
            ttl: micros(ttl.as_duration() + time.error()),
            written: Written { era: time.era().to_owned(), lease, day },
            bytes: STANDARD_NO_PAD.encode(&value.bytes),
        };

        let bytes = serde_json::to_vec(&record).map_err(|_| corrupt())?;
        if bytes.len() > max_size {
            let message = format!(
                "the value needs a record of {} bytes, but this store's limit is {max_size}; store \
                 a smaller value",
                bytes.len()
            );
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        Ok(NewRecord::new(bytes, record.nonce, record.keep()))
    }

    /// Decodes a record. Anything that this version cannot interpret is an error, so that it is
    /// never overwritten.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        #[derive(Deserialize)]
        struct Format {
            value_format: u32,
        }

        if let Ok(record @ Self { value_format: FORMAT, .. }) = serde_json::from_slice(bytes) {
            return Ok(record);
        }

        // The format number alone shows why the record cannot be read.
        Err(match serde_json::from_slice(bytes) {
            Ok(Format { value_format: FORMAT }) => corrupt(),
            Ok(Format { value_format }) => Error::new(
                ErrorKind::Misconfigured,
                format!(
                    "the key's value has format {value_format}, but this program only supports \
                     format {FORMAT}; update the program"
                ),
            ),
            Err(_) => {
                let message = "not a value record; another application wrote this key's value";
                Error::new(ErrorKind::Foreign, message)
            }
        })
    }

    /// Returns the value of `key`, unless it has expired.
    pub(crate) fn value(&self, key: &LockKey, time: &Time) -> Result<Option<FencedValue>> {
        if self.key != key.as_str() {
            let message = "the record of the key's value belongs to a different key";
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        if self.age(time) >= Duration::from_micros(self.ttl) {
            return Ok(None);
        }
        let token = FencingToken::new(self.version.token).ok_or_else(corrupt)?;
        let bytes = STANDARD_NO_PAD.decode(&self.bytes).map_err(|_| corrupt())?;
        Ok(Some(FencedValue::new(ValueVersion::new(token, self.version.nonce), bytes)))
    }

    /// Returns whether the record can be deleted.
    pub(crate) fn is_obsolete(&self, time: &Time) -> bool {
        self.age(time) >= self.keep()
    }

    /// Returns how long the store must keep the record. It outlasts the value, so that a delayed
    /// request to create it still fails.
    fn keep(&self) -> Duration {
        Duration::from_micros(self.ttl) + RETENTION
    }

    /// Returns the time since the write.
    ///
    /// In a later era, only the wall clock can tell. Restarting the TTL instead, as leases do by
    /// default, would revive expired values and keep long-lived ones forever.
    fn age(&self, time: &Time) -> Duration {
        let Written { era, lease, day } = &self.written;
        let (now, then) = if era == time.era() { (time.lease(), lease) } else { (time.day(), day) };
        now.saturating_sub(Duration::from_micros(*then))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;

    /// A record as the first version stored it. Never change it.
    const STORED: &str = r#"{"value_format":1,"key":"invoice/42","nonce":7312,
        "version":{"token":1766180000000001,"nonce":18446744073709551615},"ttl":30000000,
        "written":{"era":"c0ffee","lease":11000000,"day":1766180000000000},"bytes":"c2VzYW1l"}"#;

    fn key() -> LockKey {
        LockKey::new("invoice/42").unwrap()
    }

    fn at(seconds: u64) -> Time {
        Time::of_day(Duration::ZERO).with_lease_clock(Duration::from_secs(seconds), "c0ffee")
    }

    fn read(text: &str, time: &Time) -> Result<Option<FencedValue>> {
        ValueRecord::decode(text.as_bytes())?.value(&key(), time)
    }

    fn stored() -> FencedValue {
        let token = FencingToken::new(1_766_180_000_000_001).unwrap();
        FencedValue::new(ValueVersion::new(token, u64::MAX), "sesame")
    }

    #[test]
    fn stored_record_is_read_until_it_expires() {
        assert_eq!(read(STORED, &at(40)).unwrap(), Some(stored()));
        assert_eq!(read(STORED, &at(41)).unwrap(), None);
        let extended = STORED.replacen('{', r#"{"from":"a later version","#, 1);
        assert_eq!(read(&extended, &at(40)).unwrap(), Some(stored()));
    }

    /// Covers X1, V3.
    #[test]
    fn unreadable_records_are_rejected_without_quoting_them() {
        for (from, to, kind) in [
            ("\"value_format\":1", "\"value_format\":2", ErrorKind::Misconfigured),
            ("\"value_format\"", "\"other\"", ErrorKind::Foreign),
            ("30000000", "\"c2VzYW1l\"", ErrorKind::Corrupt),
            ("1766180000000001", "0", ErrorKind::Corrupt),
            ("c2VzYW1l", "c2VzYW1l!", ErrorKind::Corrupt),
            ("invoice/42", "invoice/43", ErrorKind::Corrupt),
        ] {
            let error = read(&STORED.replacen(from, to, 1), &at(20)).unwrap_err();
            assert_eq!(error.kind(), kind, "{to}");
            assert!(!format!("{error:#} {error:?}").contains("c2VzYW1l"), "{error:?}");
        }
    }

    /// Listings skip foreign records but fail on corrupt ones, in version 04e528e too.
    #[test]
    fn value_record_is_foreign_to_the_decoder_of_locks() {
        let new = ValueRecord::encode(&key(), &stored(), Ttl::MAX, &at(0), 1000).unwrap();
        let error = Record::decode_any(new.as_write().record).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Foreign);
    }

    /// Covers V3.
    #[test]
    fn clock_error_extends_the_ttl() {
        let second = Duration::from_secs(1);
        let time = at(0).with_error(Duration::from_secs(3));
        let new = ValueRecord::encode(&key(), &stored(), Ttl::new(second).unwrap(), &time, 1000);
        let text = String::from_utf8(new.unwrap().as_write().record.to_vec()).unwrap();
        assert_eq!([3, 4].map(|now| read(&text, &at(now)).unwrap().is_some()), [true, false]);
    }

    #[test]
    fn largest_value_fits_the_documented_record_size() {
        let key = LockKey::new("\"".repeat(LockKey::MAX_LEN)).unwrap();
        let value = FencedValue::new(stored().version, vec![0; FencedValue::MAX_LEN]);
        assert!(ValueRecord::encode(&key, &value, Ttl::MAX, &at(0), 96 * 1024).is_ok());
        let error = ValueRecord::encode(&key, &value, Ttl::MAX, &at(0), 80_000).unwrap_err();
        assert!(error.is_unsupported() && error.to_string().contains("limit is 80000"), "{error}");
    }
}
