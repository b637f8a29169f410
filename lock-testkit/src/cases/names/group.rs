//! Generates groups of keys that share everything but one fragment.
//!
//! Independent random strings practically never collide. Holding a group of *n* similar keys tests
//! every pair of them with *n* requests, and shrinking then removes all but the pair that matters.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::sample::select;
use proptest::strategy::{Just, Strategy};

use super::kinds::{KINDS, Kind, MAX_FRAGMENTS, PADDINGS, Place};

/// Only one in this many fragments is listed, since a listing may scan the whole store.
pub(super) const LISTED_ONE_IN: usize = 5;

/// The bytes to leave for a fragment and its neighbours when a key is padded.
const MAX_FRAGMENT_LEN: usize = 24;

/// Keys that differ only in their fragment.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Group {
    place: Place,
    before: String,
    fragments: Vec<String>,
    after: String,
    /// The fragments after which a listing's prefix ends.
    listed: Vec<String>,
}

impl Group {
    /// Returns the keys. The salt keeps them apart from those of other groups and cases.
    pub(super) fn keys(&self, salt: &str) -> Vec<String> {
        self.fragments.iter().map(|fragment| self.key(salt, fragment)).collect()
    }

    fn key(&self, salt: &str, fragment: &str) -> String {
        let Self { before, after, .. } = self;
        match self.place {
            Place::Start => format!("{fragment}{after}{salt}"),
            Place::Middle => format!("{salt}{before}{fragment}{after}"),
            Place::End => format!("{salt}{before}{fragment}"),
            Place::Everywhere => format!("{salt}{fragment}{salt}"),
        }
    }

    /// Returns the prefixes to list. All of them contain the salt.
    pub(super) fn prefixes(&self, salt: &str) -> Vec<String> {
        let prefix = |fragment: &str| match self.place {
            Place::Start => self.key(salt, fragment),
            Place::Middle | Place::End => format!("{salt}{}{fragment}", self.before),
            Place::Everywhere => format!("{salt}{fragment}"),
        };
        let fragments = self.listed.iter().map(String::as_str);
        fragments.map(prefix).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn without_listings(self) -> Self {
        Self { listed: Vec::new(), ..self }
    }
}

/// Returns the strategy for a seed, which selects the kind of group and its round. `room` is the
/// number of bytes that a key has left beside one salt.
pub(super) fn groups(seed: u64, room: usize) -> impl Strategy<Value = Group> {
    let seed = usize::try_from(seed % (1 << 32)).expect("32 bits should fit");
    let kind = KINDS[seed % KINDS.len()];
    let round = seed / KINDS.len();

    // Stores often hash long keys, which hides their other mistakes, so only some rounds are padded.
    let max_padding = match kind.is_padded() && round % 2 == 1 {
        true => room.saturating_sub(MAX_FRAGMENT_LEN),
        false => 0,
    };
    let padding = (0..=max_padding, select(&PADDINGS[..]), 0..=100_usize);
    let neighbours = match round {
        0 => Just(("a", "b")).boxed(),
        _ => (select(&["a", "a/", "a.", "A "][..]), select(&["b", "/b", ".b", ""][..])).boxed(),
    };

    // Every flag starts as `true`, and shrinks by dropping its fragment. The flags apply in reverse,
    // so that the first and simplest fragments are the last to go.
    let flags = vec(proptest::bool::weighted(1.0), MAX_FRAGMENTS);
    let fragments = kind.fragments(round, room).no_shrink();

    (flags, fragments, padding, neighbours).prop_map(move |(flags, all, padding, neighbours)| {
        let kept = all.into_iter().zip(flags.into_iter().rev()).filter(|(_, is_kept)| *is_kept);
        let fragments: Vec<_> = kept.map(|(fragment, _)| fragment).collect();
        let is_listed = |one: &&String| kind == Kind::Punctuation || is_sampled(one, round);
        let listed = fragments.iter().filter(is_listed).cloned().chain([String::new()]).collect();

        let place = kind.place();
        let [before, after] = surroundings(place, padding, neighbours);
        Group { place, before, fragments, after, listed }
    })
}

/// Returns the text before and after the fragment. `percent` of the padding goes before it.
fn surroundings(
    place: Place,
    (len, padding, percent): (usize, &str, usize),
    (left, right): (&str, &str),
) -> [String; 2] {
    let count = len / padding.len();
    let before = if place == Place::End { count } else { count * percent / 100 };
    match place {
        // Without a neighbour, a key of a fragment and the salt can look like a number.
        Place::Start => [String::new(), padding.repeat(count)],
        Place::Middle | Place::End | Place::Everywhere => {
            [padding.repeat(before) + left, right.to_owned() + &padding.repeat(count - before)]
        }
    }
}

/// Returns whether to list a fragment. This must not change when other fragments are dropped.
fn is_sampled(fragment: &str, round: usize) -> bool {
    let mix = |hash: usize, byte: u8| (hash * 33 + usize::from(byte)) % 1_009;
    fragment.bytes().fold(0, mix) % LISTED_ONE_IN == round % LISTED_ONE_IN
}

#[cfg(test)]
mod tests {
    use lock_core::LockKey;
    use proptest::strategy::ValueTree as _;

    use super::super::kinds::ROUNDS;
    use super::super::runner;
    use super::*;

    const SALT: &str = "123456789012345";

    fn keys(seed: u64) -> Vec<String> {
        let groups = groups(seed, LockKey::MAX_LEN - SALT.len());
        groups.new_tree(&mut runner(seed)).unwrap().current().keys(SALT)
    }

    #[test]
    fn seed_yields_the_same_distinct_and_valid_keys() {
        for seed in (0..(ROUNDS * KINDS.len()) as u64).chain([u64::MAX]) {
            let group = keys(seed);
            assert_eq!(group, keys(seed));
            assert_eq!(group.iter().collect::<BTreeSet<_>>().len(), group.len(), "{group:?}");
            // A full group may have lost fragments to the number of flags.
            assert!((2..MAX_FRAGMENTS).contains(&group.len()), "{group:?}");
            assert!(group.iter().all(|key| LockKey::new(key).is_ok()), "{group:?}");
        }
    }
}
