//! The cleanup policy: when to look for idle records, where, and which ones to delete.
//!
//! Only new records make a store grow, so they drive the sweep. It examines two records for each
//! one created, in a background task that no lock operation waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lock_core::Result;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::contract::register::Register;
use crate::contract::sweep::Sweep;
use crate::record::Record;
use crate::record::value_record::ValueRecord;

/// How many records one scan examines, and one request deletes.
const SCAN_LIMIT: usize = 64;

/// How many records a scan from a guessed position examines, to reach those far from any guess.
const GUESSED_SCAN_LIMIT: usize = 512;

/// Abandons a sweep that hangs, so that it cannot prevent later ones.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a release waits for the first sweep, if the store asks for that.
const FIRST_SWEEP_WAIT: Duration = Duration::from_secs(1);

/// The characters that record names consist of.
const ALPHABET: &str = "-0123456789=_abcdefghijklmnopqrstuvwxyz";

/// One provider's progress through the records.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    created: AtomicUsize,
    /// Whether a release has yet to wait for the first sweep.
    is_first_awaited: AtomicBool,
    /// The name to continue after, or `None` to start at random. Locked during a sweep.
    cursor: Arc<Mutex<Option<String>>>,
}

impl Sweeper {
    /// Counts a newly created record, and starts a sweep in the background if one is due.
    ///
    /// The very first record triggers one, because a short-lived process may never create another.
    pub(crate) fn record_created<R: Register>(&self, register: &Arc<R>, name: &str) {
        let is_due = self.created.fetch_add(1, Ordering::Relaxed).is_multiple_of(SCAN_LIMIT / 2);
        if is_due
            && register.throttled_for().is_zero()
            && register.as_sweep().is_some()
            && let Ok(runtime) = Handle::try_current()
            && let Ok(mut cursor) = Arc::clone(&self.cursor).try_lock_owned()
        {
            let (register, name) = (Arc::clone(register), name.to_owned());
            runtime.spawn(async move {
                let _ = timeout(SWEEP_TIMEOUT, sweep(&*register, &mut cursor, &name)).await;
            });
        }
    }

    pub(crate) fn await_first(&self) {
        self.is_first_awaited.store(true, Ordering::Relaxed);
    }

    /// Gives the first sweep time to delete something, since the process may be about to exit.
    pub(crate) async fn after_release(&self) {
        if self.created.load(Ordering::Relaxed) > 0
            && self.is_first_awaited.swap(false, Ordering::Relaxed)
        {
            let _ = timeout(FIRST_SWEEP_WAIT, self.cursor.lock()).await;
        }
    }

    /// Sweeps now, in place of the sweep that the next new record would start.
    pub(crate) async fn sweep_now<R: Register>(&self, register: &R) {
        if let Ok(mut cursor) = self.cursor.try_lock() {
            self.created.store(1, Ordering::Relaxed);
            let _ = sweep(register, &mut cursor, "").await;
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

/// Sweeps the records after the cursor, wrapping around at the end. `near` is a name in use.
///
/// A failure clears the cursor, so that the next sweep can get past whatever caused it.
async fn sweep<R: Register>(register: &R, cursor: &mut Option<String>, near: &str) -> Result<()> {
    let Some(store) = register.as_sweep() else { return Ok(()) };
    let start = match cursor.take() {
        None => store.sample().await?,
        resumed => resumed,
    };
    let is_guess = start.is_none();
    let limit = if is_guess { GUESSED_SCAN_LIMIT } else { SCAN_LIMIT };
    let start = start.unwrap_or_else(|| random_start(near));
    let mut next = sweep_once(register, store, &start, limit).await?;
    if next.is_none() && !start.is_empty() {
        next = sweep_once(register, store, "", limit).await?;
    }
    // Going on by chance leaves no record out of reach, for one more scan on average.
    while let Some(after) = next.as_deref().filter(|_| is_guess && fastrand::bool()) {
        next = sweep_once(register, store, after, limit).await?;
    }
    *cursor = Some(next.unwrap_or_default());
    Ok(())
}

/// Scans once and deletes what is safe to delete. Returns where to continue, unless at the end.
async fn sweep_once<R: Register>(
    register: &R,
    store: &dyn Sweep<R::Version>,
    after: &str,
    limit: usize,
) -> Result<Option<String>> {
    let scanned = store.scan(after, limit).await?;
    let (mut obsolete, mut undated) = (Vec::new(), Vec::new());
    for (name, version, bytes) in scanned.idle {
        if register
            .as_foreign_locks()
            .is_some_and(|others| others.foreign_holder(&version).is_some())
        {
            continue;
        }
        let Ok(record) = Record::decode_any(&bytes) else {
            if ValueRecord::decode(&bytes).is_ok_and(|value| value.is_obsolete(&scanned.time)) {
                obsolete.push((name, version));
            }
            continue;
        };
        // The store's verdict is not enough: older versions ignored the fencing token in `keep`.
        if record.is_obsolete(&scanned.time) {
            obsolete.push((name, version));
        } else if record.clock(&scanned.time).is_none() {
            undated.push((name, version, record));
        }
    }
    for records in obsolete.chunks(SCAN_LIMIT) {
        store.delete(records.to_vec()).await?;
    }
    // These never age until a write moves them into the current era.
    for (name, version, mut record) in undated {
        record.advance(&scanned.time);
        if let Ok(new) = record.seal(None, register.limits().record(), &scanned.time) {
            register.swap(&name, Some(&version), new.as_write()).await?;
        }
    }
    Ok(scanned.next)
}
