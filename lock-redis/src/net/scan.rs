//! Looks for keys, a part of a server at a time.

use lock_core::Result;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::error::translate;

/// How many keys a server looks at in one request. Its other clients wait for less than a
/// millisecond.
const KEYS: usize = 1_000;

/// Some keys of a server, and where the next request has to begin.
#[derive(Debug)]
pub(crate) struct Scanned {
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) next: Option<String>,
}

/// Makes the command for the strings that match a pattern.
pub(super) fn command(pattern: &str, from: &str) -> Cmd {
    let mut scan = cmd("SCAN");
    scan.arg(from).arg("MATCH").arg(pattern).arg("COUNT").arg(KEYS).arg("TYPE").arg("string");
    scan
}

pub(super) fn read(answer: Value) -> Result<Scanned> {
    let read = <(String, Vec<Vec<u8>>)>::from_redis_value(answer);
    let (next, keys) = read.map_err(|error| translate(error.into()))?;
    Ok(Scanned { keys, next: Some(next).filter(|next| next != "0") })
}
