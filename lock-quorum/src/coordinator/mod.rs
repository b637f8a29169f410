//! Drives a claim's campaign by sending its requests and feeding it the responses.

mod requests;

use std::collections::HashMap;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

pub(crate) use self::requests::{LATE_RESPONSE_TIMEOUT, late_renewal_timeout};
use crate::campaign::{Campaign, Outcome, Response};
use crate::nodes::members::{Members, Orphan};
use crate::nodes::node::{Node, Replies, Reply};
use lock_core::__private::{locked, spawn_on};
use lock_core::__transport::Silence;
use lock_core::backend::{Busy, Claim, Ttl};
use lock_core::{Error, ErrorKind, Result};

/// A claim and its campaign, shared by the current operation and the listeners of earlier ones.
pub(crate) struct Coordinator {
    pub(crate) members: Arc<Members>,
    pub(crate) claim: Claim,
    campaign: Mutex<Campaign<Error>>,
    /// The holder each node reported in its last rejection, by node index.
    holders: Mutex<HashMap<usize, Busy>>,
    /// The longest TTL that a renewal has asked for, in milliseconds.
    longest_renewal: AtomicU64,
    /// How often the owner has asked for a release.
    releases: AtomicUsize,
    /// The number of running listeners.
    listeners: AtomicUsize,
    /// Notified whenever a listener processes a response or exits.
    progress: Notify,
    /// Dropped with this value, which signals that the claim can no longer be used.
    pub(crate) user: Arc<()>,
}

/// An operation's outstanding responses. Dropping this passes them to a background listener.
pub(crate) struct Outstanding<'a> {
    coordinator: &'a Arc<Coordinator>,
    responses: Replies,
    /// Whether the requests end with the operation, unless it is decided.
    is_renewal: bool,
}

impl<'a> Outstanding<'a> {
    pub(crate) fn new(coordinator: &'a Arc<Coordinator>, responses: Replies) -> Self {
        Self { coordinator, responses, is_renewal: false }
    }

    /// Drops the requests if the renewal fails or is dropped. The client allows for a late arrival
    /// only from then, and a request that left after `detach` could shorten a resumed lease.
    pub(crate) fn of_renewal(mut self, is_renewal: bool) -> Self {
        self.is_renewal = is_renewal;
        self
    }

    /// Processes responses until the operation has an outcome.
    pub(crate) async fn outcome(mut self) -> Result<Outcome<Error>> {
        let coordinator = self.coordinator;
        loop {
            // A listener from an earlier operation may receive the response that completes this
            // one, for example if it sent the release that this operation is waiting for.
            let mut listener_progress = pin!(coordinator.listener_progress());
            listener_progress.as_mut().enable();

            let awaits_responses = !self.responses.is_empty() || coordinator.has_listeners();
            if let Some(outcome) = coordinator.campaign().take_outcome() {
                self.is_renewal &= matches!(outcome, Outcome::Failed(_));
                return Ok(outcome);
            }
            if !awaits_responses {
                let message = "the quorum reached no decision and has no requests in flight";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }

            tokio::select! {
                biased;
                _ = coordinator.process_next(&mut self.responses),
                    if !self.responses.is_empty() => {}
                () = listener_progress => {}
            }
        }
    }
}

impl Drop for Outstanding<'_> {
    fn drop(&mut self) {
        if self.is_renewal {
            self.responses.clear();
        }
        Arc::clone(self.coordinator).process_in_background(std::mem::take(&mut self.responses));
    }
}

/// A task that processes responses to an earlier operation. It is counted until dropped, even by a
/// runtime shutdown, so that operations never wait for a listener that is gone.
struct Listener(Arc<Coordinator>);

impl Listener {
    fn new(coordinator: Arc<Coordinator>) -> Self {
        coordinator.listeners.fetch_add(1, Ordering::SeqCst);
        Self(coordinator)
    }

    async fn process_all(self, responses: &mut Replies) {
        while self.0.process_next(responses).await {
            self.0.progress.notify_waiters();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.listeners.fetch_sub(1, Ordering::SeqCst);
        self.0.progress.notify_waiters();
    }
}

impl Coordinator {
    pub(crate) fn new(members: Arc<Members>, claim: Claim) -> Arc<Self> {
        let campaign = Mutex::new(members.campaign(&claim));
        Arc::new(Self {
            members,
            claim,
            campaign,
            holders: Mutex::default(),
            longest_renewal: AtomicU64::new(0),
            releases: AtomicUsize::new(0),
            listeners: AtomicUsize::new(0),
            progress: Notify::new(),
            user: Arc::new(()),
        })
    }

    pub(crate) fn campaign(&self) -> MutexGuard<'_, Campaign<Error>> {
        locked(&self.campaign)
    }

    /// Describes the contention that keeps the claim from a majority for `remaining`.
    ///
    /// The key is contested if any node reports competition from other libraries. The holder is
    /// foreign if they hold enough nodes to deny everyone else a majority (guarantee X1).
    pub(crate) fn busy(&self, remaining: Option<Duration>) -> Busy {
        let holders = locked(&self.holders);
        let foreign = holders.values().filter(|busy| busy.foreign).count();
        let nodes = self.members.nodes.len();
        let busy = Busy::new(remaining);
        match holders.values().any(|busy| busy.contested) {
            true => busy.contested(foreign >= nodes - nodes / 2),
            false => busy,
        }
    }

    /// Processes the next response and sends any follow-up requests. Returns `false` if none is
    /// outstanding.
    pub(crate) async fn process_next(self: &Arc<Self>, responses: &mut Replies) -> bool {
        let Some((request, reply)) = responses.next().await else { return false };
        let requests = match reply {
            Reply::Response(failure) if is_disconnect(&failure) => {
                self.campaign().on_disconnect(request, failure)
            }
            Reply::Response(response) => self.campaign().on_response(request, response),
            Reply::Late(error, rest) => {
                responses.push(rest);
                self.campaign().on_timeout(request, error)
            }
        };
        responses.extend(requests.into_iter().map(|request| self.send(request)));
        true
    }

    /// Spawns a listener for the responses that an operation did not wait for.
    ///
    /// The listener releases late grants, raises tokens that are too small and retries unconfirmed
    /// releases.
    pub(crate) fn process_in_background(self: Arc<Self>, mut responses: Replies) {
        // Even with nothing outstanding, a failed release may need to be retried.
        if responses.is_empty() && !self.campaign().has_unreleased_grants() {
            return;
        }

        // If the runtime shuts down first, the quorum's next request releases a finished claim.
        let orphan_guard = DropGuard::new(Arc::clone(&self), |coordinator| {
            let Self { members, claim, user, .. } = &*coordinator;
            if coordinator.campaign().is_over() {
                members.add_orphan(Orphan { claim: claim.clone(), user: Arc::downgrade(user) });
            }
        });
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let listener = Listener::new(Arc::clone(&self));
            spawn_on(&runtime, async move {
                listener.process_all(&mut responses).await;
                self.release_again(responses).await;
                DropGuard::dismiss(orphan_guard);
            });
        }
    }

    /// Reacquires the key on a node that has lost it, while a majority still has it.
    pub(crate) async fn repair(self: &Arc<Self>, node: usize) {
        let Some(request) = self.campaign().repair_node(node) else { return };
        let mut outstanding = Outstanding::new(self, [self.send(request)].into_iter().collect());
        Listener::new(Arc::clone(self)).process_all(&mut outstanding.responses).await;
    }

    /// Whether responses to earlier operations may still arrive.
    pub(crate) fn has_listeners(&self) -> bool {
        self.listeners.load(Ordering::SeqCst) > 0
    }

    /// Waits until a listener processes a response or exits.
    pub(crate) fn listener_progress(&self) -> Notified<'_> {
        self.progress.notified()
    }

    pub(crate) fn record_renewal(&self, ttl: Ttl) {
        self.longest_renewal.fetch_max(ttl.as_millis(), Ordering::Relaxed);
    }

    pub(crate) fn record_release(&self) {
        self.releases.fetch_add(1, Ordering::Relaxed);
    }

    /// Retries unconfirmed releases with exponential backoff for up to one TTL, by which time the
    /// lease has expired.
    async fn release_again(self: &Arc<Self>, mut responses: Replies) {
        let clock = &self.members.clock;
        let renewed = Duration::from_millis(self.longest_renewal.load(Ordering::Relaxed));
        let give_up = clock.now().after(self.claim.ttl().as_duration().max(renewed));
        let mut pause = self.members.first_release_pause();
        while self.campaign().has_unreleased_grants() && clock.now() < give_up {
            clock.sleep_until(clock.now().after(pause).min(give_up)).await;
            pause = pause.saturating_mul(2);
            let listener = Listener::new(Arc::clone(self));
            let requests = self.campaign().release_again();
            // Nobody is waiting, and a slow node would otherwise be asked for the whole TTL.
            let send = |request| self.send_within(request, Silence::LONGEST_RESPONSE, None);
            responses.extend(requests.into_iter().map(send));
            listener.process_all(&mut responses).await;
        }
    }

    /// Whether an attempt should wait for the responses to earlier requests.
    pub(crate) fn must_wait(&self) -> bool {
        let is_healthy = |node: usize| self.members.nodes[node].is_healthy();
        self.has_listeners() && self.campaign().must_wait(is_healthy)
    }

    /// Waits until a majority is ready for an attempt, since releases from earlier attempts may
    /// still be in flight. After the node timeout, it waits only while the attempt would have no
    /// chance.
    pub(crate) async fn wait_until_ready(&self) {
        let Members { clock, node_timeout, .. } = &*self.members;
        if !self.must_wait() {
            return;
        }

        let mut time_is_up = pin!(clock.sleep(*node_timeout));
        let mut is_late = false;
        loop {
            // Register before checking, so that no progress in between is missed.
            let mut progress = pin!(self.progress.notified());
            progress.as_mut().enable();
            if !self.must_wait() || is_late && !self.campaign().is_barred_for_now() {
                return;
            }

            tokio::select! {
                biased;
                () = progress => {}
                () = &mut time_is_up, if !is_late => is_late = true,
            }
        }
    }

    /// Waits while releases that are in flight bar a majority, since a renewal skips those nodes.
    pub(crate) async fn wait_for_releases(&self) {
        let must_wait = || self.has_listeners() && self.campaign().is_barred_for_now();
        while must_wait() {
            let progress = self.progress.notified();
            if must_wait() {
                progress.await;
            }
        }
    }

    /// Returns whether a failed attempt has certainly left no grant on any node. If all nodes are
    /// healthy, it waits up to the node timeout for the responses that would show that.
    pub(crate) async fn wait_until_clear(&self) -> bool {
        let Members { nodes, clock, node_timeout, .. } = &*self.members;
        let mut time_is_up = pin!(clock.sleep(*node_timeout));
        loop {
            let progress = self.progress.notified();
            let may_clear = self.has_listeners() && nodes.iter().all(Node::is_healthy);
            if !self.campaign().may_hold() {
                return true;
            }
            tokio::select! {
                biased;
                () = progress, if may_clear => {}
                () = &mut time_is_up, if may_clear => return false,
                else => return false,
            }
        }
    }
}

fn is_disconnect(response: &Response<Error>) -> bool {
    matches!(response, Response::Failed { error, .. } if error.is_disconnected())
}
