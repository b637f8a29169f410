//! Applications that use locks, lock sets and fenced values.

use std::time::Duration;

use futures_util::future::join_all;
use lock_core::{Acquire, Fairness, Lease, LockGuard, Result};
use lock_recipes::LockSet;

use super::App;
use super::holder::{Holder, stored_for};
use crate::history::{CallKind, Count, Revocation};
use crate::scenario::{Ending, Extra, LockUse, Millis, Mode, Order, Wait, ms};

pub(crate) fn key_name(key: u32) -> String {
    format!("k{key}")
}

impl App {
    pub(super) async fn use_lock(&self, usage: LockUse) {
        let keys = || vec![key_name(usage.key)];
        for _ in 0..usage.times {
            let may_leave = usage.extra == Extra::DetachAndResume;
            let kind = if may_leave { CallKind::UseAndLeave } else { CallKind::Use };
            let _use = self.begin(kind, keys());
            let kind = CallKind::Acquire { wait: usage.wait, ttl: ms(usage.ttl) };
            let Some(guard) = self.call(kind, keys(), self.options(usage).acquire()).await else {
                self.sleep(1).await;
                continue;
            };
            let Some(guard) = self.hold(guard, usage).await else { continue };
            let release = |guard: LockGuard| {
                let (owner, nodes) =
                    (guard.owner(), stored_for(self.world(), &guard).map(|all| all.len()));
                self.call(CallKind::Release { owner, nodes }, keys(), guard.release())
            };
            match usage.ending {
                Ending::Drop => drop(guard),
                Ending::Release => drop(release(guard).await),
                Ending::CancelRelease(at) => drop(self.cancelled(Some(at), release(guard)).await),
            }
        }
    }

    fn options(&self, usage: LockUse) -> Acquire {
        let key = key_name(usage.key);
        let lock = match usage.mode {
            Mode::Exclusive => self.locks.lock(key),
            Mode::Shared => self.locks.lock(key).shared(),
            Mode::Permit(limit) => self.locks.semaphore(key, limit),
        };
        let lock = match usage.wait {
            Wait::No => lock.no_wait(),
            Wait::AtMost(time) => lock.wait_at_most(ms(time)),
            Wait::Forever => lock.wait_forever(),
        };
        let lock = match usage.order {
            Order::Default => lock,
            Order::Race => lock.fairness(Fairness::Race),
            Order::Fifo => lock.fairness(Fairness::Fifo),
        };
        if usage.renews { lock.auto_renew() } else { lock }.ttl(ms(usage.ttl))
    }

    /// Does the work, and returns the guard unless it was detached and could not be resumed.
    async fn hold(&self, mut guard: LockGuard, usage: LockUse) -> Option<LockGuard> {
        let is_renewed = usage.renews && !matches!(usage.extra, Extra::RenewTo(_));
        let mut holder = Holder::new(self, &guard, usage.mode, is_renewed);
        let has_lasted = holder.work(usage.work / 2).await;
        match usage.extra {
            // A write under a lease that was lost is what fencing is for.
            Extra::Count => drop(self.count(&guard).await),
            Extra::RenewTo(ttl) if has_lasted => drop(guard.renew_to(ms(ttl)).await),
            Extra::DetachAndResume if has_lasted => {
                drop(holder);
                let owner = guard.detach().await;
                guard = self.options(usage).owner_token(owner).resume().await.ok()?;
                holder = Holder::new(self, &guard, usage.mode, is_renewed);
            }
            _ => {}
        }
        holder.sample();
        holder.work(usage.work / 2).await;
        Some(guard)
    }

    async fn count(&self, lease: &Lease) -> Result<()> {
        let seen = lease.value().await?;
        let number = seen.bytes().map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()));
        let number = number + 1;
        lease.set_value(&seen, number.to_be_bytes(), Duration::from_secs(24 * 60 * 60)).await?;
        let (key, token) = (lease.key().to_string(), lease.fencing_token().unwrap());
        self.log(format_args!("has set {key} to {number}"));
        let (process, at) = (self.process.id, self.world().now());
        self.world().history().counts.push(Count { process, at, key, number, token });
        Ok(())
    }

    pub(super) async fn use_set(&self, keys: &[u32], work: Millis) {
        let keys: Vec<_> = keys.iter().copied().map(key_name).collect();
        let _use = self.begin(CallKind::Use, keys.clone());
        let run = LockSet::new(&self.locks, &keys).wait_forever().run(async |set| {
            let hold = |lease| Holder::new(self, lease, Mode::Exclusive, true);
            let holders: Vec<_> = set.leases().iter().map(hold).collect();
            join_all(holders.iter().map(|holder| holder.work(work))).await;
        });
        self.call(CallKind::Recipe, keys, run).await;
    }

    /// Revokes a grant, as an operator would.
    pub(super) async fn revoke(&self, key: u32) {
        let key = key_name(key);
        let Ok(occupancy) = self.locks.inspect(&*key).await else { return };
        let Some(holder) = occupancy.holder() else { return };
        let Some(token) = holder.fencing() else { return };
        self.world().count("revocation");
        let (at, owner) = (self.world().now(), holder.owner());
        self.world().history().revocations.push(Revocation { at, key: key.clone(), owner, token });
        self.call(CallKind::Recipe, vec![key.clone()], self.locks.revoke(&*key, token)).await;
    }
}
