//! The operations of a claim that waits: subscribing, listening and joining the queue.

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Attempt, Hints, Queue, Subscription};
use tokio::runtime::Handle;

use crate::contract::register::Register;
use crate::ops::lock::RegisterLock;
use crate::record::transition::Request;
use crate::wait::follower::Follower;

impl<R: Register> RegisterLock<R> {
    /// Has the record followed for this claim, unless its attempt has ended the wait.
    ///
    /// A follower looks at the whole record, so it cannot miss a release by starting late.
    fn keep_waiting(&self, attempt: &Result<Attempt>, joins_queue: bool) {
        let (Ok(Attempt::Held(_)) | Err(_), Ok(runtime)) = (attempt, Handle::try_current()) else {
            return;
        };
        // A follower that polls would answer each further attempt with a read of its own.
        let is_news = self.register.as_watch().is_some()
            || !self.queues.waiters.has_waited(self.claim.owner_token());
        if self.queues.waiters.wait(self.claim.owner_token(), joins_queue, runtime.id()) {
            let lock = Self::new(&self.register, &self.shared, self.claim.clone(), self.has_queue);
            Follower::spawn(lock, &runtime);
        }
        if is_news {
            self.queues.waiters.changed.notify_waiters();
        }
    }

    pub(crate) fn stop_waiting(&self) {
        if self.queues.waiters.unsubscribe(self.claim.owner_token()) {
            self.queues.waiters.changed.notify_waiters();
        }
    }
}

#[async_trait]
impl<R: Register> Hints for RegisterLock<R> {
    async fn subscribe(&self) -> Result<Subscription> {
        Ok(self.queues.waiters.subscribe(&self.claim))
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        let attempt = self.attempt(Request::default()).await;
        let joins_queue = false;
        self.keep_waiting(&attempt, joins_queue);
        attempt
    }
}

#[async_trait]
impl<R: Register> Queue for RegisterLock<R> {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        let is_subscribed = self.queues.waiters.is_subscribed(self.claim.owner_token());
        let queues_as = is_subscribed.then_some(self.shared.client);
        let attempt = match self.attempt(Request { floor: 0, queues_as }).await {
            // The record may have no room for another place.
            Err(error) if error.is_unsupported() => self.attempt(Request::default()).await,
            attempt => attempt,
        };

        let joins_queue = true;
        self.keep_waiting(&attempt, joins_queue);
        attempt
    }
}
