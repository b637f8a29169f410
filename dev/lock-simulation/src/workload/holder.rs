//! A holder that checks its lease as it works, and records what the client and the store say.

use std::time::Duration;

use lock_core::Lease;
use lock_core::loss::Loss;

use super::App;
use crate::generate::TTLS;
use crate::history::{Hold, Sample, Stored};
use crate::scenario::{Millis, Mode, ms};
use crate::stores::stored;
use crate::world::World;

/// Records a hold, until it is dropped.
pub(super) struct Holder {
    app: App,
    lease: Lease,
    index: usize,
}

impl Holder {
    pub(super) fn new(app: &App, lease: &Lease, mode: Mode, is_renewed: bool) -> Self {
        let (world, token) = (app.world(), lease.fencing_token().unwrap());
        let (key, owner) = (lease.key().to_string(), lease.owner());
        app.log(format_args!("holds {key} as {:.6} with token {token}", owner.to_string()));
        world.count("grants");
        let hold = Hold {
            process: app.process.id,
            key,
            mode,
            owner,
            token,
            seat: lease.seat(),
            renewed_for: is_renewed.then(|| lease.ttl()),
            received: world.now(),
            ended: world.now(),
            samples: Vec::new(),
            loss: None,
            was_refused: false,
        };
        world.history().holds.push(hold);
        let index = world.history().holds.len() - 1;
        tokio::spawn(watch(app.clone(), lease.clone(), index));
        let holder = Self { app: app.clone(), lease: lease.clone(), index };
        holder.sample();
        holder
    }

    /// Compares the client's promise with the store.
    pub(super) fn sample(&self) {
        let Some(until) = self.lease.held_until() else { return };
        let (world, trusted_until) = (self.app.world(), self.app.process.true_time(until));
        let Some(stored) = stored_for(world, &self.lease) else { return };
        let sample = Sample { at: world.now(), trusted_until, stored };
        world.history().holds[self.index].samples.push(sample);
    }

    /// Works for a time, and returns whether the lease lasted.
    pub(super) async fn work(&self, time: Millis) -> bool {
        let (process, world) = (&self.app.process, self.app.world());
        let end = world.now() + ms(time);
        loop {
            let step = (self.lease.ttl() / 7).max(Duration::from_millis(1));
            tokio::select! {
                biased;
                _ = self.lease.lost() => return false,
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
    let (now, hold) = (app.world().now(), &mut app.world().history().holds[index]);
    // A shorter TTL may have ended the lease since the last sample.
    let is_valid = hold.samples.last().is_some_and(|last| {
        now < last.trusted_until && (hold.renewed_for.is_some() || now < last.at + ms(TTLS[0]))
    });
    (hold.loss, hold.was_refused) = (Some((now, text)), is_valid && matches!(loss, Loss::NotYours));
}

/// Looks up a lease on every node. Returns `None` if a node has more holders than it lists.
pub(super) fn stored_for(world: &World, lease: &Lease) -> Option<Vec<Stored>> {
    let (mut leases, is_complete) = stored(world, lease.key().as_str());
    leases.retain(|one| one.owner == lease.owner());
    is_complete.then_some(leases)
}
