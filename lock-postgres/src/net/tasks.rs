//! The tasks that drive the connections of the provider's own pool.
//!
//! A connection works only while the runtime that opened it runs. If that is blocked, renewals need
//! a new one, and on a full server they can get it only in exchange for an old one.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;

use lock_core::__private::{locked, spawn};
use tokio::task::JoinHandle;

use crate::net::dial::Messages;

/// The open connections, oldest first. Aborting the task of a blocked runtime would not close its
/// socket, so each task shares its connection with this list.
#[derive(Default)]
pub(super) struct Tasks(Mutex<Vec<Weak<Mutex<Option<Messages>>>>>);

impl Tasks {
    /// Drives a connection on the current runtime.
    pub(super) fn spawn(&self, messages: Messages) -> JoinHandle<()> {
        let shared = Arc::new(Mutex::new(Some(messages)));
        let mut all = locked(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&shared));
        drop(all);

        spawn(poll_fn(move |context| match &mut *locked(&shared) {
            Some(messages) => {
                pin!(async { while messages.next().await.is_some() {} }).poll(context)
            }
            None => Poll::Ready(()),
        }))
    }

    /// Closes one of the connections, and returns whether there was any.
    pub(super) fn close_one(&self) -> bool {
        let mut open = locked(&self.0).clone().into_iter().filter_map(|shared| shared.upgrade());
        open.any(|shared| locked(&shared).take().is_some())
    }
}
