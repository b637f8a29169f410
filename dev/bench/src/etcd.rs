//! The rival on etcd: the server's own lock service, called through `etcd-client`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use etcd_client::{Client, LockOptions};

/// Outlasts any run, so that a reused lease needs no keep-alive.
const SESSION_TTL: Duration = Duration::from_secs(600);

pub(crate) struct Rival {
    client: Client,
    reuses_leases: bool,
    /// Two tasks cannot use one lease at a time, because etcd would count them as one owner.
    idle_leases: Mutex<Vec<i64>>,
}

pub(crate) struct Held {
    rival: Arc<Rival>,
    key: Vec<u8>,
    lease: i64,
}

impl Rival {
    pub(crate) async fn connect(address: &str, reuses_leases: bool) -> Result<Arc<Self>> {
        let client = Client::connect([address], None).await?;
        Ok(Arc::new(Self { client, reuses_leases, idle_leases: Mutex::default() }))
    }

    pub(crate) async fn acquire(self: &Arc<Self>, name: &str, ttl: Duration) -> Result<Held> {
        let idle = self.idle_leases().pop();
        let ttl = if self.reuses_leases { SESSION_TTL } else { ttl };
        let lease = match idle {
            Some(lease) => lease,
            None => self.client.lease_client().grant(ttl.as_secs().try_into()?, None).await?.id(),
        };
        let options = LockOptions::new().with_lease(lease);
        let key = self.client.lock_client().lock(name, Some(options)).await?.key().to_vec();
        Ok(Held { rival: Arc::clone(self), key, lease })
    }

    fn idle_leases(&self) -> MutexGuard<'_, Vec<i64>> {
        self.idle_leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    pub(crate) async fn release(self) -> Result<()> {
        let Self { rival, key, lease } = self;
        if rival.reuses_leases {
            rival.client.lock_client().unlock(key).await?;
            rival.idle_leases().push(lease);
        } else {
            // This deletes the key too, so a separate `unlock` would only cost time.
            rival.client.lease_client().revoke(lease).await?;
        }
        Ok(())
    }
}
