//! The state that the runner shares with a running case.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use crate::base::pace::Pace;
use crate::base::skip::SkipSlot;
use crate::tracking::safety::Monitor;
use crate::tracking::steps::StepTracker;

/// The settings that the runner chooses before a case, and the results it reads afterwards.
#[derive(Default)]
pub(crate) struct RunState {
    /// The module path of the suite.
    pub(crate) suite: &'static str,
    pub(crate) pace: Pace,
    /// The store's latency. Zero in paused time.
    pub(crate) latency: Duration,
    /// The shortest unit that fits this latency and the delays of earlier runs.
    pub(crate) min_unit: Duration,
    /// Whether locks and clients come from both providers.
    pub(crate) across: bool,
    pub(crate) steps: Arc<StepTracker>,
    pub(crate) made: AtomicUsize,
    pub(crate) skip: SkipSlot,
    /// Whether the case has read the clock, slept, or used a client, which has timeouts.
    pub(crate) uses_time: AtomicBool,
    pub(crate) monitor: Option<Arc<Monitor>>,
}

impl From<Arc<StepTracker>> for RunState {
    fn from(steps: Arc<StepTracker>) -> Self {
        Self { steps, ..Self::default() }
    }
}
