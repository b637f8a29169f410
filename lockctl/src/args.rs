//! The command-line arguments. The doc comments here are the help text.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

use crate::control::PauseArgs;
use crate::cron::CronArgs;
pub(crate) use crate::duration::{positive_time, time, timeout};
use crate::request::{RequestArgs, RetryArgs};
use crate::run_args::{LeadArgs, RunArgs};
use crate::status::{ResetArgs, StatusArgs};

/// Run commands under a distributed lock, and inspect and free locks.
///
/// The store is selected by `--url`, `--provider`, `--config` or the variable `LOCK_DEFAULT`.
/// Otherwise, a build that has SQLite keeps locks in `~/.local/state/lockctl/locks.db`, which only
/// excludes this user's processes on this host. That takes `--local` wherever another store was
/// probably meant.
///
/// A command and its descendants are ended before its lease expires, with SIGTERM and then SIGKILL.
/// A paused host or a revoked lock can still cause an overlap, so have the command send
/// `LOCK_HELD_FENCING_TOKEN` with every write, and have the resource reject smaller tokens.
///
/// The man page describes the environment variables, signals and JSON output. Read it with
/// `lockctl man | man -l -`.
#[derive(Debug, Parser)]
#[command(name = "lockctl", version, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    /// Print results as JSON, one value per line.
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) json: bool,
    /// Hide notices, such as that a run was skipped. Errors and warnings are still printed.
    #[arg(long, short, global = true, help_heading = GLOBAL)]
    pub(crate) quiet: bool,
    /// Log the selected store and each lock event. Repeat to log every request.
    #[arg(long, short, global = true, help_heading = GLOBAL, action = ArgAction::Count)]
    pub(crate) verbose: u8,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const GLOBAL: &str = "Global options";

#[derive(Args, Clone, Debug)]
pub(crate) struct StoreArgs {
    /// Use the store at this URL. `lockctl --help` lists the schemes.
    ///
    /// Other users of the host can see command-line arguments. If the URL has a password, put it in
    /// `LOCK_<NAME>_URL` and use `--provider`.
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) url: Option<String>,
    /// Use the store in `LOCK_<NAME>_URL`. [default: the value of `LOCK_DEFAULT`]
    ///
    /// The URL can also be kept in a file that `LOCK_<NAME>_URL_FILE` names.
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "NAME")]
    pub(crate) provider: Option<String>,
    /// Read the providers from this TOML file, which a service can share.
    ///
    /// The settings are at the top level or under `[locks]`, and `LOCK_*` variables override them.
    /// The provider is the one that `--provider`, `LOCK_DEFAULT` or the file's `default` names, or
    /// else the only one. The local file is never used.
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Use this user's local file, even if other stores are configured.
    ///
    /// Unless another store is selected, this is required for `lead`, `cron`, `--once-per`,
    /// `--occurrence` and a key that is an absolute path, if any `LOCK_*_URL` is set, and under a
    /// lockctl that uses another store.
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) local: bool,
    /// Drop a request to the store after this long. [default: 2s, or 5s on Kubernetes and the
    /// cloud stores]
    ///
    /// With the default, a renewal that takes longer is retried, but its response still counts.
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "TIME", value_parser = positive_time)]
    pub(crate) request_timeout: Option<Duration>,
}

impl StoreArgs {
    /// Returns whether an option selects a store other than the local file.
    pub(crate) fn names_a_store(&self) -> bool {
        self.url.is_some() || self.provider.is_some() || self.config.is_some()
    }
}

// Only the arguments of the selected subcommand are built. A doc comment on a struct of arguments
// would then replace the subcommand's description, so those structs have plain comments.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Run a command while holding a lock.
    Run(RunArgs),
    /// Run a command as the leader. After losing leadership, wait and run it again.
    Lead(LeadArgs),
    /// Run a command on a schedule, on one of several replicas, with retries and catch-up.
    Cron(CronArgs),
    /// Show a job's last and next run. Exits with 1 if it has no record or fails a check.
    Status(StatusArgs),
    /// Show a job's last 20 attempts.
    History(KeyArgs),
    /// Stop a job's replicas from starting runs. A run in progress goes on.
    Pause(PauseArgs),
    /// End a job's pause, without catching up on it. Exits with 1 if it was not paused.
    Resume(KeyArgs),
    /// Have one of a job's replicas run it now, and wait for the result.
    ///
    /// This works while the job is paused, and waits for any run in progress. Ctrl-C withdraws a
    /// request that has not started. Exits with 1 if the run fails, and with 69 if no replica takes
    /// up the request.
    Trigger(RequestArgs),
    /// Have one of a job's replicas attempt a failed occurrence again, and wait for the result.
    ///
    /// This works like `trigger`, and also exits with 1 if there is nothing to retry.
    Retry(RetryArgs),
    /// Clear a job's history, and any pending retry or request. Successes stay done.
    Reset(ResetArgs),
    /// Acquire a lock and keep it until `release`, or until its TTL runs out.
    ///
    /// The lock is not renewed automatically, so choose a TTL longer than the work, or call
    /// `renew`.
    ///
    /// The token file contains a secret, so only its owner can read it. If two runs of a script can
    /// overlap, give each its own file. Otherwise a run that outlives its TTL could release its
    /// successor's lock.
    Acquire(AcquireArgs),
    /// Renew a lock taken with `acquire`.
    ///
    /// The token file remembers its provider or local file, so `LOCK_DEFAULT` is ignored. Only
    /// `--url` and `--config` have to be repeated.
    Renew(RenewArgs),
    /// Release a lock taken with `acquire`, or revoke another owner's with `--force`.
    ///
    /// A token file remembers its provider or local file, so `LOCK_DEFAULT` is ignored. Only
    /// `--url` and `--config` have to be repeated. If the provider's URL or the Kubernetes context
    /// has changed and the lock is not found there, this fails and keeps the file.
    Release(ReleaseArgs),
    /// Show who holds a key. Exits with 1 if it is free.
    Inspect(KeyArgs),
    /// List the held keys.
    List(ListArgs),
    /// Check a key every second, and print a line when its holders change.
    ///
    /// A lock that is held for less than a second can be missed.
    Watch(KeyArgs),
    /// Check the store's settings and permissions, and suggest fixes.
    ///
    /// Each finding is marked `ok`, `warn` with advice, or `?` if it could not be checked. Exits
    /// with 1 if there is a warning.
    ///
    /// This acquires and releases a test lock, for which it creates a missing SQLite file. On
    /// Kubernetes, the test lock leaves a Lease behind for a day, and is skipped if the Role allows
    /// only specific Leases. In a bucket, it also writes a few objects under `probe/`.
    ///
    /// The checks of the settings may take 15 request timeouts in total. If they time out, the test
    /// lock is skipped. On a slow link, raise `--request-timeout`, and `connect_timeout` in the
    /// URL.
    Doctor,
    /// Print the SQL that creates or upgrades a store's tables, without connecting.
    Schema(SchemaArgs),
    /// Create or upgrade the store's tables. Safe to repeat, and to run concurrently.
    ///
    /// PostgreSQL and MySQL have tables. On SQLite, this creates the file. On the other stores it
    /// only connects, so create a DynamoDB table or a bucket yourself.
    Migrate,
    /// Measure the latency and throughput of locks on the store.
    ///
    /// The measurements use keys that start with `lockctl/bench/`. On Kubernetes, they put load on
    /// the control plane and leave a Lease behind for each key, so use a test cluster.
    Bench(BenchArgs),
    /// Run the conformance suite against the store. Takes minutes, and opens many connections.
    ///
    /// The suite uses keys that start with `lockctl/conformance/`, which expire by themselves. On
    /// Kubernetes, it puts load on the control plane and leaves a Lease behind for each key, so use
    /// a test cluster.
    ///
    /// Most of the time is spent waiting for leases to expire. Each failure is printed as it
    /// happens, and a summary follows. The cases lose locks on purpose, so warnings about that
    /// appear only with `-v`.
    #[cfg(feature = "conformance")]
    Conformance(ConformanceArgs),
    /// Print shell completions.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the man page of lockctl or one of its subcommands.
    ///
    /// The page is in roff format. Read it with `lockctl man | man -l -`, or save it as `lockctl.1`
    /// and run `man ./lockctl.1`.
    Man {
        /// The subcommand, such as `run`.
        command: Option<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// The lock's key.
    pub(crate) key: String,
}

// The settings of a lease.
#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    /// How long the lock lasts without renewal. It is renewed while a command runs. [default: 30s]
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// A description of the holder, shown by `list` and `inspect`. [default: user, host and PID]
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

// The mode of a lock, and how to wait for it. The short options and aliases are `flock`'s.
#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    /// Give up after this long, such as `5m`. A plain number means seconds. [default: 60s]
    #[arg(short, long, visible_alias = "timeout", group = "waiting")]
    #[arg(value_parser = timeout, allow_negative_numbers = true, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,
    /// Give up immediately if the lock is held.
    #[arg(short, long, aliases = ["nb", "nonblock", "nonblocking"], group = "waiting")]
    pub(crate) no_wait: bool,
    /// Wait indefinitely.
    #[arg(long, group = "waiting")]
    pub(crate) forever: bool,
    /// The order in which waiters get the lock. [default: the best that the store supports]
    #[arg(long, value_enum)]
    pub(crate) fairness: Option<Fair>,
    /// Take a shared (read) lock, which only excludes exclusive holders.
    #[arg(short, long, group = "mode")]
    pub(crate) shared: bool,
    /// Take an exclusive (write) lock. This is the default.
    #[arg(short = 'x', long, short_alias = 'e', group = "mode")]
    exclusive: bool,
    /// Allow up to N concurrent holders.
    #[arg(long, value_name = "N", group = "mode")]
    pub(crate) permits: Option<u32>,
    /// The exit code if the lock is held by another owner.
    #[arg(short = 'E', long, alias = "conflict-exit-code")]
    #[arg(value_name = "CODE", default_value_t = 75)]
    pub(crate) busy_code: u8,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Fair {
    /// Clients take turns.
    Turns,
    /// First come, first served.
    Fifo,
    /// The fastest waiter wins.
    Race,
}

#[derive(Args, Debug)]
#[command(mut_arg("ttl", |ttl| ttl.help("How long the lock lasts without `renew`. Required")))]
pub(crate) struct AcquireArgs {
    /// The lock's key.
    pub(crate) key: String,
    /// Where to save the secret that `renew` and `release` need. The file must be new, empty, or
    /// left over from a lock that has expired.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    /// The lock's key.
    pub(crate) key: String,
    /// The file that `acquire` wrote.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// The new TTL. [default: the one passed to `acquire`]
    #[arg(long, value_parser = positive_time, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    /// The lock's key.
    pub(crate) key: String,
    /// The file that `acquire` wrote, which is then deleted.
    #[arg(long, value_name = "FILE", conflicts_with = "force")]
    pub(crate) token_file: Option<PathBuf>,
    /// Revoke another owner's lock, even though its command may still be running.
    #[arg(long, requires = "fencing_token")]
    pub(crate) force: bool,
    /// The holder's token, from `inspect`. Nothing happens if the lock has since changed hands.
    #[arg(long, value_name = "TOKEN", requires = "force")]
    pub(crate) fencing_token: Option<u64>,
    /// Do not ask for confirmation.
    #[arg(long, requires = "force")]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only list keys that start with this text. It is not a pattern.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Include job markers, the keys that record completed or abandoned runs.
    #[arg(long)]
    pub(crate) all: bool,
    /// Only list locks that have been held for at least this long.
    #[arg(long, value_parser = time, value_name = "TIME")]
    pub(crate) held_longer_than: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct SchemaArgs {
    /// The kind of database. [default: taken from the selected store's URL]
    #[arg(value_enum)]
    pub(crate) database: Option<Database>,
    /// The name of the PostgreSQL schema. [default: the URL's `schema` option, or `locks`]
    #[arg(long, value_name = "NAME")]
    pub(crate) schema: Option<String>,
    /// Print only what fencing needs in PostgreSQL, for locks that are in another store.
    #[arg(long)]
    pub(crate) fencing_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Database {
    #[value(alias = "postgresql")]
    Postgres,
    #[value(alias = "mariadb")]
    Mysql,
}

#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
    /// The duration of each of the three measurements.
    #[arg(long, value_parser = positive_time, value_name = "TIME", default_value = "5s")]
    pub(crate) time: Duration,
}

#[cfg(feature = "conformance")]
#[derive(Args, Debug)]
pub(crate) struct ConformanceArgs {
    /// Only run cases whose name contains this text, such as `e1` for guarantee E1.
    pub(crate) case: Option<String>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn argument_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn arguments_do_not_replace_a_subcommands_description() {
        for listed in Cli::command().get_subcommands() {
            let mut selected = listed.clone();
            selected.build();
            assert_eq!(selected.get_about(), listed.get_about());
            assert_eq!(selected.get_long_about(), listed.get_long_about());
        }
    }
}
