//! Keeps a subscription to every sentinel, since any of them may be told to fail over.
//!
//! The tasks run on the background runtime. Renewals continue there while the application's runtime
//! is blocked, and must not go to a master that has been replaced.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lock_core::__private::{background, spawn_may_block};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::events::Subscription;
use super::peers::{Attempts, Roster};
use super::{Address, Deployment, Shared};
use crate::config::timeouts::Timeouts;
use crate::connect_error::explain_announced;

/// How much longer a new client waits for a subscription than its first one has taken.
const PATIENCE: Duration = Duration::from_millis(450);

/// How long to wait for the other configured sentinels, before dialing peers that they may reach.
const HEAD_START: Duration = Duration::from_millis(150);

/// The first and the longest pause before subscribing again to a sentinel that was unavailable.
const MIN_RETRY: Duration = Duration::from_millis(50);
const MAX_RETRY: Duration = Duration::from_secs(1);

/// Follows the sentinels until it is dropped.
pub(super) struct Follower {
    /// Closes once the first subscriptions are open, or overdue.
    starting: watch::Receiver<()>,
    _tasks: JoinSet<()>,
}

impl Follower {
    pub(super) fn start(deployment: &Arc<Deployment>) -> Self {
        let runtime = background().unwrap_or_else(Handle::current);
        let shared = &deployment.shared;
        let (sender, starting) = watch::channel(());

        let mut tasks = JoinSet::new();
        tasks.spawn_on(supervise(Arc::clone(shared), Arc::downgrade(deployment)), &runtime);
        tasks.spawn_on(await_subscriptions(Arc::clone(shared), sender), &runtime);
        Self { starting, _tasks: tasks }
    }

    /// Waits for the first subscriptions, and returns at once from then on.
    pub(super) async fn ready(&self) {
        let _ = self.starting.clone().changed().await;
    }
}

impl Shared {
    /// Returns whether every sentinel is followed or has failed.
    pub(super) fn has_tried_all(&self, attempts: &Attempts) -> bool {
        let wanted = Roster::new(attempts).wanted(&self.sentinels.hosts);
        wanted.iter().all(|host| attempts.contains_key(host))
    }
}

/// Waits for the first subscription, and then for those to its peers, which need as long again.
async fn await_subscriptions(shared: Arc<Shared>, _until_done: watch::Sender<()>) {
    let began = Instant::now();
    let mut attempts = shared.attempts.subscribe();
    let has_one =
        |tried: &Attempts| tried.values().any(Result::is_ok) || shared.has_tried_all(tried);
    let _ = attempts.wait_for(has_one).await;

    let has_all = |tried: &Attempts| shared.has_tried_all(tried);
    let _ = timeout(began.elapsed() + PATIENCE, attempts.wait_for(has_all)).await;
}

/// Keeps one task for each sentinel that must be followed.
async fn supervise(shared: Arc<Shared>, deployment: Weak<Deployment>) {
    let configured = &shared.sentinels.hosts;
    let mut attempts = shared.attempts.subscribe();
    let mut tasks = HashMap::new();
    loop {
        let wanted = Roster::new(&attempts.borrow_and_update()).wanted(configured);
        tasks.retain(|host, _| wanted.contains(host));
        shared.attempts.send_if_modified(|attempts| {
            let before = attempts.len();
            attempts.retain(|host, _| wanted.contains(host));
            attempts.len() < before
        });

        for host in wanted {
            tasks.entry(host.clone()).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(follow(Arc::clone(&shared), Weak::clone(&deployment), host));
                task
            });
        }

        let _ = attempts.changed().await;
        let has_all = |tried: &Attempts| configured.iter().all(|host| tried.contains_key(host));
        let _ = timeout(HEAD_START, attempts.wait_for(has_all)).await;
    }
}

/// Follows one sentinel, and subscribes again whenever that ends.
async fn follow(shared: Arc<Shared>, deployment: Weak<Deployment>, host: Address) {
    let mut pause = MIN_RETRY;
    loop {
        let Some(access) = shared.access() else { return };

        // Connecting reads the system's root certificates, which blocks.
        let opening = Subscription::open(Arc::clone(&shared), host.clone(), access.clone());
        let Ok(opened) = spawn_may_block(opening).await else { return };
        let ended = match opened {
            Ok(subscription) => subscription.listen(&shared, &host).await,
            Err(error) => Err(error),
        };

        match ended {
            Ok(()) => {
                shared.attempts.send_modify(|attempts| drop(attempts.remove(&host)));
                pause = MIN_RETRY;
            }
            Err(error) => {
                let failed = Err(error.clone());
                shared.attempts.send_modify(|tried| drop(tried.insert(host.clone(), failed)));

                if error.is_unavailable() {
                    pause = MAX_RETRY.min(2 * pause);
                } else if error.is_foreign() {
                    pause = Timeouts::DENIED_BACKOFF.min(2 * pause);
                } else {
                    let _ = spawn_may_block(refresh_access(Weak::clone(&deployment))).await;
                    if shared.access().as_ref() == Some(&access) {
                        shared.warn_once(&host, &error);
                        sleep(Timeouts::DENIED_BACKOFF).await;
                    }
                }
            }
        }
        sleep(pause).await;
    }
}

/// Opens a connection as a request would, which picks up rotated passwords and certificates.
async fn refresh_access(deployment: Weak<Deployment>) {
    let Some(deployment) = deployment.upgrade() else { return };
    let settings = &deployment.shared.connection_settings();
    let connect = |master: redis::Client| async move {
        let opened = master.get_multiplexed_async_connection_with_config(settings).await;
        opened.map_err(explain_announced)
    };
    let _ = deployment.open(connect).await;
}
