//! Finds the master that Redis Sentinel manages, and leaves it before it is replaced.
//!
//! In a planned failover, the old master accepts writes for about ten seconds after a replica has
//! been promoted, and then discards them. No request fails in the meantime, and `+switch-master`
//! comes a second too late. The only early warning is `+try-failover`, which the sentinel in charge
//! publishes about 200 ms before the promotion.
//!
//! That event ends the current [`Term`], whose connections then carry no more requests. A new
//! connection waits until the sentinels report the outcome.

mod events;
mod probe;
mod report;
mod survey;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use lock_core::Result;
use lock_core::connection::{Login, Secrets};
use redis::{Client, ProtocolVersion};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::survey::Verdict;
use super::slot::Term;
use crate::config::driver::{Connector, user};
use crate::config::topology::Sentinels;
use crate::connect_error::at_master;

/// The longest that new connections wait for a failover. If the chosen replica has failed, the
/// sentinel gives up only after minutes, while the old master goes on working.
const MAX_PAUSE: Duration = Duration::from_secs(3);

/// How often the sentinels are asked about a failover in progress, unless an event comes first.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A host and a port.
type Address = (String, u16);

/// A master and its sentinels, as all connections of a provider see them.
pub(crate) struct Deployment {
    shared: Arc<Shared>,
    login: Login,
    /// The task that follows the sentinels' events. It starts once a master has been found.
    follower: OnceLock<JoinSet<()>>,
}

/// What a deployment shares with the tasks that follow its sentinels.
struct Shared {
    connector: Arc<Connector>,
    sentinels: Sentinels,
    /// Changes whenever a term ends.
    terms: watch::Sender<()>,
    /// The sentinels with an open subscription, and the others that each of them knows.
    followed: watch::Sender<HashMap<Address, Vec<Address>>>,
    latest: Mutex<Latest>,
}

/// What the latest survey of the sentinels has shown.
#[derive(Default)]
struct Latest {
    /// The secrets that they accepted.
    access: Option<Access>,
    /// The epoch of the master's configuration.
    epoch: u64,
    /// When the current failover was first seen.
    failover_since: Option<Instant>,
}

/// What a connection to a sentinel needs.
#[derive(Clone, PartialEq)]
struct Access {
    /// The source of the user and password.
    login: Secrets,
    /// The source of the certificates.
    secrets: Secrets,
}

impl Deployment {
    pub(super) fn new(connector: &Arc<Connector>, sentinels: &Sentinels) -> Self {
        let shared = Shared {
            connector: Arc::clone(connector),
            sentinels: sentinels.clone(),
            terms: watch::Sender::default(),
            followed: watch::Sender::default(),
            latest: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            login: connector.config.sentinel_login(sentinels),
            follower: OnceLock::new(),
        }
    }

    pub(super) fn connector(&self) -> &Connector {
        &self.shared.connector
    }

    /// Calls `connect` with a client for the current master. Also returns the secrets that it used,
    /// and the term in which the connection may be used.
    pub(super) async fn open<T, F>(
        self: &Arc<Self>,
        connect: impl Fn(Client) -> F,
    ) -> Result<(T, Secrets, Term)>
    where
        F: Future<Output = Result<T>>,
    {
        let connect = &connect;

        // The logins are nested, because the sentinels need the master's certificates too.
        let open = |login: Secrets| {
            self.connector().login.open(move |secrets| {
                let access = Access { login: login.clone(), secrets: secrets.clone() };
                async move {
                    let ((host, port), term) = self.shared.find_master(access).await?;
                    self.follower.get_or_init(|| events::follow_all(self));

                    let master = self.connector().config.master_client(&host, port, &secrets)?;
                    let failed = |error| at_master(&format!("{host}:{port}"), &error);
                    Ok((connect(master).await.map_err(failed)?, secrets, term))
                }
            })
        };
        self.login.open(open).await
    }
}

impl Shared {
    /// Returns the master's address, after waiting for any failover that is in progress.
    async fn find_master(&self, access: Access) -> Result<(Address, Term)> {
        loop {
            let mut term = self.terms.subscribe();
            let Verdict { master, epoch, is_changing } = self.survey(&access).await?;

            let paused_for = {
                let mut latest = locked(&self.latest);
                let since = latest.failover_since.unwrap_or_else(Instant::now);
                let failover_since = is_changing.then_some(since);
                *latest = Latest { access: Some(access.clone()), epoch, failover_since };
                failover_since.map(|since| since.elapsed())
            };
            if paused_for.is_none_or(|time| time >= MAX_PAUSE) {
                return Ok((master?, Term(term)));
            }
            let _ = timeout(POLL_INTERVAL, term.changed()).await;
        }
    }

    /// Returns a client for one sentinel.
    fn client(&self, at: &Address, access: &Access, protocol: ProtocolVersion) -> Result<Client> {
        let config = &self.connector.config;
        let user = user(&access.login)?.set_protocol(protocol);
        config.client(config.address(&at.0, at.1), user, &access.secrets)
    }
}
