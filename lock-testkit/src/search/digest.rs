//! Shortens a timeline to the lines that can explain a failure.

use std::collections::{BTreeMap, BTreeSet};

use super::keys::{is_marker, subject};

#[derive(Debug, Default)]
pub(super) struct Digest {
    /// Each line, with its replica, and its key if it is routine enough to be left out.
    pub(super) lines: Vec<(usize, Option<String>, String)>,
    /// The keys that an incident or a deadlock names.
    pub(super) named: BTreeSet<String>,
}

impl Digest {
    /// Returns the lines to show, and how many others each key or recipe has.
    pub(super) fn shorten(&self) -> (Vec<&str>, BTreeMap<&str, usize>) {
        let mut shown = Vec::new();
        let mut left_out = BTreeMap::new();
        let mut latest = BTreeMap::new();
        for (replica, key, line) in &self.lines {
            // A replica that polls for a key, as it does for a running job, repeats itself.
            let untimed = line.trim_start().split_once(' ').map(|(_, rest)| rest);
            let is_repeat = latest.insert((replica, key), untimed) == Some(untimed);
            if key.is_none() {
                latest.retain(|(other, _), _| *other != replica);
            }

            match key {
                Some(key) if is_repeat || !self.shows(key) => {
                    *left_out.entry(subject(key)).or_default() += 1;
                }
                _ => shown.push(line.as_str()),
            }
        }
        (shown, left_out)
    }

    fn shows(&self, key: &str) -> bool {
        if is_marker(key) {
            return self.named.contains(key);
        }
        self.named.is_empty() || self.named.iter().any(|name| subject(name) == subject(key))
    }
}
