//! The cleanup policy: when to look for idle records, where, and which ones to delete.
//!
//! Only new records make a store grow, so they drive the sweep. It examines two records for each
//! one created, in a background task that no lock operation waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lock_core::__private::is_partial;
use lock_core::{Error, Result};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::contract::register::Register;
use crate::contract::sweep::{Scanned, Sweep};
use crate::contract::time::Time;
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
    /// Locked during a sweep.
    progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The name to continue after, or `None` to start at random.
    cursor: Option<String>,
    has_warned: bool,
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
            && let Ok(mut progress) = Arc::clone(&self.progress).try_lock_owned()
        {
            let register = Arc::clone(register);
            let name = name.to_owned();
            runtime.spawn(async move {
                let _ = timeout(SWEEP_TIMEOUT, sweep(&*register, &mut progress, &name)).await;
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
            let _ = timeout(FIRST_SWEEP_WAIT, self.progress.lock()).await;
        }
    }

    /// Sweeps now, in place of the sweep that the next new record would start.
    pub(crate) async fn sweep_now<R: Register>(&self, register: &R) {
        if let Ok(mut progress) = self.progress.try_lock() {
            self.created.store(1, Ordering::Relaxed);
            let _ = sweep(register, &mut progress, "").await;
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
async fn sweep<R: Register>(register: &R, progress: &mut Progress, near: &str) -> Result<()> {
    let Some(store) = register.as_sweep() else { return Ok(()) };

    // Resume at the cursor. Without one, start at a sampled name, or else at a guessed one.
    let start = match progress.cursor.take() {
        None => store.sample().await?,
        resumed => resumed,
    };
    let is_guess = start.is_none();
    let limit = if is_guess { GUESSED_SCAN_LIMIT } else { SCAN_LIMIT };
    let start = start.unwrap_or_else(|| random_start(near));

    let mut pass = Pass { register, store, limit, has_warned: &mut progress.has_warned };
    let mut next = pass.sweep_after(&start).await?;
    if next.is_none() && !start.is_empty() {
        next = pass.sweep_after("").await?;
    }

    // After a guess, toss a coin for each further scan. Every record can then be reached, at the
    // cost of one more scan on average.
    while let Some(after) = next.as_deref().filter(|_| is_guess && fastrand::bool()) {
        next = pass.sweep_after(after).await?;
    }

    progress.cursor = Some(next.unwrap_or_default());
    Ok(())
}

/// One sweep.
struct Pass<'a, R: Register> {
    register: &'a R,
    store: &'a dyn Sweep<R::Version>,
    limit: usize,
    has_warned: &'a mut bool,
}

impl<R: Register> Pass<'_, R> {
    /// Sweeps one scan's records, and more for as long as some cannot be deleted, since those would
    /// otherwise hide the rest. Returns where to continue, unless at the end.
    async fn sweep_after(&mut self, start: &str) -> Result<Option<String>> {
        let mut after = start.to_owned();
        loop {
            let Scanned { idle, next, time } = self.store.scan(&after, self.limit).await?;
            let is_stuck = self.delete_obsolete(idle, &time).await?;
            match next {
                Some(next) if is_stuck && next > after => after = next,
                next => return Ok(next),
            }
        }
    }

    /// Deletes what is safe to delete, and returns whether any record has to stay indefinitely.
    async fn delete_obsolete(
        &mut self,
        idle: Vec<(String, R::Version, Vec<u8>)>,
        time: &Time,
    ) -> Result<bool> {
        let register = self.register;
        let mut is_stuck = false;
        let mut obsolete = Vec::new();
        let mut undated = Vec::new();

        for (name, version, bytes) in idle {
            let others = register.as_foreign_locks();
            if others.is_some_and(|others| others.foreign_holder(&version).is_some()) {
                continue;
            }
            match Record::decode_any(&bytes) {
                // The store's verdict is not enough: records that were stored by the release of
                // 2026-12-25 have a `keep` that ignores the fencing token.
                Ok(record) if record.is_obsolete(time) => obsolete.push((name, version)),
                Ok(record) if record.clock(time).is_none() => undated.push((name, version, record)),
                Ok(_) => {}
                Err(error) => match ValueRecord::decode(&bytes) {
                    Ok(value) if value.is_obsolete(time) => obsolete.push((name, version)),
                    Ok(_) => {}
                    Err(_) => {
                        is_stuck = true;
                        self.warn(&name, &error);
                    }
                },
            }
        }

        for records in obsolete.chunks(SCAN_LIMIT) {
            match self.store.delete(records.to_vec()).await {
                // The store has reported which records it could not delete.
                Err(error) if is_partial(&error) => is_stuck = true,
                deleted => deleted?,
            }
        }

        // These never age until a write moves them into the current era.
        for (name, version, mut record) in undated {
            record.advance(time);
            if let Ok(new) = record.seal(None, register.limits().record(), time) {
                register.swap(&name, Some(&version), new.as_write()).await?;
            }
        }
        Ok(is_stuck)
    }

    /// Reports a provider's first unreadable record. Every sweep may meet the same ones.
    fn warn(&mut self, name: &str, error: &Error) {
        if !std::mem::replace(self.has_warned, true) {
            tracing::warn!(
                record = ?name,
                %error,
                "the cleanup skips a record that cannot be read, and any others like it"
            );
        }
    }
}
