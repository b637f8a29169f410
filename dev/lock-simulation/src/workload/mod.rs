//! The applications: they use the client in every way that the manual allows, and record what they
//! see.

mod gauges;
mod holder;
mod locks;
mod operators;
mod recipes;
mod runs;
mod served;
mod sets;
mod tickets;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::join_all;
use lock_core::clock::Clock as _;
use lock_core::{CancellationToken, Error, LockClient};

use self::operators::Withdrawal;
use crate::history::{Call, CallKind, Returned};
use crate::process::Process;
use crate::scenario::{Action, LockUse, Millis, Shutdown, Step, ms};
use crate::world::World;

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
            Action::Set(usage) => self.use_set(usage).await,
            Action::UntilFree(usage) => self.until_free(usage).await,
            Action::Run(usage) => self.run(usage).await,
            Action::Revoke { key } => self.revoke(key).await,
            Action::Elect { lasts, lingers, spawns } => self.elect(lasts, lingers, spawns).await,
            Action::Serve { lasts, work, times, listens } => {
                self.serve(self.served_job(), lasts, work, times, listens).await;
            }
            Action::PassOn { ticket, usage } => self.pass_on(ticket, usage).await,
            Action::Redeem { ticket, after, work } => self.redeem(ticket, after, work).await,
            Action::PauseJob { lasts, margin } => self.pause_job(lasts, margin).await,
            Action::AskJob { retry, chooses, withdraws, races } => {
                self.ask_job(retry, chooses, Withdrawal { after: withdraws, races }).await;
            }
            Action::RunJob { occurrence, work, shutdown } => {
                self.run_job(occurrence, work, shutdown).await;
            }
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
        let mut future = pin!(future);
        let mut events = 0;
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
            CallKind::Acquire(LockUse { wait, ttl, .. }) => {
                self.log(format_args!("acquires {} for {ttl} ms, waiting: {wait:?}", keys[0]));
            }
            CallKind::Release { .. } => self.log(format_args!("releases {}", keys[0])),
            CallKind::Detach(_) => self.log(format_args!("detaches {}", keys[0])),
            CallKind::UntilFree(LockUse { wait, .. }) => {
                self.log(format_args!("waits until {} is free: {wait:?}", keys[0]));
            }
            CallKind::Use | CallKind::UseAndLeave | CallKind::Transfer(_) => {}
            _ => self.log(format_args!("calls {kind:?} on {}", keys.join(" "))),
        }
        let process = self.process.id;
        let began = self.world().now();
        let calls = &mut self.world().history().calls;
        calls.push(Call { process, kind, keys, began, ended: None, result: None, shutdown: None });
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
        calling.finish(call.await, |_| Returned::Ok)
    }
}

struct Calling<'a> {
    app: &'a App,
    index: usize,
}

impl Calling<'_> {
    /// Records the call's result.
    fn finish<T>(self, result: Result<T, Error>, describe: impl Fn(&T) -> Returned) -> Option<T> {
        let recorded = result.as_ref().map(describe).map_err(Error::clone);
        match &recorded {
            Ok(Returned::Ok) => {}
            Ok(returned) => self.app.log(format_args!("gets {returned:?}")),
            Err(error) => self.app.log(format_args!("gets an error: {error}")),
        }
        self.app.world().history().calls[self.index].result = Some(recorded);
        result.ok()
    }

    /// Awaits the call, and meanwhile cancels its token when the time has come.
    async fn with_shutdown<T>(
        &self,
        shutdown: Option<Shutdown>,
        token: &CancellationToken,
        call: impl Future<Output = T>,
    ) -> T {
        let cancel = async {
            if let Some(Shutdown { after, grace }) = shutdown {
                self.app.sleep(after).await;
                self.app.log(format_args!("shuts a call down"));
                let world = self.app.world();
                world.history().calls[self.index].shutdown = Some((world.now(), ms(grace)));
                token.cancel();
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = cancel => never,
            output = call => output,
        }
    }
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        let world = self.app.world();
        world.history().calls[self.index].ended = Some(world.now());
    }
}
