//! Applications that use guards and fenced values, and operators who revoke grants.

use std::num::NonZeroU32;
use std::time::Duration;

use lock_core::{Acquire, Backoff, Fairness, Lease, LockGuard, Result};

use super::App;
use super::holder::{Holder, stored_for};
use crate::history::{CallKind, Count, Inspection, Revocation, Terms};
use crate::keys::key_name;
use crate::scenario::{Ending, Extra, LockUse, Mode, Order, Renewals, Retry, Wait, ms};

impl App {
    pub(super) async fn use_lock(&self, usage: LockUse) {
        let keys = || vec![key_name(usage.key)];
        for _ in 0..usage.times {
            let may_leave = matches!(usage.extra, Extra::DetachAndResume | Extra::ResumeWith(_))
                || usage.ending == Ending::Forget;
            let kind = if may_leave { CallKind::UseAndLeave } else { CallKind::Use };
            let _use = self.begin(kind, keys());
            let kind = CallKind::Acquire(usage);
            let Some(guard) = self.call(kind, keys(), self.options(usage).acquire()).await else {
                self.sleep(1).await;
                continue;
            };
            let Some(guard) = self.hold(guard, usage).await else { continue };
            let describe_release = |guard: &LockGuard| {
                let nodes = stored_for(self.world(), guard).map(|all| all.len());
                CallKind::Release { owner: guard.owner(), nodes }
            };
            let release =
                |guard: LockGuard| self.call(describe_release(&guard), keys(), guard.release());
            match usage.ending {
                Ending::Drop => drop(guard),
                Ending::Forget => guard.forget(),
                Ending::Release => drop(release(guard).await),
                Ending::ReleaseTwice => {
                    let kind = describe_release(&guard);
                    self.call(kind, keys(), release_twice(guard)).await;
                }
                Ending::CancelRelease(at) => drop(self.cancelled(Some(at), release(guard)).await),
            }
        }
    }

    pub(super) async fn until_free(&self, usage: LockUse) {
        self.world().count("call to until_free");
        let keys = vec![key_name(usage.key)];
        // It waits as a reader, whatever mode its options name.
        let kind = CallKind::UntilFree(LockUse { mode: Mode::Shared, ..usage });
        self.call(kind, keys, self.options(usage).until_free()).await;
    }

    pub(super) fn options(&self, usage: LockUse) -> Acquire {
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
        let lock = match usage.retry {
            Retry::Default => lock,
            Retry::Fixed(delay) => lock.retry(Backoff::fixed(ms(delay))),
            Retry::Few(retries) => lock.retry(Backoff::fixed(ms(50)).max_retries(retries)),
        };
        let lock = match usage.renewals {
            Renewals::Default => lock,
            Renewals::Every(percent) => lock.renew_every(ms(usage.ttl) * percent.into() / 100),
            Renewals::Timeout(limit) => lock.renewal_timeout(ms(limit)),
            Renewals::MaxFailures(max) => lock.max_renewal_failures(NonZeroU32::new(max).unwrap()),
        };
        let lock = usage.max_hold.map(ms).into_iter().fold(lock, Acquire::max_hold);
        if usage.renews { lock } else { lock.no_renewal() }.ttl(ms(usage.ttl))
    }

    /// Does the work, and returns the guard unless it was detached and could not be resumed.
    pub(super) async fn hold(&self, mut guard: LockGuard, usage: LockUse) -> Option<LockGuard> {
        let terms = Terms {
            attention: usage.attention,
            renewals: usage.renews.then_some(usage.renewals),
            max_hold: usage.max_hold.map(ms),
            ..Terms::default()
        };
        let mut holder = Holder::new(self, &guard, usage.mode, terms);
        let has_lasted = tokio::select! {
            biased;
            has_lasted = holder.work(usage.work / 2) => has_lasted,
            Some(_) = guard.at_risk(), if usage.is_nervous => true,
        };
        match usage.extra {
            // A write under a lease that was lost is what fencing is for.
            Extra::Count => drop(self.count(&guard).await),
            Extra::RenewTo(ttl) if has_lasted => {
                self.log(format_args!("renews {} to {ttl} ms", guard.key()));
                self.world().history().holds[holder.index].ttls.push(ms(ttl));
                let renewed = guard.renew_to(ms(ttl)).await;
                self.world().history().holds[holder.index].is_change_failed = renewed.is_err();
            }
            Extra::DetachAndResume | Extra::ResumeWith(_) if has_lasted => {
                drop(holder);
                let kind = CallKind::Detach(guard.owner());
                let detach = async { Ok(guard.detach().await) };
                let owner = self.call(kind, vec![key_name(usage.key)], detach).await?;
                self.sleep(1).await;
                let ttl = if let Extra::ResumeWith(ttl) = usage.extra { ttl } else { usage.ttl };
                let resume = self.options(LockUse { ttl, ..usage }).owner_token(owner).resume();
                guard = resume.await.ok()?;
                holder = Holder::new(self, &guard, usage.mode, terms);
            }
            _ => {}
        }
        holder.sample();
        holder.work(usage.work / 2).await;
        Some(guard)
    }

    async fn count(&self, lease: &Lease) -> Result<()> {
        let began = self.world().now();
        let seen = lease.value().await?;
        let number = seen.bytes().map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()));
        let number = number + 1;
        lease.set_value(&seen, number.to_be_bytes(), Duration::from_hours(24)).await?;
        let key = lease.key().to_string();
        let token = lease.fencing_token().unwrap();
        self.log(format_args!("has set {key} to {number}"));
        let process = self.process.id;
        let at = self.world().now();
        self.world().history().counts.push(Count { process, began, at, key, number, token });
        Ok(())
    }

    /// Revokes a grant, as an operator would.
    pub(super) async fn revoke(&self, key: u32) {
        let key = key_name(key);
        let began = self.world().now();
        let Ok(occupancy) = self.locks.inspect(&*key).await else { return };
        self.world().history().inspections.push(Inspection {
            process: self.process.id,
            key: key.clone(),
            period: began..=self.world().now(),
            holders: occupancy.holders().iter().map(lock_core::Holder::owner).collect(),
        });
        let Some(holder) = occupancy.holder() else { return };
        let Some(token) = holder.fencing() else { return };
        self.world().count("revocation");
        let at = self.world().now();
        let owner = holder.owner();
        self.world().history().revocations.push(Revocation { at, key: key.clone(), owner, token });
        self.call(CallKind::Operate, vec![key.clone()], self.locks.revoke(&*key, token)).await;
    }
}

async fn release_twice(guard: LockGuard) -> Result<()> {
    let Err(failed) = guard.release_or_keep().await else { return Ok(()) };
    let error = failed.error().clone();
    failed.into_guard().ok_or(error)?.release().await
}
