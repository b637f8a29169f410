//! Lets a test change the text of the scripts.

use std::cell::Cell;

thread_local! {
    /// The text to replace in the scripts that this thread assembles, and its replacement.
    pub(crate) static MISTAKE: Cell<Option<(&'static str, &'static str)>> = const { Cell::new(None) };
    pub(crate) static IS_INJECTED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn inject(script: String) -> String {
    let Some((right, wrong)) = MISTAKE.get().filter(|(right, _)| script.contains(right)) else {
        return script;
    };
    IS_INJECTED.set(true);
    script.replace(right, wrong)
}
