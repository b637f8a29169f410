//! Incremental key listing with `SCAN`.

use lock_core::Result;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::error::translate;

/// The `COUNT` hint for each `SCAN`, chosen to block the server for less than a millisecond.
const SCAN_COUNT: usize = 1_000;

/// One page of keys, and the cursor for the next page if there is one.
#[derive(Debug)]
pub(crate) struct Scanned {
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) next: Option<String>,
}

/// Builds a `SCAN` for string keys that match `pattern`.
pub(super) fn command(pattern: &str, from: &str) -> Cmd {
    let mut scan = cmd("SCAN");
    scan.arg(from).arg("MATCH").arg(pattern).arg("COUNT").arg(SCAN_COUNT).arg("TYPE").arg("string");
    scan
}

pub(super) fn read(reply: Value) -> Result<Scanned> {
    // A cluster connection returns the server's error as a value.
    let reply = reply.extract_error().map_err(translate)?;
    let read = <(String, Vec<Vec<u8>>)>::from_redis_value(reply);
    let (next, keys) = read.map_err(|error| translate(error.into()))?;
    Ok(Scanned { keys, next: Some(next).filter(|next| next != "0") })
}
