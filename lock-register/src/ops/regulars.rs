//! Remembers which records a provider has just written, so that it may wait for their locks again.
//!
//! A few clients that keep using a key are served best by a line in the store, which is fair and
//! never idle. Only those whose last write began a moment ago may join it. Once the line takes
//! longer than that moment, its clients drop out, so it cannot grow with a crowd.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use tokio::time::Instant;

/// How long a write counts from its start, and so the longest that the line can take.
const MOMENT: Duration = Duration::from_millis(100);

/// How many records are remembered. One that is forgotten only costs its next write a backoff.
const CAPACITY: usize = 32;

/// The hashed names of the latest records, and when their writes began.
#[derive(Debug, Default)]
pub(crate) struct Regulars {
    hasher: RandomState,
    written: Mutex<Vec<(u64, Instant)>>,
}

impl Regulars {
    pub(crate) fn record_write(&self, name: &str, began: Instant) {
        let hash = self.hasher.hash_one(name);
        let mut written = locked(&self.written);
        written.retain(|(other, _)| *other != hash);
        if written.len() == CAPACITY {
            written.remove(0);
        }
        written.push((hash, began));
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        let hash = self.hasher.hash_one(name);
        locked(&self.written)
            .iter()
            .any(|(other, began)| *other == hash && began.elapsed() < MOMENT)
    }
}
