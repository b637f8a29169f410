//! What a process's client reports to the run, and the steps that its calls may take.

use std::mem::DropGuard;
use std::task::{Context, Poll};
use std::time::Duration;

use lock_core::__client::Host;
use lock_core::__private::locked;
use lock_core::OwnerFingerprint;
use lock_core::observe::{Event, EventKind};

use super::keys::is_marker;
use super::link::Link;

impl Host for Link {
    fn step(
        &self,
        holds: &[u64],
        context: &mut Context<'_>,
        poll: &mut dyn FnMut(&mut Context<'_>),
    ) -> bool {
        let Self { world, process } = self;
        if process.is_mortal() {
            if process.is_running() {
                world.each_trap(|trap| trap.before_poll(&process.replica));
            }
            match process.poll_alive(context) {
                Poll::Ready(true) => {}
                Poll::Ready(false) if !process.has_crashed_earlier() => {
                    locked(&world.history).stop(holds);
                    return false;
                }
                status => return status.is_pending(),
            }
        }

        // The work leaves its locks even if it panics.
        let _working = (!holds.is_empty()).then(|| {
            locked(&world.history).enter(holds);
            DropGuard::new(holds, |holds| locked(&world.history).leave(holds))
        });
        poll(context);
        true
    }

    fn on_event(&self, event: &Event) {
        let Self { world, process } = self;
        let replica = process.replica.number;
        locked(&world.history).add(replica, event, || world.timeline.calm_for());

        // A crash drops the process's futures, which a real one could not react to.
        if !process.has_crashed() {
            world.timeline.event(replica, event);
        } else if matches!(event.kind(), EventKind::HoldEnded { .. })
            && process.has_crashed_earlier()
            && !is_marker(event.key().as_str())
            && !locked(&world.history).is_stopped(event)
        {
            world.outlived.get_or_init(|| event.key().clone());
        }
    }

    fn on_work(&self, owner: OwnerFingerprint) {
        self.world.timeline.work(owner);
    }

    fn delay_of_failure(&self, id: u64) -> Option<Duration> {
        locked(&self.world.history).delay_of_failure(id)
    }
}
