//! Connects a subject's providers and hooks to the safety monitor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_core::LockKey;

use super::Subject;
use super::hook::Hook;
use crate::base::failure::Cause;
use crate::tracking::history::History;
use crate::tracking::safety::{Disturbance, Monitor, Monitored, Namespace};

impl Subject {
    /// Routes every later request through a monitor, and tells it about hooks that end leases.
    pub(super) fn monitored(mut self) -> Self {
        let monitor = Monitor::new(Arc::clone(&self.clock), self.lateness());
        let wrap = |provider, namespace| Monitored::wrap(provider, &monitor, namespace);
        self.provider = wrap(self.provider, Namespace::Main);
        self.another = self.another.map(|provider| wrap(provider, Namespace::Main));
        self.neighbour = self.neighbour.map(|provider| wrap(provider, Namespace::Neighbour));

        let hooks = &mut self.hooks;
        announce(&mut hooks.expire, &monitor, |key: &LockKey| Disturbance::Expire(key.clone()));
        announce(&mut hooks.plant, &monitor, |(key, _)| Disturbance::Replace(key.clone()));
        announce(&mut hooks.lose_data, &monitor, |()| Disturbance::LoseData);
        self.during.monitor = Some(monitor);
        self
    }

    /// Returns the first safety violation of this run.
    pub(crate) fn violation(&self) -> Option<String> {
        self.during.monitor.as_ref()?.violation()
    }

    /// Returns the mistake that the first violation or the latest response points to.
    pub(crate) fn likely_cause(&self) -> Option<Cause> {
        self.during.monitor.as_ref()?.likely_cause()
    }

    /// Returns whether a slow machine or store could have made this run fail.
    pub(crate) fn is_sensitive_to_delays(&self) -> bool {
        self.during.uses_time.load(Ordering::Relaxed)
            || self.during.monitor.as_ref().is_some_and(|one| one.is_sensitive_to_delays())
    }

    /// Returns the longest time for which a request of this run was in flight.
    pub(crate) fn slowest_request(&self) -> Duration {
        self.during.monitor.as_ref().map_or(Duration::ZERO, |monitor| monitor.slowest_request())
    }

    /// Asserts that no two holds conflict. A conflict is final unless a lease could have expired.
    #[track_caller]
    pub(crate) fn assert_consistent(&self, history: &History) {
        let Err(conflict) = history.check() else { return };
        if let Some(monitor) = &self.during.monitor {
            monitor.report("holds overlapped although no lease could have expired");
        }
        panic!("{conflict}");
    }
}

/// Makes a hook tell the monitor what it does to the store.
fn announce<A: Send + 'static, R: 'static>(
    slot: &mut Option<Hook<A, R>>,
    monitor: &Arc<Monitor>,
    effect: fn(&A) -> Disturbance,
) {
    let Some(hook) = slot.take().map(Arc::new) else { return };
    let monitor = Arc::clone(monitor);
    *slot = Some(Hook::new(move |argument| {
        let hook = Arc::clone(&hook);
        let monitor = Arc::clone(&monitor);
        async move { monitor.during(effect(&argument), hook.call(argument)).await }
    }));
}
