//! The signals that this process gets.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;
use std::task::Poll;

use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{SignalKind, signal};

use crate::end::Failure;

/// The signals that are passed on to a command.
const PASSED_ON: [Signal; 7] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
];

/// The signals that are heard for other reasons: the command has ended or stopped, the user stops
/// this process, or another part of a pipe wants the terminal, which must not stop this process.
const OTHERS: [Signal; 4] = [Signal::CHILD, Signal::TSTP, Signal::TTIN, Signal::TTOU];

pub(crate) fn is_passed_on(signal: Signal) -> bool {
    PASSED_ON.contains(&signal)
}

/// Returns whether a signal ends a program that does not care.
pub(crate) fn ends(signal: Signal) -> bool {
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT].contains(&signal)
}

/// Returns how this process ends after a signal has ended its wait for a lock.
pub(crate) fn stop_waiting(signal: Signal) -> Failure {
    if signal == Signal::INT {
        Interrupt::OfThisProcess.record();
    }
    let code = u8::try_from(128 + signal.as_raw()).unwrap_or(u8::MAX);
    Failure::new(code, "stopped while waiting for the lock")
}

/// A SIGINT, as Ctrl-C sends it, that has ended the command or the wait.
///
/// Bash ends a script only if the signal reaches Bash and also kills the running program. If that
/// program exits with code 130 instead, the script goes on.
#[derive(Debug)]
pub(crate) enum Interrupt {
    /// This process got the signal. A terminal sends it to the calling script as well.
    OfThisProcess,
    /// The command had the terminal, so nobody else has got the signal.
    OfTheCommand,
}

static INTERRUPT: OnceLock<Interrupt> = OnceLock::new();

impl Interrupt {
    /// Records the signal for [`raise`](Self::raise), which runs after the release.
    pub(crate) fn record(self) {
        let _ = INTERRUPT.set(self);
    }

    /// Ends this process by the signal, if one was recorded.
    pub(crate) fn raise() {
        let Some(interrupt) = INTERRUPT.get() else { return };
        if matches!(interrupt, Self::OfTheCommand) {
            let _ = kill_current_process_group(Signal::INT);
        }
        // `exec` removes our handler without unsafe code. `exit` is for the first process of a
        // container, which survives the signal.
        let _ = Command::new("sh").args(["-c", "kill -INT $$; exit 130"]).exec();
    }
}

/// Hears the signals from its beginning on. Before that, they would end this process, and leave a
/// command behind.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        let ignored = ignored();
        let hear = |one: Signal| Ok((one, signal(SignalKind::from_raw(one.as_raw()))?));
        // What `nohup` or a shell has told us to ignore, the command has to ignore too.
        let passed_on = PASSED_ON.into_iter().filter(|one| ignored >> (one.as_raw() - 1) & 1 == 0);
        passed_on.chain(OTHERS).map(hear).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            for (one, stream) in &mut self.0 {
                if let Poll::Ready(Some(())) = stream.poll_recv(context) {
                    return Poll::Ready(*one);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns the signals that this process ignores, one bit for each. On other systems than Linux,
/// none is known.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}
