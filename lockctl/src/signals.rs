//! Receiving signals, exiting by one, and the duties of PID 1.
//!
//! Only the signals that are forwarded have handlers. Job control signals keep their default
//! action, as they do in `flock`. So do the other fatal signals, after which the guardian kills the
//! command.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use nix::libc::siginfo_t;
use nix::sys::signal::SigSet;
use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::sync::mpsc;

use crate::end::{self, Failure};
use crate::terminal;

/// The signals that end a wait for a lock.
const ENDING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// The signals that ask a command to end, as opposed to reloading or reporting.
pub(crate) const STOP: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::QUIT];

/// The other signals that are forwarded to a command.
const OTHERS: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::WINCH];

/// Whether each of [`ENDING`] has arrived. The handler sets these, so they are never out of date.
static RECEIVED: LazyLock<[Arc<AtomicBool>; 4]> = LazyLock::new(Default::default);

/// Whether no [`Signals`] has taken over the handling of [`ENDING`].
static IS_UNHANDLED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Returns whether a signal ends a wait for a lock.
pub(crate) fn ends(signal: Signal) -> bool {
    ENDING.contains(&signal)
}

/// Returns whether this process has received a signal that [`ends`] a wait.
pub(crate) fn was_received(signal: Signal) -> bool {
    let mut flags = ENDING.iter().zip(&*RECEIVED);
    flags.any(|(ending, received)| *ending == signal && received.load(Ordering::SeqCst))
}

/// Returns the exit code that a shell reports for a process that a signal has terminated.
pub(crate) fn exit_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Returns the failure for a wait that a signal has ended.
pub(crate) fn stop_waiting(signal: Signal) -> Failure {
    Failure::new(exit_code(signal.as_raw()), "stopped while waiting for the lock")
}

/// Terminates this process with the signal that `code` stands for, if it has received that signal.
///
/// A shell reports the same code either way, but other parents can tell the difference: systemd
/// counts exit code 143 as a failure, and Bash continues a script after exit code 130. SIGQUIT is
/// left out because it would dump core.
pub(crate) fn exit_by_signal(code: u8) {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        if code == exit_code(signal.as_raw()) && was_received(signal) && !is_init() {
            let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
        }
    }
}

fn is_init() -> bool {
    std::process::id() == 1
}

/// If this is PID 1, as in a container, reaps orphans and lets signals end the process. The kernel
/// discards any signal for which PID 1 has no handler.
pub(crate) fn act_as_init() {
    if is_init() {
        let _ = reap_children();
        for signal in ENDING.map(Signal::as_raw) {
            let code = exit_code(signal).into();
            let condition = Arc::clone(&IS_UNHANDLED);
            let _ = signal_hook::flag::register_conditional_shutdown(signal, code, condition);
        }
    }
}

/// Reaps every child of this process from now on, including adopted ones.
///
/// The handler also replaces an inherited "ignore" for SIGCHLD, under which the guardian could not
/// learn the command's exit status.
#[cfg(target_os = "linux")]
pub(crate) fn reap_children() -> io::Result<()> {
    static IS_REAPING: AtomicBool = AtomicBool::new(false);
    if IS_REAPING.load(Ordering::Relaxed) {
        return Ok(());
    }

    let mut exits = signal_hook::iterator::Signals::new([Signal::CHILD.as_raw()])?;
    thread::Builder::new().spawn(move || {
        let _ = SigSet::from(nix::sys::signal::SIGCHLD).thread_unblock();
        loop {
            while reap_one() {}
            exits.forever().next();
        }
    })?;
    IS_REAPING.store(true, Ordering::Relaxed);
    Ok(())
}

/// Only replaces an inherited "ignore" for SIGCHLD.
///
/// Outside Linux this process adopts no orphans, so every child has an owner that waits for it.
/// Reaping a credential helper would take its exit status from the library that started it.
#[cfg(not(target_os = "linux"))]
pub(crate) fn reap_children() -> io::Result<()> {
    // The handler stays installed after its last action is removed.
    let action = signal_hook::flag::register(Signal::CHILD.as_raw(), Arc::default())?;
    signal_hook::low_level::unregister(action);
    Ok(())
}

/// Reaps a child that has exited, and returns whether there was one.
///
/// A child in this process's group may be a library's, such as a Kubernetes credential plugin. The
/// library then gets time to collect the exit status itself.
#[cfg(target_os = "linux")]
fn reap_one() -> bool {
    use nix::sys::wait::{Id, WaitPidFlag as Flag, waitid, waitpid};
    use nix::unistd::{getpgid, getpgrp};
    use rustix::process::{WaitOptions, wait};

    let peeked = waitid(Id::All, Flag::WEXITED | Flag::WNOHANG | Flag::WNOWAIT);
    if peeked == Err(nix::errno::Errno::EINVAL) {
        // nix cannot describe the end of a process by a real-time signal.
        return matches!(wait(WaitOptions::NOHANG), Ok(Some(_)));
    }

    let Some(child) = peeked.ok().and_then(|status| status.pid()) else { return false };
    if getpgid(Some(child)) == Ok(getpgrp()) {
        thread::sleep(std::time::Duration::from_secs(1));
    }
    let _ = waitpid(child, Some(Flag::WNOHANG));
    true
}

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) signal: Signal,
    /// The terminal sent the signal to the whole process group, for example after Ctrl-C.
    pub(crate) from_terminal: bool,
}

/// The signals that have arrived since this was created, which no longer have their default action.
#[derive(Debug)]
pub(crate) struct Signals(mpsc::UnboundedReceiver<Delivery>);

impl Signals {
    pub(crate) fn new() -> end::Result<Self> {
        Self::install().map_err(|error| {
            Failure::new(end::OS, format!("failed to install signal handlers: {error}"))
        })
    }

    fn install() -> io::Result<Self> {
        // A signal that `nohup` or a shell has set to be ignored stays ignored in the command.
        let ignored = Ignored::by("self");
        let is_handled = |signal: &Signal| !ignored.is_some_and(|set| set.contains(*signal));
        let handled = ENDING.into_iter().chain(OTHERS).filter(is_handled).map(Signal::as_raw);

        let mut signals = SignalsInfo::<WithRawSiginfo>::new([0; 0])?;
        SigSet::all().thread_block()?;
        for signal in handled {
            // Registering installs the handler, so a signal that arrived between these two calls
            // would be lost if this thread did not block it.
            if let Some(index) = ENDING.iter().position(|ending| ending.as_raw() == signal) {
                signal_hook::flag::register(signal, Arc::clone(&RECEIVED[index]))?;
            }
            signals.add_signal(signal)?;
        }

        IS_UNHANDLED.store(false, Ordering::SeqCst);
        // This also unblocks any signals that the parent left blocked.
        SigSet::empty().thread_set_mask()?;

        let (sender, receiver) = mpsc::unbounded_channel();
        thread::Builder::new().spawn(move || {
            for info in &mut signals {
                if let Some(signal) = Signal::from_named_raw(info.si_signo) {
                    let from_terminal = is_from_terminal(signal, &info);
                    let _ = sender.send(Delivery { signal, from_terminal });
                }
            }
        })?;
        Ok(Self(receiver))
    }

    /// Waits for the next signal. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.next_delivery().await.signal
    }

    /// Like [`next`](Self::next), but also returns where the signal came from.
    pub(crate) async fn next_delivery(&mut self) -> Delivery {
        match self.0.recv().await {
            Some(delivery) => delivery,
            None => std::future::pending().await,
        }
    }
}

/// Awaits a future, unless a signal asks this process to end.
pub(crate) async fn until_signal<T>(
    signals: &mut Signals,
    future: impl Future<Output = T>,
) -> Result<T, Signal> {
    let mut future = std::pin::pin!(future);
    loop {
        tokio::select! {
            output = &mut future => return Ok(output),
            signal = signals.next() => if ends(signal) {
                return Err(signal);
            },
        }
    }
}

#[cfg(target_os = "linux")]
fn is_from_terminal(signal: Signal, info: &siginfo_t) -> bool {
    info.si_code == nix::libc::SI_KERNEL
        && !(signal == Signal::HUP && terminal::is_session_leader())
}

/// Guesses, because other systems do not reliably identify the sender.
#[cfg(not(target_os = "linux"))]
fn is_from_terminal(signal: Signal, _: &siginfo_t) -> bool {
    [Signal::INT, Signal::QUIT, Signal::WINCH].contains(&signal) && terminal::is_in_foreground()
}

/// The signals that a process ignores.
#[derive(Clone, Copy)]
pub(crate) struct Ignored(u64);

impl Ignored {
    /// Reads them from a directory in `/proc`. Returns `None` if that is missing or hidden.
    pub(crate) fn by(process: impl std::fmt::Display) -> Option<Self> {
        let status = std::fs::read(format!("/proc/{process}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
        u64::from_str_radix(mask.trim(), 16).ok().map(Self)
    }

    pub(crate) fn contains(self, signal: Signal) -> bool {
        (self.0 >> (signal.as_raw() - 1)) & 1 == 1
    }
}
