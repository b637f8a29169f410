//! What the JSON values of a job have in common: a `kind`, a `format`, and text of a bounded size.

use lock_core::{Error, ErrorKind, Lease, Result, ValueSnapshot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const FORMAT: u64 = 1;

/// Why a value cannot be read. The parser's errors are dropped, because they may quote it.
pub(crate) enum Unreadable {
    Foreign,
    Damaged,
    Newer,
}

impl Unreadable {
    /// Explains that the value of `key` should have been `what`. `or_else` is a further remedy.
    pub(crate) fn into_error(self, key: &str, what: &str, or_else: &str) -> Error {
        let (kind, problem) = match self {
            Self::Foreign => {
                (ErrorKind::Foreign, format!("is not {what}; give the job another name"))
            }
            Self::Damaged => (ErrorKind::Corrupt, "is damaged; restore it".into()),
            Self::Newer => {
                (ErrorKind::Unsupported, "was written by a newer version; upgrade".into())
            }
        };
        Error::new(kind, format!("the value of the key `{key}` {problem}{or_else}"))
    }
}

/// Parses a value of this kind. Returns `None` if there is no value.
pub(crate) fn decode<T: DeserializeOwned>(
    kind: &str,
    snapshot: &ValueSnapshot,
) -> Result<Option<T>, Unreadable> {
    #[derive(Deserialize)]
    struct Header {
        kind: String,
        format: u64,
    }
    let Some(bytes) = snapshot.bytes().filter(|bytes| !bytes.is_empty()) else { return Ok(None) };
    match serde_json::from_slice::<Header>(bytes).ok().filter(|header| header.kind == kind) {
        None => Err(Unreadable::Foreign),
        Some(Header { format: FORMAT, .. }) => {
            serde_json::from_slice(bytes).map(Some).map_err(|_| Unreadable::Damaged)
        }
        Some(_) => Err(Unreadable::Newer),
    }
}

/// Returns the fields that [`decode`] checks.
pub(crate) fn header(kind: &str) -> [(String, Value); 2] {
    [("kind".into(), kind.into()), ("format".into(), FORMAT.into())]
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|source| {
        Error::new(ErrorKind::Invalid, "failed to encode the job's state").with_source(source)
    })
}

/// Deletes a value whose fencing token is ahead of the lock's, since no write could replace it.
pub(crate) async fn make_writable(lease: &Lease, seen: ValueSnapshot) -> Result<ValueSnapshot> {
    if seen.version().map(|version| version.token) <= lease.fencing_token() {
        return Ok(seen);
    }
    lease.delete_value(&seen).await?;
    lease.value().await
}

/// Cuts a text to `max` bytes, and marks the cut. A text that was already cut stays as it is.
pub(crate) fn truncated(mut text: String, max: usize) -> String {
    if text.trim_end_matches('…').len() > max || text.len() > max + '…'.len_utf8() {
        text.truncate(text.floor_char_boundary(max));
        text.push('…');
    }
    text
}
