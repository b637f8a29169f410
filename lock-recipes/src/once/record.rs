//! The stored response: its format, and writing it.
//!
//! It is the fenced value of the request's lock key, and consists of:
//!
//! | bytes | contents |
//! |---|---|
//! | 5 | `once` and the format number, 0x01 |
//! | 32 | the payload's fingerprint |
//! | 1 | 0x01 if the response follows, or 0x00 if it could not be stored |
//! | the rest | the response |

use lock_core::{Error, ErrorKind, FencedValue, Lease, Result, ValueSnapshot};

use crate::markers::Marker;

const TAG: &[u8] = b"once\x01";

/// The size of the largest response that fits in a value.
pub(super) const MAX_RESPONSE_LEN: usize =
    FencedValue::MAX_LEN - TAG.len() - size_of::<Fingerprint>() - 1;

/// The SHA-256 hash of a payload's parts, each preceded by its length as a big-endian `u64`.
pub(super) type Fingerprint = [u8; 32];

/// What is stored for a request that has succeeded.
pub(super) struct Record<'a> {
    pub(super) fingerprint: &'a Fingerprint,
    pub(super) response: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    /// Returns `None` for anything but this format, such as a later format or a checkpoint that the
    /// work wrote. The marker then decides whether the work is done.
    pub(super) fn decode(value: &'a ValueSnapshot) -> Option<Self> {
        let (fingerprint, rest) = value.bytes()?.strip_prefix(TAG)?.split_first_chunk()?;
        let (has_response, response) = rest.split_first()?;
        Some(Self { fingerprint, response: (*has_response == 1).then_some(response) })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let has_response = [u8::from(self.response.is_some())];
        [TAG, self.fingerprint, &has_response, self.response.unwrap_or_default()].concat()
    }
}

/// Rejects a response that is too large to store.
pub(super) fn check_len(response: Vec<u8>) -> Result<Vec<u8>> {
    let len = response.len();
    if len <= MAX_RESPONSE_LEN {
        return Ok(response);
    }
    let message = format!(
        "the response has {len} bytes; the limit is {MAX_RESPONSE_LEN}, so return a reference to \
         the data"
    );
    Err(Error::new(ErrorKind::Invalid, message))
}

/// Writes an encoded record with the same TTL and retries as its marker.
pub(super) async fn write(marker: &Marker, lease: &Lease, record: &[u8]) -> Result<()> {
    let write = || async {
        // There is usually no value yet, so try without reading first.
        match lease.set_value(&ValueSnapshot::default(), record, marker.ttl).await {
            Err(error) if error.is_conflict() => {}
            result => return result.map(drop),
        }

        // There is a value. It is replaced only if it is not a valid record.
        let seen = lease.value().await?;
        if seen.bytes() == Some(record) {
            return Ok(()); // an earlier try, whose response was lost
        }
        // Clients may already have seen that response, so it must not change.
        if Record::decode(&seen).is_some() {
            let message = "the work also ran elsewhere, and that response was stored first";
            return Err(Error::new(ErrorKind::Lost, message));
        }
        lease.set_value(&seen, record, marker.ttl).await.map(drop)
    };

    let is_transient =
        |error: &Error| error.is_unavailable() || error.is_denied() || error.is_conflict();
    marker.retry(is_transient, write).await
}
