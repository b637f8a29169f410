//! Finds the master that Redis Sentinel manages, and leaves it before it is replaced.
//!
//! In a planned failover, the old master accepts writes for about ten seconds after a replica has
//! been promoted, and then discards them. No request fails in the meantime, and `+switch-master`
//! comes a second too late. The only early warnings come from the sentinel in charge. It publishes
//! `+try-failover` when it is told to fail over, and `+elected-leader` once it acts, about 200 ms
//! before the promotion.
//!
//! Each of them ends the current [`Term`], whose connections then carry no more requests. A new
//! connection waits until the sentinels report the outcome.

mod events;
mod findings;
mod follow;
mod pause;
mod peers;
mod report;
mod survey;

use std::sync::{Arc, Mutex, Once, OnceLock};
use std::time::{Duration, Instant};

use lock_core::__private::locked;
use lock_core::Result;
use lock_core::connection::{Login, Secrets};
use redis::{Client, ProtocolVersion};
use tokio::sync::watch;
use tokio::time::timeout;

use self::follow::Follower;
use self::pause::{Pause, Stage};
use self::peers::{Attempts, Roster};
use self::report::Report;
use self::survey::Verdict;
use super::slot::Term;
use crate::config::driver::{Connector, user};
use crate::config::topology::Sentinels;
use crate::connect_error::at_master;

/// How often the sentinels are asked about a failover in progress, unless an event comes first.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A host and a port.
type Address = (String, u16);

/// A master and its sentinels, as all connections of a provider see them.
pub(crate) struct Deployment {
    shared: Arc<Shared>,
    login: Login,
    /// Starts once a sentinel has accepted the login, and knows the master.
    follower: OnceLock<Follower>,
}

/// What a deployment shares with the tasks that follow its sentinels.
struct Shared {
    connector: Arc<Connector>,
    sentinels: Sentinels,
    /// Changes whenever a term ends.
    terms: watch::Sender<()>,
    /// The sentinels that are followed, and why the others are not.
    attempts: watch::Sender<Attempts>,
    latest: Mutex<Latest>,
    /// Guards the warning that a sentinel has rejected this client.
    warning: Once,
}

/// What the latest survey of the sentinels has shown.
#[derive(Default)]
struct Latest {
    /// The secrets that they accepted.
    access: Option<Access>,
    /// The epoch of the master's configuration, and the term in which it was last used.
    epoch: u64,
    term: Option<Term>,
    /// Set during a failover.
    pause: Option<Pause>,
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
            attempts: watch::Sender::default(),
            latest: Mutex::default(),
            warning: Once::new(),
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
                    let ((host, port), term) = self.find_master(access).await?;

                    let master = self.connector().config.master_client(&host, port, &secrets)?;
                    let failed = |error| at_master(&format!("{host}:{port}"), &error);
                    let connection = connect(master).await.map_err(failed)?;

                    // A sentinel that the URL omits may have begun a failover. If so, subscribing
                    // to it ends the term.
                    if let Some(follower) = self.follower.get() {
                        follower.ready().await;
                    }
                    Ok((connection, secrets, term))
                }
            })
        };
        self.login.open(open).await
    }

    /// Returns the master's address, after waiting for any failover that is in progress.
    async fn find_master(self: &Arc<Self>, access: Access) -> Result<(Address, Term)> {
        let shared = &self.shared;
        let start_following = |&Report { epoch, .. }: &Report| {
            self.follower.get_or_init(|| {
                *locked(&shared.latest) =
                    Latest { access: Some(access.clone()), epoch, ..Latest::default() };
                Follower::start(self)
            });
        };

        loop {
            let mut term = Term(shared.terms.subscribe());
            let verdict = shared.survey(&access, start_following).await?;

            let remaining = shared.conclude(&verdict, &access, &term);
            if remaining.is_zero() {
                return Ok((verdict.master?, term));
            }
            let _ = timeout(POLL_INTERVAL.min(remaining), term.0.changed()).await;
        }
    }
}

impl Shared {
    /// Records a survey that began in `term`, and returns how long new connections must still wait.
    fn conclude(&self, verdict: &Verdict, access: &Access, term: &Term) -> Duration {
        let mut latest = locked(&self.latest);
        latest.access = Some(access.clone());

        // The survey has not asked the sentinels whose subscriptions began during it.
        let is_behind =
            verdict.master.is_ok() && Roster::new(&self.attempts.borrow()).epoch() > verdict.epoch;
        let stage = verdict.failover.max(is_behind.then_some(Stage::Promoting));

        let now = Instant::now();
        latest.pause =
            stage.map(|stage| latest.pause.unwrap_or(Pause::new(stage, now)).advance(stage, now));
        let remaining = latest.pause.map_or(Duration::ZERO, |pause| pause.remaining(now));

        if remaining.is_zero() && verdict.master.is_ok() && !term.has_ended() {
            // Another connection may have found the old master, before any subscription was open.
            let is_in_use = latest.term.as_ref().is_some_and(|term| !term.has_ended());
            if is_in_use && verdict.epoch > latest.epoch {
                self.terms.send_replace(());
            }
            latest.epoch = verdict.epoch;
            latest.term = Some(term.clone());
        }
        remaining
    }

    fn access(&self) -> Option<Access> {
        locked(&self.latest).access.clone()
    }

    /// Returns a client for one sentinel.
    fn client(&self, at: &Address, access: &Access, protocol: ProtocolVersion) -> Result<Client> {
        let config = &self.connector.config;
        let user = user(&access.login)?.set_protocol(protocol);
        config.client(config.address(&at.0, at.1), user, &access.secrets)
    }
}
