//! Lets a test change the text of the scripts.

use std::cell::Cell;

thread_local! {
    /// The text to replace in the scripts that this thread assembles, and its replacement.
    pub(crate) static MISTAKE: Cell<Option<(&'static str, &'static str)>> = const { Cell::new(None) };
    pub(crate) static IS_INJECTED: Cell<bool> = const { Cell::new(false) };
}

/// Applies this thread's mistake now, and returns a function that yields the result.
pub(super) fn inject(mut script: String) -> impl FnOnce() -> String {
    if let Some((right, wrong)) = MISTAKE.get().filter(|(right, _)| script.contains(right)) {
        IS_INJECTED.set(true);
        script = script.replace(right, wrong);
    }
    || script
}
