//! Aborts a search in which a key was never locked, since that key is probably mistyped.
//!
//! One run cannot tell, because its incidents or the test's other inputs may keep it from reaching
//! the key. The runs therefore report to the strategy, which decides before the last case.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use lock_core::__private::locked;
use lock_core::LockKey;
use proptest::strategy::{NewTree, Strategy};
use proptest::test_runner::TestRunner;

use super::incident::Incident;
use super::keys::{is_marker, stands_for};

/// How many of the locked keys the message lists.
const MAX_EXAMPLES: usize = 20;

thread_local! {
    /// The tally of the strategy that last generated a case on this thread. A list of incidents is
    /// a plain `Vec`, so that it can be pasted, and cannot lead back to its strategy.
    static CURRENT: RefCell<Weak<Mutex<Tally>>> = const { RefCell::new(Weak::new()) };
}

/// A strategy that fails, instead of generating the last case, if a key has not been locked.
#[derive(Debug)]
pub(super) struct KeyCheck<S> {
    lists: S,
    tally: Arc<Mutex<Tally>>,
}

#[derive(Debug, Default)]
struct Tally {
    runs: u32,
    has_run_undisturbed: bool,
    has_printed_notice: bool,
    unused: Vec<&'static str>,
    examples: BTreeSet<String>,
}

impl<S> KeyCheck<S> {
    pub(super) fn new(lists: S, keys: &[&'static str]) -> Self {
        let tally = Tally { unused: keys.to_vec(), ..Tally::default() };
        Self { lists, tally: Arc::new(Mutex::new(tally)) }
    }
}

impl<S: Strategy> Strategy for KeyCheck<S> {
    type Tree = S::Tree;
    type Value = S::Value;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        CURRENT.set(Arc::downgrade(&self.tally));
        locked(&self.tally).check(runner.config().cases)?;
        self.lists.new_tree(runner)
    }
}

/// Adds a run to the search on this thread, if there is one.
pub(super) fn report_run(incidents: &[Incident], keys: &BTreeSet<LockKey>) {
    let Some(tally) = CURRENT.with_borrow(Weak::upgrade) else { return };
    let mut tally = locked(&tally);
    tally.runs = tally.runs.saturating_add(1);
    tally.has_run_undisturbed |= incidents.is_empty();

    for key in keys {
        tally.unused.retain(|name| !stands_for(name, key.as_str()));
        // A marker would be bad advice.
        if tally.examples.len() < MAX_EXAMPLES && !is_marker(key.as_str()) {
            tally.examples.insert(key.to_string());
        }
    }
}

/// Returns `true` once in each search on this thread, and always outside a search.
pub(super) fn is_first_notice() -> bool {
    let tally = CURRENT.with_borrow(Weak::upgrade);
    tally.is_none_or(|tally| !std::mem::replace(&mut locked(&tally).has_printed_notice, true))
}

impl Tally {
    fn check(&self, cases: u32) -> Result<(), String> {
        let Self { runs, unused, examples, .. } = self;
        if unused.is_empty() || !self.has_run_undisturbed || runs.saturating_add(1) < cases {
            return Ok(());
        }
        Err(format!(
            "none of {runs} runs locked {unused:?}; give `incidents` only keys that the service \
             locks, or the names of its recipes; the runs locked keys such as {:?}",
            Vec::from_iter(examples)
        ))
    }
}
