//! Applications that pass their work to `run`, on one key or on a set.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use lock_core::{CancellationToken, Lease};
use lock_recipes::LockSet;
use tokio::task::JoinHandle;

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Returned, Terms};
use crate::keys::key_name;
use crate::network::Injected;
use crate::scenario::{Attention, Exit, Millis, Mode, RunUse, ms};

impl App {
    pub(super) async fn run(&self, usage: RunUse) {
        let keys = || vec![key_name(usage.key)];
        let calling = self.begin(CallKind::Run(ms(usage.work)), keys());
        let index = calling.index;
        let shutdown =
            if let Exit::Shutdown(shutdown) = usage.exit { Some(shutdown) } else { None };
        let token = CancellationToken::new();
        let lock = self.locks.lock(key_name(usage.key)).ttl(ms(usage.ttl));
        let lock = lock.cancelled_by(token.clone()).grace(ms(shutdown.map_or(0, |one| one.grace)));
        let run = lock.run(async |lease| {
            let terms = Terms::of_work(index, usage.attention);
            let holder = Holder::new(self, &lease, Mode::Exclusive, terms);
            let task = usage.task.map(|time| self.spawn(&lease, time, index));
            holder.work(usage.work).await;
            if usage.exit == Exit::Panic {
                resume_unwind(Box::new(Injected));
            }
            join_all(task).await;
        });
        let drop_after = if let Exit::Drop(after) = usage.exit { after } else { 1 << 32 };
        let result = tokio::select! {
            biased;
            result = calling.with_shutdown(shutdown, &token, AssertUnwindSafe(run).catch_unwind()) => result.ok(),
            () = self.sleep(drop_after) => None,
        };
        match result {
            Some(result) => drop(calling.finish(result, |()| Returned::Ok)),
            None => drop(calling),
        }
        let drain = self.locks.drain().map(Ok);
        tokio::select! {
            biased;
            _ = self.call(CallKind::Drain(index), keys(), drain) => {}
            () = self.sleep(120_000) => {}
        }
    }

    /// Spawns a task under a lease, which only a crash can stop.
    fn spawn(&self, lease: &Lease, time: Millis, parent: usize) -> JoinHandle<()> {
        let terms = Terms {
            supervisor: None,
            parent: Some(parent),
            ..Terms::of_work(parent, Attention::Blind)
        };
        let holder = Holder::new(self, lease, Mode::Exclusive, terms);
        let process = self.process.clone();
        lease.spawn(async move {
            tokio::select! {
                biased;
                () = process.world.until(process.death) => {}
                _ = holder.work(time) => {}
            }
        })
    }

    pub(super) async fn use_set(&self, keys: &[u32], work: Millis, wait: Option<Millis>) {
        let keys: Vec<_> = keys.iter().copied().map(key_name).collect();
        let set = LockSet::new(&self.locks, &keys).wait_forever();
        let set = wait.map(ms).into_iter().fold(set, LockSet::wait_at_most);
        let calling = self.begin(CallKind::Set(ms(work), wait.map(ms)), keys);
        let terms = Terms::of_work(calling.index, Attention::Ignores);
        let run = set.run(async |set| {
            let hold = |lease| Holder::new(self, lease, Mode::Exclusive, terms);
            let holders: Vec<_> = set.leases().iter().map(hold).collect();
            join_all(holders.iter().map(|holder| holder.work(work))).await;
        });
        calling.finish(run.await, |()| Returned::Ok);
    }
}
