//! Options shared by all topologies.

use std::time::Duration;

#[cfg(doc)]
use lock_core::ErrorKind;
use lock_core::Result;
use lock_core::backend::Ttl;

use super::timeouts::Timeouts;
use crate::error::misconfigured;

/// Lock options that do not depend on how the server is reached.
///
/// Use this type when you bring your own client or pool. Otherwise,
/// [`RedisConfig`](crate::RedisConfig) has the same setters.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_redis as redis; }
/// use std::time::Duration;
///
/// use leasehold::redis::{RedisOptions, RedisProvider, redis};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = redis::Client::open("redis://db-1")?;
/// let options = RedisOptions::new().prefix("app:").connect_timeout(Duration::from_millis(500));
/// let provider = RedisProvider::with_client(&client, options).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "options do nothing until they are passed to a provider"]
pub struct RedisOptions {
    pub(crate) prefix: String,
    pub(crate) checks: EnabledChecks,
    pub(crate) connect_timeout: Duration,
    pub(crate) replicas: Option<Replicas>,
    /// `None` selects the default, which is longer for quorum nodes.
    fencing_ttl: Option<Duration>,
}

/// Which checks run when a connection is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EnabledChecks {
    /// Check the version and role. Turning this off also skips the eviction check.
    pub(crate) server: bool,
    /// Check the eviction policy.
    pub(crate) eviction: bool,
}

/// Default for how long a key's last fencing token outlives its lease. Tokens are server
/// timestamps, so they keep increasing as long as the clock steps back by less than this.
const FENCING_TTL: Duration = Duration::from_hours(1);

/// Default and minimum retention on quorum nodes, whose tokens are independent of any clock only
/// while the nodes remember them.
const QUORUM_FENCING_TTL: Duration = Duration::from_hours(24);

/// How many replicas must acknowledge a grant, and how quickly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicas {
    pub(crate) count: u32,
    pub(crate) limit: Duration,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            prefix: String::new(),
            checks: EnabledChecks { server: true, eviction: true },
            connect_timeout: Timeouts::default().connect,
            replicas: None,
            fencing_ttl: None,
        }
    }
}

impl RedisOptions {
    /// Creates the default options: no prefix, all checks on and a two-second connect timeout.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a prefix of up to 256 bytes for every key. There is none by default.
    ///
    /// With the prefix `app:`, the lock `invoice/42` is stored at `app:invoice/42`. Nothing is
    /// escaped, so other libraries can lock the same key. For the same reason, avoid prefixes that
    /// start with one another: `a:` and `a:b:` can produce the same key.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Enables or disables the checks of the server's version, role and eviction policy. They are
    /// on by default.
    ///
    /// **With the checks off, a server that evicts keys is accepted**, and such a server deletes
    /// held locks under memory pressure. Disable them only if the ACL user cannot run `INFO`, or if
    /// you have verified the server yourself.
    ///
    /// The checks run on every new connection, since the server may have been replaced or
    /// reconfigured. A cluster is checked only at startup.
    ///
    /// The error for a replica depends on when it is detected:
    ///
    /// | detected | error |
    /// |---|---|
    /// | at startup | [`Misconfigured`](ErrorKind::Misconfigured) |
    /// | later | [`Unavailable`](ErrorKind::Unavailable), since the replica may yet be promoted or replaced |
    pub fn server_checks(mut self, on: bool) -> Self {
        self.checks.server = on;
        self
    }

    /// Enables or disables the eviction policy check. It is on by default.
    ///
    /// **A server that evicts keys deletes held locks under memory pressure.** Disable this check
    /// for a service that does not report its policy, such as Redis Cloud, after setting the policy
    /// to `noeviction` there. The other [server checks](Self::server_checks) are not affected.
    pub fn eviction_check(mut self, on: bool) -> Self {
        self.checks.eviction = on;
        self
    }

    /// Sets the timeout for opening a connection. Defaults to two seconds.
    pub fn connect_timeout(mut self, limit: Duration) -> Self {
        self.connect_timeout = limit;
        self
    }

    /// Sets how long a key's last fencing token outlives its lease.
    ///
    /// Accepts one minute to one year, and defaults to one hour. For quorum nodes, both the minimum
    /// and the default are 24 hours.
    ///
    /// Tokens keep increasing as long as the server's clock steps back by less than this, even for
    /// a key that is idle in the meantime. Each retained token takes about 150 bytes.
    pub fn fencing_ttl(mut self, time: Duration) -> Self {
        self.fencing_ttl = Some(time);
        self
    }

    /// Requires `count` replicas to acknowledge each grant and renewal.
    ///
    /// If too few do so within `limit`, the request fails with
    /// [`Unavailable`](ErrorKind::Unavailable). By default, the provider does not wait for
    /// replicas.
    ///
    /// **A failover can still lose a lock.** A replica that missed the grant may be promoted, and a
    /// replica that restarts without its data forgets it. Send the fencing token with every write.
    ///
    /// Each grant and renewal is followed by a
    /// [`WAIT`](https://redis.io/docs/latest/commands/wait/), which blocks later commands on the
    /// same connection. This adds a round trip to the replicas and reduces concurrency. If `count`
    /// equals the number of replicas, all of them must be up.
    ///
    /// Clusters, quorums and pools are not supported: connecting fails with
    /// [`Misconfigured`](ErrorKind::Misconfigured).
    pub fn replicas(mut self, count: u32, limit: Duration) -> Self {
        self.replicas = Some(Replicas { count, limit });
        self
    }

    /// Returns how long a key's last fencing token outlives its lease.
    pub(crate) fn token_retention(&self) -> Duration {
        self.fencing_ttl.unwrap_or(FENCING_TTL)
    }

    /// Like [`token_retention`](Self::token_retention), but for a quorum node.
    pub(crate) fn node_token_retention(&self) -> Result<Duration> {
        let time = self.fencing_ttl.unwrap_or(QUORUM_FENCING_TTL);
        if time < QUORUM_FENCING_TTL {
            return misconfigured(format!(
                "`fencing_ttl` is {time:?}; quorum nodes need at least {QUORUM_FENCING_TTL:?}, \
                 because their tokens are only guaranteed to increase while they are stored"
            ));
        }
        Ok(time)
    }

    /// Returns the driver timeouts.
    pub(crate) fn timeouts(&self) -> Timeouts {
        Timeouts { connect: self.connect_timeout, ..Timeouts::default() }
    }

    /// Rejects out-of-range values.
    pub(crate) fn check(&self) -> Result<()> {
        let longest = Ttl::MAX.as_duration();
        if let Some(time) = self.fencing_ttl
            && !(Duration::from_secs(60)..=longest).contains(&time)
        {
            return misconfigured(format!(
                "`fencing_ttl` is {time:?}; expected 60s to {longest:?}"
            ));
        }

        if self.connect_timeout.is_zero() {
            return misconfigured("`connect_timeout` is zero; use a positive duration");
        }

        let Some(Replicas { count, limit }) = self.replicas else { return Ok(()) };
        let longest = Timeouts::default().response / 2;
        if count == 0 {
            return misconfigured("`replicas` is 0; omit it to skip waiting for replicas");
        }
        // `WAIT` treats a timeout of zero as "block forever".
        if limit < Duration::from_millis(1) || limit > longest {
            return misconfigured(format!(
                "the replica timeout is {limit:?}; expected 1ms to {longest:?}"
            ));
        }
        Ok(())
    }

    /// Fails if `replicas` is set. `what` names the topology that does not support it.
    pub(crate) fn reject_replicas(&self, what: &str) -> Result<()> {
        match self.replicas {
            None => Ok(()),
            Some(_) => misconfigured(format!(
                "{what} does not wait for replicas; remove `replicas`, or use a single server or \
                 Sentinel"
            )),
        }
    }
}
