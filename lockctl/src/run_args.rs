//! The arguments of the subcommands that run a command.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use crate::args::{LockArgs, WaitArgs, time};

/// What is run.
#[derive(Args, Debug)]
pub(crate) struct CommandArgs {
    /// How long the command may take to end after SIGTERM, before it gets SIGKILL. If the lock is
    /// about to be lost, this can only shorten the time.
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) grace: Option<Duration>,
    /// Run this text by `sh -c`.
    #[arg(short = 'c', value_name = "TEXT", conflicts_with = "command")]
    pub(crate) shell: Option<OsString>,
    /// The command and its arguments, after `--`. No shell reads them.
    #[arg(last = true, required_unless_present = "shell", value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// The key of the lock.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    /// Skip the command if it began less than this time ago, on any host. It does not wait for a
    /// run elsewhere. With `--once-per`, it waits for the rest of this time.
    #[arg(long, value_parser = time, value_name = "TIME", conflicts_with_all = ["shared", "permits", "fairness"])]
    pub(crate) at_least: Option<Duration>,
    /// Stop a command that takes longer.
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) at_most: Option<Duration>,
    /// Run the command once in each period on all hosts together, such as `1h`. Periods begin in
    /// UTC. The others wait until it is done, however long that takes, because one of them has to
    /// take over if the host dies.
    #[arg(long, value_parser = time, value_name = "PERIOD", conflicts_with_all = ["shared", "permits", "fairness"])]
    pub(crate) once_per: Option<Duration>,
    #[command(flatten)]
    pub(crate) command: CommandArgs,
}

#[derive(Args, Debug)]
pub(crate) struct LeadArgs {
    /// The key of the election.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) command: CommandArgs,
}
