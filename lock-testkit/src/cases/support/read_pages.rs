//! Reads a listing page by page, straight from the provider.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use lock_core::OwnerFingerprint;

use crate::subject::Subject;
use crate::tracking::steps::Action;

/// A listing that returns the same page this often will never end. A few repetitions are allowed,
/// because a store may use one token for all pages, and a page may be empty.
const MAX_REPETITIONS: usize = 200;

/// The owners of each held key.
pub(in crate::cases) type Held = BTreeMap<String, BTreeSet<u64>>;

/// A listing in progress. Like the client, it ignores free keys and duplicates.
pub(in crate::cases) struct Listing<'a> {
    subject: &'a Subject,
    prefix: &'a str,
    token: Option<String>,
    is_finished: bool,
    /// How often each page came, identified by its token and its first key.
    repetitions: HashMap<(Option<String>, Option<String>), usize>,
    held: Held,
    /// The number of pages that added a key.
    pages: usize,
}

impl<'a> Listing<'a> {
    pub(in crate::cases) fn new(subject: &'a Subject, prefix: &'a str) -> Self {
        Self {
            subject,
            prefix,
            token: None,
            is_finished: false,
            repetitions: HashMap::new(),
            held: Held::new(),
            pages: 0,
        }
    }

    /// Reads all the pages.
    pub(in crate::cases) async fn complete(
        subject: &'a Subject,
        prefix: &'a str,
    ) -> Result<Self, String> {
        let mut listing = Self::new(subject, prefix);
        while listing.next_page().await?.is_some() {}
        Ok(listing)
    }

    /// Returns the keys that the next page adds, or `None` after the last page.
    pub(in crate::cases) async fn next_page(&mut self) -> Result<Option<Vec<String>>, String> {
        if self.is_finished {
            return Ok(None);
        }

        let prefix = self.prefix;
        let token = self.token.take();
        let list = self.subject.provider().as_list().expect("the provider should support listing");
        let _step = self.subject.steps().step(Action::List(prefix.to_owned()));
        let page = self.subject.resends().send(|| list.list(prefix, token.as_deref())).await;
        let page = page.map_err(|error| {
            format!("listing {prefix:?} with the page token {token:?} failed: {error:#}")
        })?;

        let first = page.held.first().map(|(key, _)| key.to_string());
        let repetitions = self.repetitions.entry((page.next.clone(), first)).or_default();
        *repetitions += 1;
        if *repetitions > MAX_REPETITIONS {
            return Err(format!(
                "the listing of {prefix:?} never ends, because the page token {token:?} keeps \
                 leading to the same page"
            ));
        }
        self.is_finished = page.next.is_none();
        self.token = page.next;

        let mut added = Vec::new();
        for (key, occupancy) in page.held.iter().filter(|(_, occupancy)| !occupancy.is_free()) {
            if let Entry::Vacant(entry) = self.held.entry(key.to_string()) {
                let owners = occupancy.holders().iter().map(|holder| holder.owner());
                entry.insert(owners.map(OwnerFingerprint::as_u64).collect());
                added.push(key.to_string());
            }
        }
        self.pages += usize::from(!added.is_empty());
        Ok(Some(added))
    }

    /// Returns the number of pages that added a key.
    pub(in crate::cases) fn pages(&self) -> usize {
        self.pages
    }

    /// Checks that exactly those keys of `held` were listed that start with the prefix.
    pub(in crate::cases) fn has_exactly(&self, held: &Held) -> Result<(), String> {
        self.has_at_least(held)?;

        let prefix = self.prefix;
        match self.held.keys().find(|key| !key.starts_with(prefix) || !held.contains_key(*key)) {
            Some(key) if !key.starts_with(prefix) => Err(format!(
                "the listing of {prefix:?} has {key:?}, which does not start with that prefix"
            )),
            Some(key) => Err(format!("the listing of {prefix:?} has {key:?}, which nobody holds")),
            None => Ok(()),
        }
    }

    /// Checks that every key of `held` that starts with the prefix was listed, with its owners.
    pub(in crate::cases) fn has_at_least(&self, held: &Held) -> Result<(), String> {
        let prefix = self.prefix;
        let mut expected = held.iter().filter(|(key, _)| key.starts_with(prefix));

        let missing: Vec<_> =
            expected.clone().filter(|(key, _)| !self.held.contains_key(*key)).collect();
        if let Some((key, _)) = missing.first() {
            return Err(format!(
                "the listing of {prefix:?} lacks {} of {} held keys, starting with {key:?} (pages \
                 with new keys: {})",
                missing.len(),
                expected.count(),
                self.pages
            ));
        }

        match expected.find(|(key, owners)| self.held[*key] != **owners) {
            Some((key, owners)) => Err(format!(
                "the listing of {prefix:?} should report the owners {owners:x?} for {key:?}, but \
                 has {:x?}",
                self.held[key]
            )),
            None => Ok(()),
        }
    }
}
