//! Runs a command under a lease, any number of times, and handles signals in between.
//!
//! A subcommand creates a [`Supervisor`], connects through [`with_store`](Supervisor::with_store),
//! and wraps whatever acquires the lock in [`attend`](Supervisor::attend). Inside that, it calls
//! [`run_command`](Supervisor::run_command) whenever it has a lease.

mod environment;
mod execution;
mod helpers;

use std::cell::Cell;
use std::mem::DropGuard;
use std::time::{Duration, Instant};

use leasehold::{CancellationToken, Lease, LockClient};
use rustix::process::Signal;
use tokio::sync::{Mutex, mpsc};

pub(crate) use self::execution::lost;
use self::execution::{Execution, Exit, Forwarded};
use crate::end::{Failure, Result};
use crate::outage::Patience;
use crate::run_args::{CommandArgs, Limits};
use crate::signals::{self, Delivery, Signals, stop_waiting};
use crate::store::{IS_LOCAL, Store};
use crate::{drain, progress, say, terminal};

/// The grace period to give to the library. The supervisor enforces `--grace` itself, so the
/// library should drop the work only when the lease runs out.
pub(crate) const LIBRARY_GRACE: Duration = Duration::from_hours(365 * 24);

/// How long the store has to record a finished command and release its lock during a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    /// No command has started in the current call to `attend`.
    Waiting,
    Running,
    /// The last command has ended.
    Finished,
}

/// A command, and the signals that this process receives on its behalf.
pub(crate) struct Supervisor<'a> {
    key: &'a str,
    command: &'a CommandArgs,
    limits: Limits,
    is_local: bool,
    had_terminal: bool,
    phase: Cell<Phase>,
    /// The last signal that asked this process to end.
    ended_by: Cell<Option<Signal>>,
    shutdown: CancellationToken,
    signals: Mutex<Signals>,
    forward: mpsc::UnboundedSender<Forwarded>,
    forwarded: Mutex<mpsc::UnboundedReceiver<Forwarded>>,
}

impl<'a> Supervisor<'a> {
    /// Takes over signal handling.
    pub(crate) fn new(
        store: &Store,
        key: &'a str,
        command: &'a CommandArgs,
        limits: Limits,
    ) -> Result<Self> {
        let signals = Signals::new()?;
        let (forward, forwarded) = mpsc::unbounded_channel();

        Ok(Self {
            key,
            command,
            limits,
            is_local: store.is_local(),
            had_terminal: terminal::is_present(),
            phase: Cell::new(Phase::Waiting),
            ended_by: Cell::new(None),
            shutdown: CancellationToken::new(),
            signals: Mutex::new(signals),
            forward,
            forwarded: Mutex::new(forwarded),
        })
    }

    /// Returns a token that is cancelled when a signal asks this process to end. Signals are only
    /// noticed within [`attend`](Self::attend).
    pub(crate) fn shutdown(&self) -> CancellationToken {
        self.shutdown.child_token()
    }

    /// Connects, retrying for as long as `patience` allows, and calls `body` with the client.
    /// Afterwards, it lets releases that continue in the background finish.
    pub(crate) async fn with_store<T>(
        &self,
        store: &Store,
        patience: Patience,
        body: impl AsyncFnOnce(&LockClient) -> Result<T>,
    ) -> Result<T> {
        let connect =
            async || store.connect_with(|client| client.owner_tokens(progress::mint)).await;
        let locks = self.handle_signals(patience.retry(connect)).await?;
        drain(&locks, body(&locks)).await
    }

    /// Drives `work`, while handling signals and showing who holds the lock.
    ///
    /// Signals go to the command while one is running. If a signal asks this process to end, `work`
    /// is dropped: immediately if it has not started a command, and otherwise a few seconds after
    /// the command has ended. The failure then has the signal's exit code.
    pub(crate) async fn attend<T>(
        &self,
        locks: &LockClient,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let is_waiting = || self.phase.get() == Phase::Waiting;
        let result = tokio::select! {
            biased;
            result = self.handle_signals(work) => result,
            never = progress::show(locks, self.key, is_waiting) => match never {},
        };
        say::end_progress();
        result
    }

    /// Like [`attend`](Self::attend), for work that returns by itself after a
    /// [`shutdown`](Self::shutdown). It gets a few seconds for that even if no command has run.
    pub(crate) async fn attend_service<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let work = async {
            self.phase.set(Phase::Finished);
            work.await
        };
        self.handle_signals(work).await
    }

    /// Runs the command with these extra variables, and returns its exit code once it and whatever
    /// it left behind have ended. Call this within [`attend`](Self::attend), one call at a time.
    ///
    /// Fails if the command cannot be started, exceeds its time limit or loses the lock, or if a
    /// signal has already asked this process to end. Dropping the future kills the command and all
    /// its descendants.
    pub(crate) async fn run_command(
        &self,
        locks: &LockClient,
        lease: Lease,
        variables: &[(&str, &str)],
    ) -> Result<u8> {
        Ok(self.execute(locks, lease, variables).await?.code)
    }

    /// Like [`run_command`](Self::run_command), but also fails if the command has exited with 0
    /// because it was told to stop. If it has exited by itself with one of the codes in
    /// `give_up_on`, the failure is final.
    pub(crate) async fn run_job(
        &self,
        locks: &LockClient,
        lease: Lease,
        variables: &[(&str, &str)],
        give_up_on: &[u8],
    ) -> Result<u8> {
        match self.execute(locks, lease.clone(), variables).await? {
            Exit { code, was_signalled: false, .. }
                if give_up_on.contains(&code) && lease.is_held() =>
            {
                let message = format!("exit code {code}, so the occurrence was given up");
                Err(Failure { is_final: true, ..Failure::new(code, message) })
            }
            Exit { code: 0, interrupted_by: Some(signal), .. } => {
                let message = "the command was told to stop, so its run does not count as done";
                Err(Failure::new(signals::exit_code(signal.as_raw()), message))
            }
            exit => Ok(exit.code),
        }
    }

    async fn execute(
        &self,
        locks: &LockClient,
        lease: Lease,
        variables: &[(&str, &str)],
    ) -> Result<Exit> {
        if let Some(signal) = self.ended_by.get() {
            return Err(stop_waiting(signal));
        }
        let mut forwarded = self.forwarded.lock().await;
        while forwarded.try_recv().is_ok() {} // these were meant for an earlier command
        self.phase.set(Phase::Running);
        let _running = DropGuard::new(&self.phase, |phase| phase.set(Phase::Finished));
        say::end_progress();

        let variables = [variables, &[(IS_LOCAL, if self.is_local { "1" } else { "0" })]].concat();
        let environment = environment::build(locks, &lease, self.command, &variables);
        let execution = Execution::start(locks, &lease, self.command, self.limits, &environment)?;
        execution.finish(&mut forwarded).await
    }

    async fn handle_signals<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.phase.set(Phase::Waiting);
        tokio::select! {
            biased;
            failure = self.until_shutdown() => Err(failure),
            result = work => result,
        }
    }

    /// Handles signals until one has asked this process to end and nothing is left to wait for.
    async fn until_shutdown(&self) -> Failure {
        const TICK: Duration = Duration::from_millis(100);

        let mut signals = self.signals.lock().await;
        let mut finished_at = None;
        loop {
            match (self.ended_by.get(), self.phase.get()) {
                (Some(signal), Phase::Waiting) => return stop_waiting(signal),
                (Some(signal), Phase::Finished) => {
                    let waited = finished_at.get_or_insert_with(Instant::now).elapsed();
                    if waited > SHUTDOWN_TIMEOUT {
                        let message =
                            "stopped before the store had recorded the end of the command";
                        return Failure::new(signals::exit_code(signal.as_raw()), message);
                    }
                }
                _ => {}
            }

            // A change of phase does not wake this loop, so it polls once the shutdown has begun.
            tokio::select! {
                delivery = signals.next_delivery() => self.receive(delivery),
                () = tokio::time::sleep(TICK), if self.shutdown.is_cancelled() => {}
            }
        }
    }

    fn receive(&self, delivery: Delivery) {
        let is_running = self.phase.get() == Phase::Running;
        let is_shutdown = match delivery.signal {
            // Without a terminal, SIGHUP asks for a reload, which must not end a standby. With one,
            // it is a reload only if there is a command to reload and the terminal still exists.
            Signal::HUP => self.had_terminal && !(is_running && terminal::is_present()),
            signal => signals::ends(signal),
        };

        if is_shutdown {
            self.ended_by.set(Some(delivery.signal));
            self.shutdown.cancel();
        }
        if is_running {
            let _ = self.forward.send(Forwarded { delivery, is_shutdown });
        }
    }
}
