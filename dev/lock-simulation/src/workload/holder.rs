//! A holder that records what the client and the store say about its lease as it works.

use std::time::Duration;

use lock_core::Lease;
use tokio::task::JoinHandle;

use super::App;
use crate::history::{Hold, Sample, Stored, Terms};
use crate::scenario::{Attention, Millis, Mode, Renewals, ms};
use crate::stores::stored;
use crate::world::World;

/// Records a hold, until it is dropped.
pub(super) struct Holder {
    app: App,
    lease: Lease,
    attention: Attention,
    pub(super) index: usize,
}

/// A task from `Lease::spawn`.
pub(super) struct Task {
    handle: JoinHandle<()>,
    /// The index of its hold.
    pub(super) index: usize,
}

impl Task {
    pub(super) async fn join(self) {
        self.handle.await.unwrap();
    }
}

impl Terms {
    /// Returns the terms for the work of the call with this index.
    pub(super) fn of_work(call: usize, attention: Attention) -> Self {
        let renewals = Some(Renewals::Default);
        Self { attention, renewals, supervisor: Some(call), ..Self::default() }
    }
}

impl Holder {
    pub(super) fn new(app: &App, lease: &Lease, mode: Mode, terms: Terms) -> Self {
        let world = app.world();
        let token = lease.fencing_token().unwrap();
        let key = lease.key().to_string();
        let owner = lease.owner();
        app.log(format_args!("holds {key} as {:.6} with token {token}", owner.to_string()));
        world.count("grants");
        let hold = Hold {
            process: app.process.id,
            key,
            mode,
            owner,
            token,
            seat: lease.seat(),
            ttls: vec![lease.ttl()],
            is_change_failed: false,
            terms,
            received: world.now(),
            ended: world.now(),
            samples: Vec::new(),
            loss: None,
        };
        world.history().holds.push(hold);
        let index = world.history().holds.len() - 1;
        if terms.attention != Attention::Blind {
            tokio::spawn(watch(app.clone(), lease.clone(), index));
        }
        let holder =
            Self { app: app.clone(), lease: lease.clone(), attention: terms.attention, index };
        holder.sample();
        holder
    }

    /// Spawns a task that works under the same lease, and that only a crash can stop.
    pub(super) fn spawn(&self, time: Millis) -> Task {
        let world = self.app.world();
        world.count("task under a lease");
        let Hold { mode, terms, .. } = world.history().holds[self.index];
        let parent = terms.supervisor;
        let terms = Terms { attention: Attention::Blind, supervisor: None, parent, ..terms };
        let holder = Self::new(&self.app, &self.lease, mode, terms);
        let index = holder.index;

        let process = self.app.process.clone();
        let handle = self.lease.spawn(async move {
            tokio::select! {
                biased;
                () = process.world.until(process.death) => {}
                _ = holder.work(time) => {}
            }
        });
        Task { handle, index }
    }

    /// Compares the client's promise with the store. This changes nothing in the client.
    pub(super) fn sample(&self) {
        let world = self.app.world();
        // Unlike `held_until`, `expires_at` does not count as telling a job of its loss.
        let Some(until) = self.lease.expires_at().and_then(|_| self.lease.held_until()) else {
            if self.attention == Attention::Blind && !self.app.process.is_dead() {
                world.history().holds[self.index].loss.get_or_insert((world.now(), None));
            }
            return;
        };
        let trusted_until = self.app.process.true_time(until);
        let Some(stored) = stored_for(world, &self.lease) else { return };
        let sample = Sample { at: world.now(), trusted_until, stored };
        world.history().holds[self.index].samples.push(sample);
    }

    /// Works for a time, and returns `false` if it stopped because the lock was lost.
    pub(super) async fn work(&self, time: Millis) -> bool {
        let process = &self.app.process;
        let world = self.app.world();
        let end = world.now() + ms(time);
        loop {
            let step = (self.lease.ttl() / 7).max(Duration::from_millis(1));
            tokio::select! {
                biased;
                _ = self.lease.lost(), if self.attention == Attention::Stops => return false,
                () = process.sleep_true(end.min(world.now() + step)) => self.sample(),
            }
            if world.now() >= end {
                return true;
            }
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.sample();
        let world = self.app.world();
        self.app.log(format_args!("is done with {}", self.lease.key()));
        world.history().holds[self.index].ended = world.now();
    }
}

/// Records when a lock is lost, whatever its holder is doing at that time.
async fn watch(app: App, lease: Lease, index: usize) {
    let Some(loss) = lease.lost().await.filter(|_| !app.process.is_dead()) else { return };
    let text = loss.cause().map_or(loss.to_string(), |cause| format!("{loss}: {cause}"));
    app.log(format_args!("loses {}: {text}", lease.key()));
    app.world().history().holds[index].loss = Some((app.world().now(), Some(loss)));
}

/// Looks up a lease on every node. Returns `None` if a node has more holders than it lists.
pub(super) fn stored_for(world: &World, lease: &Lease) -> Option<Vec<Stored>> {
    let (mut leases, is_complete) = stored(world, lease.key().as_str());
    leases.retain(|one| one.owner == lease.owner());
    is_complete.then_some(leases)
}
