//! The `lockctl` program, for a store of your own.
//!
//! `lockctl` runs commands under a distributed lock, and inspects and frees locks. [`main`] is the
//! whole program, so a backend can offer it to its users in a few lines. Turn off this crate's
//! default features to leave out the built-in stores, and enable `conformance` for that subcommand.

mod args;
mod bench;
mod calendar;
#[cfg(feature = "conformance")]
mod conformance;
mod control;
mod cron;
mod doctor;
mod duration;
mod end;
mod guardian;
mod help;
mod job;
mod lock;
mod log;
mod outage;
mod progress;
mod request;
mod revoke;
mod run;
mod run_args;
mod say;
mod schema;
mod show;
mod signals;
mod status;
mod stderr;
mod store;
mod supervisor;
mod table;
mod terminal;
mod text;
mod token_file;

use std::process::ExitCode;
use std::time::Duration;

use args::{Cli, Command};
use end::{Failure, Result};
use leasehold::LockClient;
use leasehold::registry::ProviderRegistry;
use request::Wanted;
use store::{Purpose, Store};

/// How long to wait for background releases before exiting.
pub(crate) const LAST_REQUESTS: Duration = Duration::from_secs(2);

/// Runs `lockctl` with this process's arguments, on the stores in `registry`.
///
/// Each subcommand works as far as the store's capabilities allow. `memory://` is refused even if
/// it is registered, and the local file exists only with the feature `sqlite`.
///
/// **Call this once, at the start of your `main` and outside of any async runtime, and return its
/// result.** It takes over the process's signals, children and log. It also starts your executable
/// again to supervise a command, so whatever precedes the call runs several times, and must neither
/// read standard input nor have side effects.
///
/// # Examples
///
/// ```no_run
/// # use leasehold::memory::factory as my_factory;
/// use lock_core::registry::ProviderRegistry;
///
/// fn main() -> std::process::ExitCode {
///     lockctl::main(ProviderRegistry::new().replacing(my_factory()))
/// }
/// ```
#[must_use = "this is the process's exit code"]
#[allow(clippy::needless_doctest_main, reason = "the example is a whole program")]
pub fn main(registry: ProviderRegistry) -> ExitCode {
    guardian::run_if_requested().unwrap_or_else(|| run_subcommand(registry))
}

#[inline(never)] // or the guardian would have to touch each page of its large stack frame too
fn run_subcommand(registry: ProviderRegistry) -> ExitCode {
    store::set_registry(registry);
    signals::act_as_init();
    let cli = match help::parse() {
        Ok(cli) => cli,
        Err(error) => return end(help::explain(&error)),
    };
    say::set_quiet(cli.quiet);

    #[cfg(feature = "conformance")]
    if let Command::Conformance(args) = &cli.command {
        // The cases lose locks on purpose, and the warnings about that would bury their failures.
        if cli.verbose > 0 {
            log::init(cli.verbose);
        }
        // Each case starts its own runtime.
        return end(conformance::conformance(&cli.store, args, cli.json));
    }

    log::init(cli.verbose);
    // The future is large, and the runtime would copy it several times.
    end(block_on(Box::pin(dispatch(cli))))
}

/// Runs a future on a new single-threaded runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // SQLite's thread is kept, because the command may use up the user's limit on processes.
    let runtime =
        builder.enable_all().thread_keep_alive(Duration::from_secs(u32::MAX.into())).build();
    let runtime = runtime
        .map_err(|error| Failure::new(end::OS, format!("failed to start the runtime: {error}")))?;
    let result = tokio::task::LocalSet::new().block_on(&runtime, future);
    runtime.shutdown_background(); // a DNS lookup may still be blocking
    result
}

/// Reports a failure, if there was one, and returns the exit code.
fn end(result: Result<u8>) -> ExitCode {
    let mut code = result.unwrap_or_else(|failure| {
        match failure.code {
            _ if failure.message.is_empty() => {}
            // `--busy-code 0` says that a held lock is not an error.
            0 => say::remark(&failure.message),
            _ => say::note(&failure.message),
        }
        failure.code
    });

    if let Some(error) = say::write_error() {
        say::note(&format!("failed to write to standard output: {error}"));
        code = end::IO;
    }

    stderr::flush();
    signals::exit_by_signal(code);
    ExitCode::from(code)
}

async fn dispatch(cli: Cli) -> Result<u8> {
    let json = cli.json;
    let select = || Store::select(&cli.store);
    let select_for = |purpose: Purpose<'_>| Store::select_for(&cli.store, purpose);

    match cli.command {
        Command::Run(args) => {
            let is_once = args.job.has_occurrence();
            let purpose = if is_once { Purpose::Hosts } else { Purpose::Lock(&args.key) };
            run::run(&select_for(purpose)?, &args).await
        }
        Command::Lead(args) => run::lead(&select_for(Purpose::Hosts)?, &args).await,
        Command::Cron(args) => {
            let purpose = if args.dry_run { Purpose::DryRun } else { Purpose::Hosts };
            cron::cron(&select_for(purpose)?, &args, json).await
        }
        Command::Status(args) => status::status(&select()?, &args, json).await,
        Command::History(args) => status::history(&select()?, &args.key, json).await,
        Command::Pause(args) => control::pause(&select()?, &args, json).await,
        Command::Resume(args) => control::resume(&select()?, &args.key, json).await,
        Command::Trigger(args) => request::request(&select()?, &args, Wanted::Run, json).await,
        Command::Retry(args) => {
            let wanted = Wanted::Retry(args.occurrence.as_deref());
            request::request(&select()?, &args.request, wanted, json).await
        }
        Command::Reset(args) => status::reset(&select()?, &args, json).await,
        Command::Acquire(args) => {
            lock::acquire(&select_for(Purpose::Lock(&args.key))?, &args, json).await
        }
        Command::Renew(args) => lock::renew(&cli.store, &args, json).await,
        Command::Release(args) => match &args.token_file {
            Some(path) => lock::release(&cli.store, &args.key, path, json).await,
            None if args.force => revoke::revoke(&select()?, &args, json).await,
            None => Err(Failure::usage(
                "pass the `--token-file` that `lockctl acquire` wrote, or revoke another owner's \
                 lock with `--force --fencing-token TOKEN`, using the token from `lockctl inspect`",
            )),
        },
        Command::Inspect(args) => show::inspect(&select()?, &args.key, json).await,
        Command::List(args) => show::list(&select()?, &args, json).await,
        Command::Watch(args) => show::watch(&select()?, &args.key, json).await,
        Command::Doctor => doctor::doctor(&select()?, json).await,
        Command::Schema(args) => schema::print(&cli.store, &args, json),
        Command::Migrate => schema::migrate(&select()?, json).await,
        Command::Bench(args) => bench::bench(&select()?, &args, json).await,
        #[cfg(feature = "conformance")]
        Command::Conformance(_) => unreachable!("`main` runs the suite outside of a runtime"),
        Command::Completions { shell } => help::completions(shell),
        Command::Man { command } => help::man(command.as_deref()),
    }
}

/// Runs `work`, and then gives the client's background releases time to finish.
pub(crate) async fn drain<T>(locks: &LockClient, work: impl Future<Output = T>) -> T {
    let result = work.await;
    let _ = tokio::time::timeout(LAST_REQUESTS, locks.drain()).await;
    result
}
