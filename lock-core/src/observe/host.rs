//! What the test kit's search sees of a client, and how it stops one. It is not public API.

use std::fmt;
use std::task::Context;
use std::time::Duration;

use super::event::Event;
use crate::value::OwnerFingerprint;

/// The simulated process in which a client runs.
pub trait Host: fmt::Debug + Send + Sync {
    /// Calls `poll` unless the process is paused or dead, and returns whether it is alive. The task
    /// is woken when either changes.
    ///
    /// If `poll` advances the work under some locks, `holds` has their [ids](Event::id).
    fn step(
        &self,
        holds: &[u64],
        context: &mut Context<'_>,
        poll: &mut dyn FnMut(&mut Context<'_>),
    ) -> bool;

    /// Receives the events that are logged at `DEBUG` or above, in the task that causes them.
    fn on_event(&self, event: &Event);

    /// Learns that a job or a `Once` is about to call its work, under this owner's lock.
    fn on_work(&self, owner: OwnerFingerprint);

    /// Returns for how long the failure of this acquisition is kept from its caller, if at all.
    fn delay_of_failure(&self, id: u64) -> Option<Duration>;
}
