//! Applications that lock several keys, or take several permits.

use futures_util::future::join_all;
use lock_core::{CancellationToken, Lease};
use lock_recipes::{LockSet, SetLease};

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Returned, Terms};
use crate::keys::key_name;
use crate::scenario::{Attention, Mode, Permits, SetUse, Shutdown, ms};

impl App {
    pub(super) async fn use_set(&self, usage: SetUse) {
        let SetUse { work, wait, permits, spawns, shutdown, .. } = usage;
        let mut keys: Vec<_> = usage.keys.into_iter().map(key_name).collect();
        let set = match permits {
            None => LockSet::new(&self.locks, &keys),
            Some(Permits { limit, count }) => {
                self.world().count("set of permits");
                let set = LockSet::permits(&self.locks, &keys[0], limit, count);
                let set = set.and(&self.locks, &keys[1..]);
                keys.push(format!("{}/gate", keys[0]));
                set
            }
        };
        let token = CancellationToken::new();
        let set = set.wait_forever().cancelled_by(token.clone());
        let set = wait.map(ms).into_iter().fold(set, LockSet::wait_at_most);

        let kind = CallKind::Set { takes: ms(work), wait: wait.map(ms), permits };
        let calling = self.begin(kind, keys);
        let terms = Terms::of_work(calling.index, Attention::Ignores);
        let hold = |lease: &Lease| {
            let permits = permits.filter(|_| lease.seat().is_some());
            let mode = permits.map_or(Mode::Exclusive, |permits| Mode::Permit(permits.limit));
            Holder::new(self, lease, mode, terms)
        };
        let run = set.run(async |set: SetLease| {
            let holders: Vec<_> = set.leases().iter().map(hold).collect();
            let task = spawns.then(|| holders[0].spawn(work));
            join_all(holders.iter().map(|holder| holder.work(work))).await;
            if let Some(task) = task {
                task.join().await;
            }
        });

        let shutdown = shutdown.map(|after| Shutdown { after, grace: 0 });
        let result = calling.with_shutdown(shutdown, &token, run).await;
        calling.finish(result, |()| Returned::Ok);
    }
}
