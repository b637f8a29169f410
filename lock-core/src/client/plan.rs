//! Validating an [`Acquire`] and binding it to the backend.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use super::acquire::Acquire;
use super::guard::LockGuard;
use super::host::Hosting;
use crate::acquiring::{Acquisition, Purpose, WaitSettings};
use crate::backend::{Capability, Claim};
use crate::engine::{Bound, Margins};
use crate::error::{Error, ErrorKind, Operation, Result};
use crate::holding::{Hold, HoldSettings, takeover};
use crate::value::{LockKey, Ticket, Ttl};

impl Acquire {
    /// Validates all settings before any request is sent.
    pub(super) fn plan(self) -> Result<Plan> {
        let name = Arc::clone(self.engine.provider.info().name_arc());
        let key = self.key.as_ref().ok().cloned();
        let checked = self.checked();
        checked.map_err(|error| {
            error.in_operation(Operation::Acquire, key.as_ref().map(LockKey::as_arc), &name)
        })
    }

    fn checked(self) -> Result<Plan> {
        let engine = self.engine;
        let key = self.key?;
        let mode = self.mode?;
        let metadata = self.metadata?;

        let info = engine.provider.info();
        info.check_key(&key)?;
        if let Some(needed) = mode.capability() {
            info.declared().require(info.name(), [needed])?;
        }
        if !metadata.is_empty() {
            info.declared().require(info.name(), [Capability::Metadata])?;
        }
        info.check_mode(mode)?;

        let ttl = engine.margins.usable_ttl(self.defaults.ttl)?;
        info.check_ttl(ttl)?;
        check_times(ttl, engine.margins, &self.holding)?;

        let runtime = Handle::try_current().map_err(|source| {
            Error::new(ErrorKind::Misconfigured, "there is no tokio runtime; acquire locks in one")
                .with_source(source)
        })?;
        let owner_is_minted = self.owner.is_none();
        let owner = match self.owner {
            Some(token) => token,
            None => (engine.mint)()?,
        };
        let claim = Claim::new(key, owner, ttl).with_mode(mode).with_metadata(metadata);
        let claim = if owner_is_minted { claim.with_new_owner(owner) } else { claim };

        let bound = Bound::new(engine, runtime, claim);
        bound.release_orphans();

        // How to wait depends on what the backend's lock supports.
        let queues = bound.lock.as_queue().is_some();
        let fairness = self.defaults.fairness(queues, &*bound.engine.provider)?;
        let hints = bound.lock.as_hints().is_some();
        Ok(Plan {
            bound,
            renew: self.is_renewed,
            holding: self.holding,
            settings: WaitSettings {
                purpose: Purpose::Hold,
                wait: self.defaults.wait,
                retry: self.defaults.retry,
                hints,
                fairness,
                cancelled: self.cancelled,
                standby: self.standby,
                owner_is_minted,
            },
        })
    }
}

/// Checks that the TTL leaves time for the stop margin and a renewal.
fn check_times(ttl: Ttl, margins: Margins, holding: &HoldSettings) -> Result<()> {
    let reject = |message: String| Err(Error::new(ErrorKind::Invalid, message));
    let usable = margins.usable_part(ttl)?;
    let renewals = holding.renewals;

    match renewals.every {
        Some(Duration::ZERO) => {
            return reject("the renewal interval must be greater than zero".into());
        }
        // Allow for the 10% jitter on the interval.
        Some(every) if every.saturating_mul(11) / 10 >= usable => {
            return reject(format!(
                "renewing every {every:?} is too late for the TTL {ttl}, of which {usable:?} can \
                 be used; leave a tenth of the interval to spare"
            ));
        }
        _ => {}
    }

    if renewals.timeout.is_some_and(|limit| limit.is_zero()) {
        return reject("the renewal timeout must be greater than zero".into());
    }
    if holding.max_hold.is_some_and(|limit| limit.is_zero()) {
        return reject("the maximum hold time must be greater than zero".into());
    }
    Ok(())
}

/// A validated acquisition whose claim is bound to the backend.
pub(super) struct Plan {
    bound: Bound,
    /// Whether the lease is renewed in the background.
    renew: bool,
    holding: HoldSettings,
    settings: WaitSettings,
}

impl Plan {
    pub(super) fn key(&self) -> &LockKey {
        self.bound.key()
    }

    pub(super) fn provider(&self) -> &Arc<str> {
        self.bound.engine.provider.info().name_arc()
    }

    pub(super) async fn acquire(self) -> Result<LockGuard> {
        if self.bound.engine.reporter.host().is_some() {
            return Hosting::on(&self.bound.engine).run(self.acquire_on_host()).await;
        }
        let Self { bound, holding, settings, .. } = self;
        let mut acquisition = Acquisition::new(bound, holding, settings);
        let hold = acquisition.run().await?;
        Ok(make_guard(hold, self.renew))
    }

    /// Like [`acquire`](Self::acquire), in a simulated process, which may delay a failure.
    async fn acquire_on_host(self) -> Result<LockGuard> {
        let engine = Arc::clone(&self.bound.engine);
        let id = self.bound.id;
        let result = Acquisition::new(self.bound, self.holding, self.settings).run().await;
        if let Some(delay) = engine.reporter.host().and_then(|host| host.delay_of_failure(id)) {
            engine.clock.sleep(delay).await;
        }
        Ok(make_guard(result?, self.renew))
    }

    /// Acquires the lock only to see that the key is free.
    pub(super) async fn watch(mut self) -> Result<LockGuard> {
        self.settings.purpose = Purpose::Watch;
        self.acquire().await
    }

    pub(super) async fn resume(self) -> Result<LockGuard> {
        let hold = takeover::resume(self.bound, self.holding).await?;
        let hold = Arc::new(hold);
        hold.begin();
        Ok(make_guard(hold, self.renew))
    }

    pub(super) async fn redeem(self, ticket: &Ticket) -> Result<LockGuard> {
        let hold = Arc::new(takeover::redeem(ticket, self.bound, self.holding).await?);
        hold.begin();
        Ok(make_guard(hold, self.renew))
    }
}

fn make_guard(hold: Arc<Hold>, renew: bool) -> LockGuard {
    let guard = LockGuard::new(hold);
    if renew {
        guard.auto_renew();
    }
    guard
}
