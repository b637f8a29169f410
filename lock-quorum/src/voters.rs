//! Sends the requests of one claim to the nodes, and hears the answers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::campaign::{Answer, Ask, Campaign, Request};
use crate::members::{Left, Members};
use crate::node::{Answers, Pending, Reply};
use lock_core::backend::{Attempt, Busy, Claim, Effect, Release, Renewal, limited};
use lock_core::{Error, ErrorKind, Result};

/// How long to listen for a late answer, after the time limit of the node.
///
/// A request without an answer may take effect at any time. So after one slow release, the claim
/// could never ask that node to acquire again. With another node of three cut off, it could never
/// be granted.
pub(crate) const LATEST: Duration = Duration::from_secs(1);

/// The claim and its campaign. The future of a verb and the listeners of earlier verbs share them.
pub(crate) struct Voters {
    pub(crate) members: Arc<Members>,
    pub(crate) claim: Claim,
    campaign: Mutex<Campaign<Error>>,
    /// The holder that each node has named in its last refusal, by the node's number.
    holders: Mutex<BTreeMap<usize, Busy>>,
    /// How many listeners there are.
    listeners: AtomicUsize,
    /// Notified whenever a listener has heard something or ended.
    heard: Notify,
    /// Dropped when nobody can use the claim any more.
    pub(crate) user: Arc<()>,
}

/// The answers to one motion that are still to come. When this is dropped, a listener hears them.
pub(crate) struct Hearing<'a> {
    pub(crate) voters: &'a Arc<Voters>,
    pub(crate) answers: Answers,
}

impl Drop for Hearing<'_> {
    fn drop(&mut self) {
        Arc::clone(self.voters).hear_in_background(std::mem::take(&mut self.answers));
    }
}

/// A task that hears answers to an earlier verb. It is counted until it is dropped, also by its
/// runtime, so that nobody waits for it in vain.
struct Listener(Arc<Voters>);

impl Listener {
    fn new(voters: Arc<Voters>) -> Self {
        voters.listeners.fetch_add(1, Ordering::SeqCst);
        Self(voters)
    }

    async fn hear_all(self, answers: &mut Answers) {
        while self.0.hear_next(answers).await {
            self.0.heard.notify_waiters();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.listeners.fetch_sub(1, Ordering::SeqCst);
        self.0.heard.notify_waiters();
    }
}

/// Answers that nobody has heard to the end. If their runtime ends before, a claim that is over
/// then is left to the next request.
struct Unheard {
    voters: Arc<Voters>,
    is_heard: bool,
}

impl Unheard {
    fn finish(mut self) {
        self.is_heard = true;
    }
}

impl Drop for Unheard {
    fn drop(&mut self) {
        let Voters { members, claim, user, .. } = &*self.voters;
        if !self.is_heard && self.voters.campaign().is_over() {
            members.leave(Left { claim: claim.clone(), user: Arc::downgrade(user) });
        }
    }
}

impl Voters {
    pub(crate) fn new(members: Arc<Members>, claim: Claim) -> Arc<Self> {
        let campaign = Mutex::new(members.campaign());
        let (holders, listeners, heard, user) = Default::default();
        Arc::new(Self { members, claim, campaign, holders, listeners, heard, user })
    }

    pub(crate) fn campaign(&self) -> MutexGuard<'_, Campaign<Error>> {
        locked(&self.campaign)
    }

    /// Describes who keeps the claim from a majority for the time `remaining`.
    ///
    /// If one node reports that other libraries compete for the key, they do. If they hold so many
    /// nodes that nobody else can have a majority, one of them counts as the holder (law X1).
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

    /// Hears the next answer, and sends the requests that follow from it. Returns false if there is
    /// none to come.
    pub(crate) async fn hear_next(self: &Arc<Self>, answers: &mut Answers) -> bool {
        let Some((ask, word)) = answers.next().await else { return false };
        let asks = match word {
            Reply::Answer(answer) => self.campaign().hear(ask, answer),
            Reply::Late(error, rest) => {
                answers.push(rest);
                self.campaign().hear_nothing_yet(ask, error)
            }
        };
        answers.extend(asks.into_iter().map(|ask| self.ask(ask)));
        true
    }

    /// Starts a listener for answers that a verb did not wait for.
    ///
    /// It releases grants that come too late, and raises tokens that are too small. It repeats
    /// releases that were not confirmed.
    pub(crate) fn hear_in_background(self: Arc<Self>, mut answers: Answers) {
        // A release may also have failed at a node that nobody waits for any more.
        if answers.is_empty() && !self.campaign().leaves_grants() {
            return;
        }
        let unheard = Unheard { voters: Arc::clone(&self), is_heard: false };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let listener = Listener::new(Arc::clone(&self));
            runtime.spawn(async move {
                listener.hear_all(&mut answers).await;
                self.release_again(answers).await;
                unheard.finish();
            });
        }
    }

    /// Whether answers to earlier verbs may still come.
    pub(crate) fn has_listeners(&self) -> bool {
        self.listeners.load(Ordering::SeqCst) > 0
    }

    /// Waits until a listener has heard something or ended.
    pub(crate) fn heard_elsewhere(&self) -> Notified<'_> {
        self.heard.notified()
    }

    /// Repeats releases that were not confirmed, with growing pauses, for one ttl. After that, the
    /// lease has ended by itself.
    async fn release_again(self: &Arc<Self>, mut answers: Answers) {
        let Members { clock, node_timeout, .. } = &*self.members;
        let give_up = clock.now().after(self.claim.ttl().as_duration());
        let mut pause = *node_timeout;
        while self.campaign().leaves_grants() && clock.now() < give_up {
            clock.sleep_until(clock.now().after(pause).min(give_up)).await;
            pause = pause.saturating_mul(2);
            let listener = Listener::new(Arc::clone(self));
            let asks = self.campaign().release_again();
            answers.extend(asks.into_iter().map(|ask| self.ask(ask)));
            listener.hear_all(&mut answers).await;
        }
    }

    /// Waits until a majority is ready for an attempt. Releases of earlier attempts may still be on
    /// their way. The wait is no longer than the time limit of a node.
    pub(crate) async fn wait_until_ready(&self) {
        let Members { nodes, clock, node_timeout, .. } = &*self.members;
        let is_reliable = |node: usize| nodes[node].is_reliable();
        let has_to_wait = || self.has_listeners() && self.campaign().has_to_wait(is_reliable);
        if !has_to_wait() {
            return;
        }
        let mut time_is_up = pin!(clock.sleep(*node_timeout));
        loop {
            let mut heard = pin!(self.heard.notified());
            heard.as_mut().enable();
            if !has_to_wait() {
                return;
            }
            tokio::select! {
                () = heard => {}
                () = &mut time_is_up => return,
            }
        }
    }

    /// Asks one node.
    pub(crate) fn ask(self: &Arc<Self>, ask: Ask) -> Pending<(Ask, Reply)> {
        let this = Arc::clone(self);
        Box::pin(async move {
            let Members { clock, node_timeout, .. } = &*this.members;
            let asking = Arc::clone(&this);
            let mut request = Box::pin(async move { asking.request(ask).await });
            let mut is_over = false;
            let in_time = async {
                let answer = request.as_mut().await;
                is_over = true;
                answer
            };
            let answer = limited(&**clock, *node_timeout, in_time).await;
            let answer = this.record(ask, answer);
            match answer {
                Answer::Failed { error, .. } if !is_over => {
                    let rest = Box::pin(async move {
                        let clock = &*this.members.clock;
                        let answer = limited(clock, LATEST, request).await;
                        (ask, Reply::Answer(this.record(ask, answer)))
                    });
                    (ask, Reply::Late(error, rest))
                }
                answer => (ask, Reply::Answer(answer)),
            }
        })
    }

    /// Records whether the node has answered, and returns the answer or its failure.
    fn record(&self, ask: Ask, answer: Result<Answer<Error>>) -> Answer<Error> {
        self.members.record_health(ask.node, &answer);
        answer.unwrap_or_else(|error| {
            let applied = error.effect() != Effect::NotApplied;
            Answer::Failed { error, applied }
        })
    }

    async fn request(&self, ask: Ask) -> Result<Answer<Error>> {
        let node = &self.members.nodes[ask.node];
        let lock = node.provider.lock(self.claim.clone());
        Ok(match ask.request {
            Request::Acquire { floor } => {
                let sent = self.members.clock.now();
                let attempt = match (floor, lock.as_fencing_floor()) {
                    (Some(floor), Some(node)) => node.try_acquire_above(floor).await?,
                    _ => (*lock).try_acquire().await?,
                };
                let mut holders = locked(&self.holders);
                match attempt {
                    Attempt::Held(busy) => drop(holders.insert(ask.node, busy)),
                    _ => drop(holders.remove(&ask.node)),
                }
                drop(holders);
                match attempt {
                    Attempt::Granted(grant) => {
                        let in_time = sent.after(self.members.node_timeout);
                        if let Some(token) = grant.fencing
                            && Campaign::<Error>::is_first(ask)
                            && self.members.clock.now() <= in_time
                        {
                            self.members.learn(sent, floor, token);
                        }
                        Answer::Yes(grant.fencing)
                    }
                    Attempt::Held(busy) => Answer::No(busy.remaining),
                    Attempt::Undone => Answer::Undone,
                }
            }
            Request::Raise(to) => match lock.as_fencing_floor() {
                Some(node) => match node.raise(to).await? {
                    Some(token) => Answer::Yes(Some(token)),
                    None => Answer::No(None),
                },
                None => {
                    let message = "a node cannot raise its fencing tokens";
                    return Err(Error::new(ErrorKind::Unsupported, message));
                }
            },
            Request::Renew(ttl) => match (*lock).renew(ttl).await? {
                Renewal::Renewed(grant) => Answer::Yes(grant.fencing),
                Renewal::Lost => Answer::No(None),
            },
            Request::Release => match (*lock).release().await? {
                Release::Released | Release::Contested => Answer::Yes(None),
                Release::NotHeld => Answer::No(None),
            },
        })
    }
}

/// Locks a mutex. A panic while it was locked must not make every later request panic as well.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
