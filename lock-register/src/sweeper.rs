//! The cleanup policy: when to look for idle records, where, and which ones to delete.
//!
//! Only new records make a store grow, so they drive the sweep. It examines two records for each
//! one created, in a background task that no lock operation waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_core::Result;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::record::Record;
use crate::register::Register;

/// How many records one scan examines.
const SCAN_LIMIT: usize = 64;

/// Abandons a sweep that hangs, so that it cannot prevent later ones.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The characters that record names consist of.
const ALPHABET: &str = "-0123456789=_abcdefghijklmnopqrstuvwxyz";

/// One provider's progress through the records.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    created: AtomicUsize,
    /// The name to continue after, or `None` before the first sweep. Locked during a sweep.
    cursor: Arc<Mutex<Option<String>>>,
}

impl Sweeper {
    /// Counts a newly created record, and starts a sweep if one is due.
    ///
    /// The very first record triggers one, because a short-lived process may never create another.
    pub(crate) fn record_created<R: Register>(&self, register: &Arc<R>, name: &str) {
        let is_due = self.created.fetch_add(1, Ordering::Relaxed).is_multiple_of(SCAN_LIMIT / 2);
        if is_due
            && register.as_sweep().is_some()
            && let Ok(runtime) = Handle::try_current()
            && let Ok(mut cursor) = Arc::clone(&self.cursor).try_lock_owned()
        {
            let register = Arc::clone(register);
            let after = cursor.take().unwrap_or_else(|| random_start(name));
            runtime.spawn(async move {
                // After a failure the next sweep starts elsewhere, past whatever caused it.
                let swept = timeout(SWEEP_TIMEOUT, sweep(&*register, &after)).await;
                *cursor = swept.ok().and_then(Result::ok);
            });
        }
    }
}

/// Picks a random position by cutting `name` anywhere and appending a random character.
///
/// Names cluster under a few long prefixes, so a uniformly random string would nearly always land
/// between the clusters. This lands inside the cluster that is growing, at any depth.
fn random_start(name: &str) -> String {
    let kept = name.chars().take(fastrand::usize(..name.len().max(1)));
    kept.chain(fastrand::choice(ALPHABET.as_bytes()).map(|byte| char::from(*byte))).collect()
}

/// Sweeps the records that follow `after`, wrapping around at the end. Returns the new cursor.
async fn sweep<R: Register>(register: &R, after: &str) -> Result<String> {
    match sweep_once(register, after).await? {
        None if !after.is_empty() => Ok(sweep_once(register, "").await?.unwrap_or_default()),
        next => Ok(next.unwrap_or_default()),
    }
}

/// Scans once and deletes what is safe to delete. Returns where to continue, unless at the end.
async fn sweep_once<R: Register>(register: &R, after: &str) -> Result<Option<String>> {
    let Some(store) = register.as_sweep() else { return Ok(None) };
    let scanned = store.scan(after, SCAN_LIMIT).await?;
    let (mut obsolete, mut undated) = (Vec::new(), Vec::new());
    for (name, version, bytes) in scanned.idle {
        let Ok(record) = Record::decode_any(&bytes) else { continue };
        // The store's verdict is not enough: older versions ignored the fencing token in `keep`.
        if record.is_obsolete(&scanned.time) {
            obsolete.push((name, version));
        } else if record.clock(&scanned.time).is_none() {
            undated.push((name, version, record));
        }
    }
    if !obsolete.is_empty() {
        store.delete(obsolete).await?;
    }
    // These never age until a write moves them into the current era.
    for (name, version, mut record) in undated {
        record.advance(&scanned.time);
        if let Ok(new) = record.seal(register.limits().record(), &scanned.time) {
            register.swap(&name, Some(&version), new.as_write()).await?;
        }
    }
    Ok(scanned.next)
}
