//! The applications: they use the client as the manual describes, and record what they see.

mod holder;
mod locks;
mod recipes;
mod served;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::join_all;
use lock_core::clock::Clock as _;
use lock_core::{Error, LockClient};

use crate::history::{Call, CallKind};
use crate::process::Process;
use crate::scenario::{Action, LockUse, Millis, Step, ms};
use crate::world::World;

pub(crate) use self::locks::key_name;

/// One life of a process, with its client.
#[derive(Clone)]
pub(crate) struct App {
    pub(crate) process: Process,
    pub(crate) locks: LockClient,
}

impl App {
    /// Carries out a step, unless the process crashes or the step is cancelled first.
    pub(crate) async fn perform(self, step: Step) {
        self.process.sleep_true(ms(step.at)).await;
        tokio::select! {
            biased;
            () = self.world().until(self.process.death) => {}
            _ = self.cancelled(step.cancel, Box::pin(self.act(step.action))) => {}
        }
    }

    async fn act(&self, action: Action) {
        match action {
            Action::Lock(usage) => self.use_lock(usage).await,
            Action::Burst { keys, each } => {
                let keys = each.key..each.key + keys;
                join_all(keys.map(|key| self.use_lock(LockUse { key, ..each }))).await;
            }
            Action::Set { keys, work } => self.use_set(&keys, work).await,
            Action::Revoke { key } => self.revoke(key).await,
            Action::Elect { lasts } => self.elect(lasts).await,
            Action::Serve { lasts, work, times, listens } => {
                let job = self.served_job();
                self.serve(if listens { job.accept_requests() } else { job }, lasts, work, times)
                    .await;
            }
            Action::PauseJob { lasts } => self.pause_job(lasts).await,
            Action::AskJob { retry } => self.ask_job(retry).await,
            Action::RunJob { occurrence, work } => self.run_job(occurrence, work).await,
            Action::Once { key, work } => self.once(key, work).await,
            Action::Request { key, payload, work } => self.request(key, payload, work).await,
        }
    }

    fn world(&self) -> &Arc<World> {
        &self.process.world
    }

    fn log(&self, what: fmt::Arguments<'_>) {
        self.world().log(format_args!("p{} {what}", self.process.id));
    }

    async fn sleep(&self, time: Millis) {
        self.process.sleep(ms(time)).await;
    }

    /// Runs a future, and drops it at an await as described for [`Step::cancel`].
    async fn cancelled<T>(&self, at: Option<u32>, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, mut events) = (pin!(future), 0);
        let mut is_due = || {
            events += 1;
            Some(events - 1) == at
        };
        let output = std::future::poll_fn(|context| {
            if is_due() {
                return Poll::Ready(None);
            }
            match future.as_mut().poll(context) {
                Poll::Pending if is_due() => Poll::Ready(None),
                polled => polled.map(Some),
            }
        });
        let output = output.await;
        if output.is_none() {
            self.world().count("cancellation");
            self.log(format_args!("cancels a call"));
        }
        output
    }

    /// Records the start of a call. Dropping the result records its end.
    fn begin(&self, kind: CallKind, keys: Vec<String>) -> Calling<'_> {
        match kind {
            CallKind::Acquire { wait, ttl } => {
                self.log(format_args!("acquires {} for {ttl:?}, waiting: {wait:?}", keys[0]));
            }
            CallKind::Release { .. } => self.log(format_args!("releases {}", keys[0])),
            CallKind::Recipe => self.log(format_args!("starts to use {}", keys.join(" "))),
            CallKind::Use | CallKind::UseAndLeave => {}
        }
        let (process, began) = (self.process.id, self.world().now());
        let calls = &mut self.world().history().calls;
        calls.push(Call { process, kind, keys, began, ended: None, result: None });
        Calling { app: self, index: calls.len() - 1 }
    }

    /// Makes a call and records its result.
    async fn call<T>(
        &self,
        kind: CallKind,
        keys: Vec<String>,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let calling = self.begin(kind, keys);
        let result = call.await;
        if let Err(error) = &result {
            self.log(format_args!("gets an error: {error}"));
        }
        let recorded = result.as_ref().map(drop).map_err(Error::clone);
        self.world().history().calls[calling.index].result = Some(recorded);
        result.ok()
    }
}

struct Calling<'a> {
    app: &'a App,
    index: usize,
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        let world = self.app.world();
        world.history().calls[self.index].ended = Some(world.now());
    }
}
