//! Records panics in detached tasks, which would otherwise go unnoticed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{set_hook, take_hook};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

thread_local! {
    /// The number of the case whose runtime owns this thread.
    static CASE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The first panic on each case's threads.
static PANICS: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());

fn panics() -> MutexGuard<'static, BTreeMap<u64, String>> {
    PANICS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Attributes this thread's future panics to the given case.
pub(super) fn record_for_case(case: u64) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = take_hook();
        set_hook(Box::new(move |panic| {
            // The thread-local is unavailable while the thread is exiting.
            if let Some(case) = CASE.try_with(Cell::get).ok().flatten() {
                panics().entry(case).or_insert_with(|| panic.to_string());
            }
            before(panic);
        }));
    });
    CASE.set(Some(case));
}

/// Removes and returns the first panic recorded for a case.
pub(super) fn take_first(case: u64) -> Option<String> {
    panics().remove(&case)
}
