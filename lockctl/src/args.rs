//! The arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

use crate::run_args::{LeadArgs, RunArgs};

/// Runs commands under a lock that all machines respect, and shows and frees such locks.
///
/// Without `--url` and `--provider`, the locks are in a file of this user. Then they exclude
/// the processes of this user on this host.
///
/// A command that is run under a lock ends before somebody else can have the lock, and so does all
/// that it has started. If lockctl itself is killed by SIGKILL or stopped by SIGSTOP, the command
/// goes on. The variable `LOCK_HELD_FENCING_TOKEN` helps then. Let the command send it with every
/// write, and let the resource refuse smaller ones.
#[derive(Debug, Parser)]
#[command(name = "lockctl", version, max_term_width = 100, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    /// Print JSON, one value per line.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print no remarks, such as that a run is skipped. Errors are printed.
    #[arg(long, short, global = true)]
    pub(crate) quiet: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "\
Exit codes: that of the command, or 128 + the signal that ended it
   64  wrong arguments                    76  the lock was lost, and the command was stopped
   69  the store does not answer          77  the store refuses this user
   75  somebody else has the lock         78  wrong settings
  126  the command cannot be executed    127  there is no such command";

#[derive(Args, Clone, Debug)]
pub(crate) struct StoreArgs {
    /// The store, such as `redis://db-1` or `postgres://app@db-1/app`.
    ///
    /// Other users of this host can see the arguments. So put a URL with a password into the
    /// variable `LOCK_<NAME>_URL`, and use `--provider NAME`.
    #[arg(long, global = true, conflicts_with = "provider")]
    pub(crate) url: Option<String>,
    /// The name of a store in the variables `LOCK_<NAME>_URL`, as the services use it.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) provider: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lock.
    Run(RunArgs),
    /// Run a command as the leader. Whoever loses the lead waits and runs it again.
    Lead(LeadArgs),
    /// Acquire a lock, and keep it until `release` or the end of its ttl.
    Acquire(AcquireArgs),
    /// Give a lock of `acquire` its whole ttl again.
    Renew(RenewArgs),
    /// Release a lock of `acquire`, or end that of somebody else with `--force`.
    Release(ReleaseArgs),
    /// Show who holds a key. The exit code is 1 if nobody does.
    Inspect(KeyArgs),
    /// List the keys that are held.
    List(ListArgs),
    /// Print a line whenever the holder of a key changes.
    Watch(KeyArgs),
    /// Try everything that locks need from the store, and say what is wrong and what to do.
    Doctor,
    /// Measure what locks cost on the store.
    Bench(BenchArgs),
    /// Test whether the store keeps the laws of locks. It takes minutes, and many connections.
    ///
    /// The keys of the tests begin with `lockctl/conformance/`, and end by themselves.
    #[cfg(feature = "conformance")]
    Conformance(ConformanceArgs),
    /// Print completions for a shell.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the manual page of lockctl, or of one of its commands.
    Man {
        /// The command, such as `run`.
        command: Option<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// The key of the lock.
    pub(crate) key: String,
}

/// How a lock is acquired.
#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    /// After this time, others can have the lock if this host dies. `run` and `lead` renew it.
    /// [default: 30s]
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// A note that others see. [default: the host and the process, with the user if USER is set]
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    /// Give up after this time. [default: 60s]
    #[arg(long, value_parser = time, value_name = "TIME", group = "waiting")]
    pub(crate) wait: Option<Duration>,
    /// Give up at once if somebody else has the lock.
    #[arg(long, group = "waiting")]
    pub(crate) no_wait: bool,
    /// Wait for as long as it takes.
    #[arg(long, group = "waiting")]
    pub(crate) forever: bool,
    /// Who comes first when several wait. The default is the best that the store can do.
    #[arg(long, value_enum)]
    pub(crate) fairness: Option<Fair>,
    /// Share the lock with others that use `--shared`, such as readers.
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Let this many hold the lock at the same time.
    #[arg(long, value_name = "N")]
    pub(crate) permits: Option<u32>,
    /// The exit code if somebody else has the lock.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 75)]
    pub(crate) busy_code: u8,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Fair {
    /// Hosts take turns.
    Turns,
    /// The order of arrival.
    Fifo,
    /// Whoever is fastest.
    Race,
}

#[derive(Args, Debug)]
pub(crate) struct AcquireArgs {
    /// The key of the lock.
    pub(crate) key: String,
    /// A new or empty file for the secret by which `renew` and `release` know the lock.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    /// The key of the lock.
    pub(crate) key: String,
    /// The file that `acquire` has written.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// The new ttl. [default: that of `acquire`]
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    /// The key of the lock.
    pub(crate) key: String,
    /// The file that `acquire` has written. It is deleted.
    #[arg(long, value_name = "FILE", conflicts_with = "force")]
    pub(crate) token_file: Option<PathBuf>,
    /// End the lock of somebody else. Its command may still be at work.
    #[arg(long, requires = "fencing_token")]
    pub(crate) force: bool,
    /// The token of the holder, as `inspect` shows it. If the lock has passed on, nothing happens.
    #[arg(long, value_name = "TOKEN", requires = "force")]
    pub(crate) fencing_token: Option<u64>,
    /// Do not ask.
    #[arg(long, requires = "force")]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// How the keys begin.
    #[arg(default_value = "")]
    pub(crate) prefix: String,
    /// Also list keys by which jobs remember what is done. Nobody is at work under them.
    #[arg(long)]
    pub(crate) all: bool,
    /// Leave out locks that are held for a shorter time.
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) held_longer_than: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    /// How long each of the three measurements takes.
    #[arg(long, value_parser = time, value_name = "TIME", default_value = "5s")]
    pub(crate) time: Duration,
}

#[cfg(feature = "conformance")]
#[derive(Args, Debug)]
pub(crate) struct ConformanceArgs {
    /// Run only the cases with this in their names, such as `e1` for one law.
    pub(crate) case: Option<String>,
}

/// Reads a time such as `250ms`, `30s` or `1h 30m`.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit `M` could be minutes or months; write `m` or `months`".into());
    }
    humantime::parse_duration(text).map_err(|error| format!("{error}; write a time such as `30s`"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_arguments_do_not_contradict_each_other() {
        Cli::command().debug_assert();
    }
}
