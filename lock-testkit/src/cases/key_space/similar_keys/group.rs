//! Generates and shrinks groups of keys that share everything but one fragment.
//!
//! Independent random strings practically never collide. Holding a group of *n* similar keys tests
//! every pair of them with *n* requests, and shrinking then removes all but the pair that matters.
//!
//! This does not use proptest. Cargo resolves the test kit for many programs that never build it,
//! and proptest's lower bounds conflict with versions that those programs may have pinned.

use std::collections::BTreeSet;
use std::iter::successors;

use fastrand::Rng;

use super::kinds::{KINDS, Kind, PADDINGS, Place, pick};

/// Only one in this many fragments is listed, since a listing may scan the whole store.
pub(super) const LISTED_ONE_IN: usize = 5;

/// The bytes to leave for a fragment and its neighbours when a key is padded.
const MAX_FRAGMENT_LEN: usize = 24;

/// The text that may come directly before and after a fragment. The first of each is the simplest.
const LEFT: [&str; 4] = ["a", "a/", "a.", "A "];
const RIGHT: [&str; 4] = ["b", "/b", ".b", ""];

/// Keys that differ only in their fragment.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Group {
    kind: Kind,
    round: usize,
    fragments: Vec<String>,
    left: &'static str,
    right: &'static str,
    padding: &'static str,
    /// The bytes to fill with copies of `padding`.
    padded_len: usize,
    /// How much of the padding comes before the fragment.
    percent_before: usize,
}

impl Group {
    /// Generates the group of a seed, which also selects its kind and its round. `room` is the
    /// number of bytes that a key has left beside one salt.
    pub(super) fn new(seed: u64, room: usize) -> Self {
        let mut rng = Rng::with_seed(seed);
        let index = usize::try_from(seed % (1 << 32)).expect("32 bits should fit");
        let kind = KINDS[index % KINDS.len()];
        let round = index / KINDS.len();

        // Stores often hash long keys, which hides their other mistakes, so only some rounds are
        // padded.
        let is_padded = kind.is_padded() && round % 2 == 1;
        let max_padded_len = if is_padded { room.saturating_sub(MAX_FRAGMENT_LEN) } else { 0 };
        Self {
            kind,
            round,
            fragments: kind.fragments(round, room, &mut rng),
            left: if round == 0 { LEFT[0] } else { pick(&mut rng, &LEFT) },
            right: if round == 0 { RIGHT[0] } else { pick(&mut rng, &RIGHT) },
            padding: pick(&mut rng, &PADDINGS),
            padded_len: rng.u32(..) as usize % (max_padded_len + 1),
            percent_before: rng.u8(..=100).into(),
        }
    }

    /// Returns the keys. The salt keeps them apart from those of other groups and cases.
    pub(super) fn keys(&self, salt: &str) -> Vec<String> {
        self.fragments.iter().map(|fragment| self.key(salt, fragment)).collect()
    }

    fn key(&self, salt: &str, fragment: &str) -> String {
        let [before, after] = self.surroundings();
        match self.kind.place() {
            Place::Start => format!("{fragment}{after}{salt}"),
            Place::Middle => format!("{salt}{before}{fragment}{after}"),
            Place::End => format!("{salt}{before}{fragment}"),
            Place::Everywhere => format!("{salt}{fragment}{salt}"),
        }
    }

    /// Returns the text before and after the fragment.
    fn surroundings(&self) -> [String; 2] {
        let Self { left, right, padding, .. } = *self;
        let count = self.padded_len / padding.len();
        let before = match self.kind.place() {
            // Without a neighbour, a key of a fragment and the salt can look like a number.
            Place::Start => return [String::new(), padding.repeat(count)],
            Place::End => count,
            Place::Middle | Place::Everywhere => count * self.percent_before / 100,
        };
        [padding.repeat(before) + left, right.to_owned() + &padding.repeat(count - before)]
    }

    /// Returns the prefixes to list. All of them contain the salt.
    pub(super) fn prefixes(&self, salt: &str) -> Vec<String> {
        let [before, _] = self.surroundings();
        let prefix = |fragment: &str| match self.kind.place() {
            Place::Start => self.key(salt, fragment),
            Place::Middle | Place::End => format!("{salt}{before}{fragment}"),
            Place::Everywhere => format!("{salt}{fragment}"),
        };
        let listed = self.fragments.iter().map(String::as_str).filter(|one| self.is_listed(one));
        listed.chain([""]).map(prefix).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns whether to list a fragment. This must not change when other fragments are dropped.
    fn is_listed(&self, fragment: &str) -> bool {
        let mix = |hash: usize, byte: u8| (hash * 33 + usize::from(byte)) % 1_009;
        let turn = fragment.bytes().fold(0, mix) % LISTED_ONE_IN;
        self.kind == Kind::Punctuation || turn == self.round % LISTED_ONE_IN
    }

    /// Returns the groups that are one step simpler, with the biggest steps first.
    pub(super) fn simpler(&self) -> Vec<Self> {
        let mut simpler = Vec::new();

        // Drop from the end, so that the first and simplest fragments are the last to go.
        let count = self.fragments.len();
        for size in halvings(count / 2) {
            for start in (0..count).step_by(size).rev() {
                let mut group = self.clone();
                group.fragments.drain(start..count.min(start + size));
                simpler.push(group);
            }
        }

        for cut in halvings(self.padded_len) {
            simpler.push(Self { padded_len: self.padded_len - cut, ..self.clone() });
        }
        simpler.push(Self { padding: PADDINGS[0], ..self.clone() });
        simpler.push(Self { left: LEFT[0], ..self.clone() });
        simpler.push(Self { right: RIGHT[0], ..self.clone() });
        simpler.retain(|group| group != self);
        simpler
    }
}

/// Returns `from`, half of it, and so on down to 1.
fn halvings(from: usize) -> impl Iterator<Item = usize> {
    successors(Some(from), |size| Some(size / 2)).take_while(|size| *size > 0)
}

#[cfg(test)]
mod tests {
    use lock_core::LockKey;

    use super::super::kinds::ROUNDS;
    use super::*;

    const SALT: &str = "123456789012345";

    fn keys(seed: u64) -> Vec<String> {
        Group::new(seed, LockKey::MAX_LEN - SALT.len()).keys(SALT)
    }

    #[test]
    fn seed_yields_the_same_distinct_and_valid_keys() {
        for seed in (0..(ROUNDS * KINDS.len()) as u64).chain([u64::MAX]) {
            let group = keys(seed);
            assert_eq!(group, keys(seed));
            assert_eq!(group.iter().collect::<BTreeSet<_>>().len(), group.len(), "{group:?}");
            assert!((2..100).contains(&group.len()), "{group:?}");
            assert!(group.iter().all(|key| LockKey::new(key).is_ok()), "{group:?}");
        }
    }
}
