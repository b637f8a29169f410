//! The keys that a run has tried to lock, and which of them an incident's key stands for.

use std::collections::BTreeSet;
use std::sync::Mutex;

use lock_core::__private::locked;
use lock_core::LockKey;

/// The keys that the store has been asked for in one run.
#[derive(Debug, Default)]
pub(super) struct Keys(Mutex<BTreeSet<LockKey>>);

impl Keys {
    pub(super) fn insert(&self, key: &LockKey) {
        locked(&self.0).insert(key.clone());
    }

    pub(super) fn all(&self) -> Vec<LockKey> {
        locked(&self.0).iter().cloned().collect()
    }
}

/// Returns whether `key` is `name` itself, or a lock that a recipe of that name takes.
///
/// The layout is under "Stored data" in the README of `lock-recipes`. No marker matches, because
/// expiring one would be a loss of data, after which even a correct service repeats its work.
pub(super) fn stands_for(name: &str, key: &str) -> bool {
    let Some(rest) = below(name, key) else { return key == name };
    let scoped = rest.strip_prefix("for/").and_then(|rest| rest.split_once('/'));
    let unscoped = scoped.map_or(rest, |(_scope, rest)| rest);
    rest == "gate" || unscoped.starts_with("run/")
}

/// Returns what follows `name/` in a key.
pub(super) fn below<'a>(name: &str, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(name)?.strip_prefix('/')
}
