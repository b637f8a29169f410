//! A client's local wait queues: one queue per key and one mailbox per waiter.

mod permits;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use self::permits::{Asking, Permits};
use super::Bound;
use crate::backend::{Claim, Grant, Mode};
use crate::clock::Moment;
use crate::error::Error;
use crate::fairness::Fairness;
use crate::mutex;
use crate::value::{LockKey, Ttl};

/// The local wait queues of a client, one per key.
///
/// While a key is held, only the head of its queue sends requests, so many waiters put no more load
/// on the backend than one does (guarantee W2).
#[derive(Debug, Default)]
pub(crate) struct WaitQueues {
    /// A key has an entry only while it has at least one waiter.
    queues: Mutex<HashMap<LockKey, WaitQueue>>,
    /// The length of `queues`, updated under the mutex so that readers can skip locking when it is
    /// zero.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct WaitQueue {
    /// Waiters in arrival order, starting with the head.
    waiters: BTreeMap<u64, Arc<Mailbox>>,
    /// The next waiter's sequence number. It only increases, so numbers are unique within a queue.
    arrivals: u64,
    state: QueueState,
    /// How many waiters are eligible for a hand-over. A release skips the search when this is zero.
    eligible: usize,
    permits: Permits,
    /// When this client last left the key to other lock libraries.
    last_break: Option<Moment>,
}

/// What the waiters in a queue jointly know about their key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueueState {
    /// The time by which the head will send its next request or finish the current one. A head that
    /// misses it is not being polled, so another waiter overtakes it.
    pub(crate) next_request: Moment,
    /// A request is in flight, so no other waiter should send one (guarantee W2).
    pub(crate) in_flight: bool,
    /// When the last request finished.
    pub(crate) last_request: Moment,
    /// The last response reported the key as held.
    pub(crate) held: bool,
    /// Some response has done so, other than one about this client's abandoned grant.
    pub(crate) was_held: bool,
    /// This client holds the key, so its release will wake the queue.
    pub(crate) ours: bool,
    /// When the first failure since the backend's last response occurred.
    pub(crate) failing_since: Option<Moment>,
}

impl QueueState {
    /// Records that a request has finished.
    pub(crate) fn end_request(&mut self, now: Moment) {
        self.next_request = now;
        self.in_flight = false;
        self.last_request = now;
    }
}

/// The channel through which other tasks notify a waiter.
#[derive(Debug)]
struct Mailbox {
    claim: Claim,
    /// When the acquisition began. It joins the queue again whenever it changes its owner.
    began: Moment,
    joined: Moment,
    /// The claim is for a permit, which may be requested alongside others.
    enters_together: bool,
    mail: Mutex<Mail>,
    /// Notified when the mail changes. One notification may cover several changes.
    notify: Notify,
}

/// The notifications that a waiter has not read yet.
#[derive(Debug)]
struct Mail {
    offer: Offer,
    /// A holder has picked this waiter for a hand-over, whatever became of that.
    was_picked: bool,
    /// The error with which another waiter has ended this wait.
    failure: Option<Error>,
    /// See [`Message::Redirected`].
    is_redirected: bool,
    /// The waiter should send a request now.
    should_attempt: bool,
    /// A reader ahead of this one was granted the key, and this one has not tried since.
    invited: bool,
    asking: Asking,
    /// The waiter is also in the store's queue, so the store will notify it of a release.
    queued: bool,
}

/// The progress of a hand-over to a waiter.
#[derive(Debug, PartialEq, Eq)]
enum Offer {
    /// This waiter does not accept hand-overs.
    Declined,
    /// A holder may pick this waiter.
    Possible,
    /// A holder has picked this waiter, and the hand-over request is in flight.
    Sent,
    /// The key was granted to this waiter, which has yet to read the grant.
    Granted(Received),
    /// The outcome of the request is unknown.
    Unknown,
}

/// Whether a waiter that has left its queue had been picked for a hand-over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Picked {
    Never,
    /// The waiter has read the outcome.
    Earlier,
    /// The request is in flight, or its outcome is unread.
    Pending,
}

/// A grant, together with the time of its request and the key's local hand-over history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) grant: Grant,
    /// The time just before the request was sent. Deadlines are measured from here (guarantee G1).
    pub(crate) sent: Moment,
    /// When the grant reached its owner, if that had to wait for it.
    pub(crate) waited_until: Option<Moment>,
    pub(crate) chain: HandOverChain,
}

/// The chain of hand-overs through which a key has stayed within this client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandOverChain {
    /// The number of consecutive hand-overs made while other clients were queued in the store. It
    /// is raised to [`Fairness::TURN`] to end the turn early.
    pub(crate) bypasses: u8,
    /// When the unbroken chain began, or `NEVER` if the grant came directly from the store.
    pub(crate) since: Moment,
    /// Waiters that joined after this must wait for the client's next turn. It is `NEVER` until
    /// a holder's work has outlasted a request while other clients were queued.
    pub(crate) cutoff: Moment,
}

impl Received {
    /// Wraps a grant that came directly from the store.
    pub(crate) fn new(grant: Grant, sent: Moment) -> Self {
        let chain = HandOverChain { bypasses: 0, since: Moment::NEVER, cutoff: Moment::NEVER };
        Self { grant, sent, waited_until: None, chain }
    }
}

/// A message that ends a wait. If several are pending, they are read in declaration order.
#[derive(Debug)]
pub(crate) enum Message {
    /// A hand-over granted the key to this waiter.
    Handed(Received),
    /// The outcome of a hand-over to this waiter is unknown, so it may still take effect.
    Missed,
    /// The backend has been unavailable for longer than this waiter tolerates.
    Failed(Error),
    /// The callers of `until_free` in this queue should move to the other one. Readers get this
    /// too, and ignore it.
    Redirected,
}

/// Whether a release wakes the head of the local queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeHead {
    Always,
    /// The store notifies its own queue of this release.
    UnlessQueuedInStore,
}

impl Mailbox {
    fn mail(&self) -> MutexGuard<'_, Mail> {
        mutex::lock(&self.mail)
    }

    fn put(&self, change: impl FnOnce(&mut Mail)) {
        change(&mut self.mail());
        self.notify.notify_one();
    }
}

impl Mail {
    /// Takes the grant from a hand-over, if there is one.
    fn take_grant(&mut self) -> Option<Received> {
        let Offer::Granted(received) = self.offer else { return None };
        self.offer = Offer::Possible;
        Some(received)
    }

    fn take_message(&mut self) -> Option<Message> {
        if let Some(received) = self.take_grant() {
            return Some(Message::Handed(received));
        }
        if self.offer == Offer::Unknown {
            self.offer = Offer::Possible;
            return Some(Message::Missed);
        }
        let redirected = std::mem::take(&mut self.is_redirected).then_some(Message::Redirected);
        self.failure.clone().map(Message::Failed).or(redirected)
    }
}

impl WaitQueues {
    fn lock(&self) -> MutexGuard<'_, HashMap<LockKey, WaitQueue>> {
        mutex::lock(&self.queues)
    }

    #[inline]
    fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Records that this client released the key, and wakes the head of the queue to try for it.
    pub(crate) fn record_release(&self, key: &LockKey, wake: WakeHead) {
        if self.is_empty() {
            return;
        }
        if let Some(queue) = self.lock().get_mut(key) {
            queue.state.ours = false;
            if let Some(head) = queue.waiters.values().next()
                && (wake == WakeHead::Always || !head.mail().queued)
            {
                head.put(|mail| mail.should_attempt = true);
            }
        }
    }

    /// Records that the key is being left to other lock libraries, if it has local waiters. Returns
    /// whether it has.
    pub(crate) fn record_break(&self, key: &LockKey, now: Moment) -> bool {
        self.lock().get_mut(key).map(|queue| queue.last_break = Some(now)).is_some()
    }

    pub(crate) fn last_break(&self, key: &LockKey) -> Option<Moment> {
        self.lock().get(key)?.last_break
    }

    /// Returns whether the key has local waiters, which a new waiter must queue behind.
    #[inline]
    pub(crate) fn has(&self, key: &LockKey) -> bool {
        !self.is_empty() && self.lock().contains_key(key)
    }

    /// Picks the waiter to hand the key to. That waiter, and every waiter ahead of it, must want
    /// the same kind of mode as the holder (guarantee M3), and must have joined by `cutoff`.
    ///
    /// A waiter whose hand-over has an unknown outcome is not passed over. That request may still
    /// be in flight, and one for a later waiter could overtake it.
    pub(crate) fn pick_successor(
        &self,
        key: &LockKey,
        mode: Mode,
        cutoff: Moment,
    ) -> Option<Successor> {
        if self.is_empty() {
            return None;
        }
        let mut queues = self.lock();
        let queue = queues.get_mut(key).filter(|queue| queue.eligible > 0)?;

        for (&number, mailbox) in candidates(&queue.waiters, mode, cutoff) {
            let mut mail = mailbox.mail();
            match mail.offer {
                // Its own attempt may get a permit too, which would leave this one unused.
                Offer::Possible if mail.asking == Asking::InTurn => {}
                Offer::Possible => {
                    mail.offer = Offer::Sent;
                    mail.was_picked = true;
                    queue.permits.last_served = queue.permits.last_served.max(number);
                    return Some(Successor { mailbox: Arc::clone(mailbox), resolved: false });
                }
                Offer::Unknown => return None,
                Offer::Declined | Offer::Sent | Offer::Granted(_) => {}
            }
        }
        None
    }

    /// Returns whether there is a waiter left that [`pick_successor`](Self::pick_successor) could
    /// pick.
    pub(crate) fn has_successor(&self, key: &LockKey, mode: Mode, cutoff: Moment) -> bool {
        self.lock().get(key).is_some_and(|queue| {
            candidates(&queue.waiters, mode, cutoff)
                .any(|(_, one)| one.mail().offer == Offer::Possible)
        })
    }
}

/// Returns the waiters at the front that want this kind of mode and joined by `cutoff`.
fn candidates(
    waiters: &BTreeMap<u64, Arc<Mailbox>>,
    mode: Mode,
    cutoff: Moment,
) -> impl Iterator<Item = (&u64, &Arc<Mailbox>)> {
    waiters
        .iter()
        .take_while(move |(_, one)| one.claim.mode().is_kind_of(mode) && one.joined <= cutoff)
}

/// The waiter picked for a hand-over. Dropping this tells the waiter that the outcome is unknown.
pub(crate) struct Successor {
    mailbox: Arc<Mailbox>,
    /// An outcome was delivered, so dropping this reports nothing.
    resolved: bool,
}

impl Successor {
    pub(crate) fn claim(&self) -> &Claim {
        &self.mailbox.claim
    }

    pub(crate) fn grant(self, received: Received) {
        self.resolve(|mail| mail.offer = Offer::Granted(received));
    }

    /// Tells the waiter that it was not granted the key and should make its own attempt.
    pub(crate) fn reject(self) {
        self.resolve(|mail| {
            mail.offer = Offer::Possible;
            mail.should_attempt = true;
        });
    }

    fn resolve(mut self, change: impl FnOnce(&mut Mail)) {
        self.resolved = true;
        self.mailbox.put(change);
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if !self.resolved {
            self.mailbox.put(|mail| mail.offer = Offer::Unknown);
        }
    }
}

/// A waiter's position in a local wait queue. Dropping it leaves the queue.
pub(crate) struct Waiter {
    queues: Arc<WaitQueues>,
    mailbox: Arc<Mailbox>,
    /// The sequence number within the queue.
    number: u64,
    /// Whether this waiter is counted as eligible for a hand-over.
    is_eligible: bool,
}

impl Waiter {
    /// Joins the back of the queue for the key of `bound`.
    pub(crate) fn join(
        queues: &Arc<WaitQueues>,
        bound: &Bound,
        fairness: Fairness,
        began: Moment,
    ) -> Self {
        let is_eligible = fairness == Fairness::Turns;
        let offer = if is_eligible { Offer::Possible } else { Offer::Declined };
        let mail = Mail {
            offer,
            was_picked: false,
            failure: None,
            is_redirected: false,
            should_attempt: false,
            invited: false,
            asking: Asking::No,
            queued: false,
        };
        let claim = bound.claim.clone();
        let joined = bound.engine.clock.now();
        let enters_together = claim.mode().limit().is_some()
            && fairness != Fairness::Fifo
            && bound.engine.provider.info().has_concurrent_permits;
        let mail = Mutex::new(mail);
        let notify = Notify::new();
        let mailbox = Arc::new(Mailbox { claim, began, joined, enters_together, mail, notify });

        let mut all = queues.lock();
        let queue = all.entry(mailbox.claim.key().clone()).or_default();
        let number = queue.arrivals;
        queue.arrivals += 1;
        queue.waiters.insert(number, Arc::clone(&mailbox));
        queue.eligible += usize::from(is_eligible);
        queues.count.store(all.len(), Ordering::Release);
        drop(all);

        Self { queues: Arc::clone(queues), mailbox, number, is_eligible }
    }

    fn with_queue<T>(&self, f: impl FnOnce(&mut WaitQueue) -> T) -> Option<T> {
        self.queues.lock().get_mut(self.mailbox.claim.key()).map(f)
    }

    pub(crate) fn is_head(&self) -> bool {
        let first = |queue: &mut WaitQueue| queue.waiters.keys().next() == Some(&self.number);
        self.with_queue(first).unwrap_or_default()
    }

    /// Waits for a message that ends the wait.
    ///
    /// The task is also woken when it [should make an attempt](Self::take_should_attempt). This
    /// method is cancel safe.
    pub(crate) async fn next_message(&self) -> Message {
        loop {
            if let Some(message) = self.mailbox.mail().take_message() {
                return message;
            }
            self.mailbox.notify.notified().await;
        }
    }

    /// Returns whether this waiter should send a request, and clears the flag.
    ///
    /// | reason | waiter |
    /// |---|---|
    /// | this client released the key | the head |
    /// | another waiter called [`wake_head`](Self::wake_head) | the head |
    /// | the head left the queue | the new head |
    /// | a hand-over was rejected | the one that was picked |
    /// | a reader was granted the key | the readers behind it |
    /// | permits were granted twice in a row | others that want one |
    pub(crate) fn take_should_attempt(&self) -> bool {
        std::mem::take(&mut self.mailbox.mail().should_attempt)
    }

    /// Wakes the head to make an attempt now, and records that a request is imminent.
    ///
    /// Returns whether the head has yet to react to an earlier wake-up.
    pub(crate) fn wake_head(&self, now: Moment) -> bool {
        let mut was_woken = false;
        self.with_queue(|queue| {
            queue.state.next_request = now;
            if let Some(head) = queue.waiters.values().next() {
                head.put(|mail| was_woken = std::mem::replace(&mut mail.should_attempt, true));
            }
        });
        was_woken
    }

    /// After this reader is granted the key, wakes the readers behind it so that they can share it.
    /// Stops at the first waiter in another mode, even one that this reader's final attempt passed.
    pub(crate) fn invite_readers(&self) {
        let reader = |mailbox: &Arc<Mailbox>| mailbox.claim.mode() == Mode::Shared;
        self.with_queue(|queue| {
            let readers = queue.waiters.iter().take_while(|(_, one)| reader(one));
            for (_, one) in readers.filter(|(number, _)| **number > self.number) {
                // Wake each reader only once, even if many are granted the key concurrently.
                if !std::mem::replace(&mut one.mail().invited, true) {
                    one.put(|mail| mail.should_attempt = true);
                }
            }
        });
    }

    /// Sends [`Message::Redirected`] to every reader in the queue, including this one.
    pub(crate) fn redirect_readers(&self) {
        self.with_queue(|queue| {
            let readers = queue.waiters.values().filter(|one| one.claim.mode() == Mode::Shared);
            readers.for_each(|one| one.put(|mail| mail.is_redirected = true));
        });
    }

    /// Takes the grant from a hand-over, if there is one.
    pub(crate) fn take_grant(&self) -> Option<Received> {
        self.mailbox.mail().take_grant()
    }

    /// Records, after an attempt, whether the store's queue will notify this waiter of a release.
    pub(crate) fn set_queued(&self, queued: bool) {
        let mut mail = self.mailbox.mail();
        mail.queued = queued;
        mail.invited = false;
    }

    /// Leaves the queue, and returns what is known of hand-overs to this waiter.
    pub(crate) fn leave(self) -> Picked {
        let mailbox = Arc::clone(&self.mailbox);
        // A waiter that has left cannot be picked, so `offer` cannot become `Sent` after this.
        drop(self);
        let mail = mailbox.mail();
        match mail.offer {
            Offer::Sent | Offer::Granted(_) | Offer::Unknown => Picked::Pending,
            _ if mail.was_picked => Picked::Earlier,
            _ => Picked::Never,
        }
    }

    /// Returns the queue's shared state.
    pub(crate) fn queue_state(&self) -> QueueState {
        self.with_queue(|queue| queue.state).unwrap_or_default()
    }

    /// Updates the queue's shared state.
    pub(crate) fn update_queue_state(&self, change: impl FnOnce(&mut QueueState)) {
        self.with_queue(|queue| change(&mut queue.state));
    }

    /// Fails the other waiters that `gives_up` selects by their TTL and the time when they began.
    pub(crate) fn fail_others(&self, error: &Error, gives_up: impl Fn(Ttl, Moment) -> bool) {
        self.with_queue(|queue| {
            for (number, other) in &queue.waiters {
                if *number != self.number && gives_up(other.claim.ttl(), other.began) {
                    other.put(|mail| mail.failure = Some(error.clone()));
                }
            }
        });
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut queues = self.queues.lock();
        let key = self.mailbox.claim.key();
        let Some(queue) = queues.get_mut(key) else { return };

        queue.waiters.remove(&self.number);
        queue.eligible -= usize::from(self.is_eligible);
        match queue.waiters.first_key_value() {
            None => {
                queues.remove(key);
                self.queues.count.store(queues.len(), Ordering::Release);
            }
            // If this client holds the key, the release will wake the new head instead.
            Some((number, head)) if self.number < *number && !queue.state.ours => {
                if head.enters_together {
                    queue.wake_first_unserved();
                } else {
                    head.put(|mail| mail.should_attempt = true);
                }
            }
            Some(_) => {}
        }
    }
}
