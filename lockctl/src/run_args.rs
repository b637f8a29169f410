//! The arguments of the subcommands that run a command.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::args::{LockArgs, WaitArgs};
use crate::duration::{positive_time, time};
use crate::job::JobArgs;

// The command, and how to start and stop it.
#[derive(Args, Debug)]
pub(crate) struct CommandArgs {
    /// How long the command has to exit after SIGTERM, before it receives SIGKILL. A lease that is
    /// about to expire cuts this short. [default: 10s, but unlimited after a signal to lockctl]
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) grace: Option<Duration>,
    /// Which processes receive a SIGTERM, SIGINT or SIGQUIT that is sent to lockctl.
    ///
    /// If the command of a job ignores SIGTERM, nobody receives that signal.
    #[arg(long, value_enum, value_name = "WHOM", default_value = "all")]
    pub(crate) signal_to: SignalTo,
    /// Remove `LOCK_*_URL` and `LOCK_*_URL_FILE`, which may reveal passwords, from the command's
    /// environment.
    #[arg(long)]
    pub(crate) unset_urls: bool,
    /// Run this text with `sh -c`.
    #[arg(short = 'c', long = "command", value_name = "TEXT", conflicts_with = "command")]
    pub(crate) shell: Option<OsString>,
    /// The command and its arguments, after `--`. They are not interpreted by a shell.
    #[arg(last = true, required_unless_present = "shell", value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl CommandArgs {
    /// Returns the program, followed by its arguments.
    pub(crate) fn command_line(&self) -> Vec<OsString> {
        match &self.shell {
            Some(text) => vec![shell().into(), "-c".into(), text.clone()],
            None => self.command.clone(),
        }
    }
}

/// Returns `sh`, unless the `PATH` lacks it.
fn shell() -> &'static str {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&path).any(|directory| directory.join("sh").is_file());
    if is_found { "sh" } else { "/bin/sh" }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum SignalTo {
    /// The command and all its descendants.
    All,
    /// Only the command, for a server that shuts down its own workers.
    Command,
    /// Nobody, so that a job can finish within `--grace`. Not for `lead`.
    None,
}

// What becomes of the processes that outlive a successful command.
#[derive(Args, Debug)]
pub(crate) struct LeftoverArgs {
    /// End the background processes that a successful command leaves behind, instead of keeping
    /// the lock for up to ten minutes while they finish.
    #[arg(long)]
    kill_leftovers: bool,
    /// Release the lock as soon as the command has succeeded, and leave its background processes
    /// running without it, such as a server that was started with `nohup`.
    #[arg(short = 'o', long, conflicts_with = "kill_leftovers")]
    close: bool,
}

impl LeftoverArgs {
    pub(crate) fn limits(&self, at_most: Option<Duration>) -> Limits {
        let waits_for_helpers = !self.kill_leftovers;
        Limits { at_most, waits_for_helpers, closes: self.close, is_job: false }
    }
}

/// How long one run of the command may last.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) at_most: Option<Duration>,
    /// Whether the run includes the background processes that outlive a successful command.
    pub(crate) waits_for_helpers: bool,
    /// Whether those processes are left running instead, unless a stop signal has arrived.
    pub(crate) closes: bool,
    /// Whether the command is a job's, which may ignore SIGTERM in order to finish.
    pub(crate) is_job: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// The key to lock.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// Stop the command if it runs for longer than this.
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    pub(crate) at_most: Option<Duration>,
    #[command(flatten)]
    pub(crate) leftovers: LeftoverArgs,
    #[command(flatten)]
    pub(crate) command: CommandArgs,
}

#[derive(Args, Debug)]
pub(crate) struct LeadArgs {
    /// The key that the candidates compete for.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) command: CommandArgs,
}
