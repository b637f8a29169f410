//! Telling the runs of a search from a replay.
//!
//! A list of incidents is a plain `Vec`, so that it can be pasted. However, proptest keeps the value
//! tree behind it for exactly as long as it runs or shrinks that case.

use std::sync::Arc;

thread_local! {
    static TREES: Arc<()> = Arc::new(());
}

/// Marks the runs on this thread as part of a search, for as long as it exists.
pub(super) struct Searching {
    _tree: Arc<()>,
}

impl Searching {
    pub(super) fn begin() -> Self {
        Self { _tree: TREES.with(Arc::clone) }
    }

    pub(super) fn is_under_way() -> bool {
        TREES.with(Arc::strong_count) > 1
    }
}
