//! Looking for a short failure when shrinking has left a long one.
//!
//! Shrinking can get stuck on a list in which several incidents only set up the timing for another.
//! Removing any of them hides the bug, although a single well-aimed incident would show it.

use std::sync::Arc;

use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::{Config, TestRunner};

use super::incident::Incident;
use super::searching::Searching;

/// The length of a failure that is short enough to read.
pub(super) const SHORT: usize = 3;

/// How many short lists are tried at most. By default, proptest gives up sooner, since it allows
/// 1,024 runs for all of the shrinking.
const TRIALS: u32 = 1_000;

/// Generates `lists`. If one fails and does not shrink enough, this tries `short_lists` instead.
#[derive(Debug)]
pub(super) struct OrShorter<S> {
    pub(super) lists: S,
    pub(super) short_lists: Arc<S>,
}

pub(super) struct Tree<S: Strategy> {
    /// The list that is being shrunk.
    best: S::Tree,
    /// The short list that is being tested, if any.
    trial: Option<S::Tree>,
    trials_left: u32,
    short_lists: Arc<S>,
    runner: TestRunner,
    _searching: Searching,
}

impl<S: Strategy<Value = Vec<Incident>>> Strategy for OrShorter<S> {
    type Tree = Tree<S>;
    type Value = Vec<Incident>;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        Ok(Tree {
            best: self.lists.new_tree(runner)?,
            trial: None,
            trials_left: TRIALS,
            short_lists: Arc::clone(&self.short_lists),
            runner: TestRunner::new_with_rng(Config::default(), runner.new_rng()),
            _searching: Searching::begin(),
        })
    }
}

impl<S: Strategy<Value = Vec<Incident>>> ValueTree for Tree<S> {
    type Value = Vec<Incident>;

    fn current(&self) -> Vec<Incident> {
        self.trial.as_ref().unwrap_or(&self.best).current()
    }

    /// proptest calls this when the current list has failed.
    fn simplify(&mut self) -> bool {
        if let Some(trial) = self.trial.take() {
            self.best = trial;
        }
        if self.best.simplify() {
            return true;
        }
        if self.best.current().len() > SHORT {
            self.trial = self.next_trial();
        }
        self.trial.is_some()
    }

    /// proptest calls this when the current list has passed.
    fn complicate(&mut self) -> bool {
        if self.trial.is_none() {
            return self.best.complicate();
        }
        // After the last trial, this returns to the long list.
        self.trial = self.next_trial();
        true
    }
}

impl<S: Strategy> Tree<S> {
    fn next_trial(&mut self) -> Option<S::Tree> {
        self.trials_left = self.trials_left.checked_sub(1)?;
        self.short_lists.new_tree(&mut self.runner).ok()
    }
}
