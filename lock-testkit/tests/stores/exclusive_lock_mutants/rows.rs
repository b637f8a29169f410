//! Maps lock keys to row names in the store's tables.

use lock_core::OwnerToken;

use super::backend::BuggyLock;
use super::bug::Bug;

impl BuggyLock {
    pub(crate) fn row_unless(&self, forgets_the_prefix: Bug) -> String {
        let key = self.claim.key().as_str();
        let key = match self.shared.bug {
            Some(Bug::KeysFolded) => key.to_lowercase(),
            Some(Bug::KeysTrimmedAtStart) => key.trim_start().into(),
            Some(Bug::KeysTrimmedAtEnd) => key.trim_end().into(),
            Some(Bug::KeysTruncated) => key.chars().take(255).collect(),
            Some(Bug::KeysNormalised) => normalised(key),
            Some(Bug::KeysUnescaped) => key.replace("%61", "a"),
            Some(Bug::KeysArePaths) => key.trim_start_matches("../").replace("//", "/"),
            _ => key.into(),
        };
        let prefix = if self.has(forgets_the_prefix) { "" } else { self.prefix };
        format!("{prefix}{key}")
    }

    pub(crate) fn row(&self) -> String {
        self.row_unless(Bug::PrefixForgotten)
    }

    /// Returns the row name, passed through `corrupt` if `bug` is injected.
    pub(crate) fn row_if(&self, bug: Bug, corrupt: impl Fn(&str) -> String) -> String {
        let row = self.row();
        if self.has(bug) { corrupt(&row) } else { row }
    }

    pub(crate) fn counter(&self) -> String {
        match self.shared.bug {
            Some(Bug::OneCounterForAllKeys) => String::new(),
            Some(Bug::CountersFolded) => self.row().to_lowercase(),
            _ => self.row_unless(Bug::PrefixForgottenByCounters),
        }
    }

    pub(crate) fn metadata_row(&self, owner: OwnerToken) -> String {
        match self.shared.bug {
            Some(Bug::MetadataPerOwner) => owner.expose().into(),
            _ => self.row_if(Bug::MetadataKeysFolded, str::to_lowercase),
        }
    }

    pub(crate) fn tombstone(&self) -> (String, OwnerToken) {
        let for_all = self.has(Bug::TombstoneForEveryOwner);
        let owner = if for_all { OwnerToken::from_bits([0; 16]) } else { self.owner() };
        (self.row(), owner)
    }

    pub(crate) fn tombstone_as_read(&self) -> (String, OwnerToken) {
        let (row, owner) = self.tombstone();
        let folds = self.has(Bug::TombstonesFoldedWhenRead);
        (if folds { row.to_lowercase() } else { row }, owner)
    }

    pub(crate) fn queue_name(&self) -> String {
        match self.shared.bug {
            Some(Bug::OneQueueForAllKeys) => String::new(),
            Some(Bug::QueueWithoutPrefix) => self.claim.key().as_str().into(),
            _ => self.row_if(Bug::QueueFoldsTheKey, str::to_lowercase),
        }
    }
}

pub(crate) fn normalised(key: &str) -> String {
    key.replace("e\u{301}", "\u{e9}")
}

pub(crate) fn trimmed(key: &str) -> String {
    key.trim_end().into()
}

/// Truncates a key to 63 characters.
pub(crate) fn truncated(key: &str) -> String {
    key.chars().take(63).collect()
}
