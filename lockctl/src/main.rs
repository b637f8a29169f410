//! `lockctl`: runs commands under a lock, and shows and frees locks.

mod args;
mod bench;
#[cfg(feature = "conformance")]
mod conformance;
mod doctor;
mod end;
mod group;
mod lock;
mod run;
mod run_args;
mod say;
mod show;
mod signals;
mod store;
mod terminal;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use args::{Cli, Command};
use clap::{CommandFactory as _, Parser as _};
use end::{Failure, Result};

/// How long releases that go on in the background may take.
pub(crate) const LAST_REQUESTS: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { end::USAGE } else { 0 });
        }
    };
    #[cfg(feature = "conformance")]
    if let Command::Conformance(only) = &cli.command {
        // Each case has a runtime of its own.
        return end(conformance::conformance(&cli.store, only, cli.json));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    end(match runtime {
        Ok(runtime) => {
            let ended = tokio::task::LocalSet::new().block_on(&runtime, act(cli));
            runtime.shutdown_background(); // a look-up of a name may go on for long
            ended
        }
        Err(error) => Err(Failure::new(71, format!("cannot begin: {error}"))),
    })
}

/// Ends the program with its exit code, and says what has failed.
fn end(ended: Result<u8>) -> ExitCode {
    let code = ended.unwrap_or_else(|failure| {
        if !failure.message.is_empty() {
            say::note(&failure.message);
        }
        failure.code
    });
    signals::Interrupt::raise();
    ExitCode::from(code)
}

async fn act(cli: Cli) -> Result<u8> {
    let Cli { store, json, quiet, command } = cli;
    say::be_quiet(quiet);
    match command {
        Command::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "lockctl", &mut text);
            let _ = std::io::stdout().write_all(&text);
            return Ok(0);
        }
        Command::Man { command } => {
            let mut all = Cli::command();
            all.build();
            let page = match command {
                None => all,
                Some(name) => all
                    .find_subcommand(&name)
                    .cloned()
                    .ok_or_else(|| Failure::usage(format!("there is no command `{name}`")))?,
            };
            let _ = clap_mangen::Man::new(page).render(&mut std::io::stdout());
            return Ok(0);
        }
        _ => {}
    }
    let locks = store::connect(&store).await?;
    let ended = match command {
        Command::Run(args) => run::run(&locks, args).await,
        Command::Lead(args) => run::lead(&locks, args).await,
        Command::Acquire(args) => lock::acquire(&locks, &store, &args, json).await,
        Command::Renew(args) => lock::renew(&locks, &store, &args).await,
        Command::Release(args) => match &args.token_file {
            Some(path) => lock::release(&locks, &store, &args.key, path).await,
            None if args.force => show::force(&locks, &args).await,
            None => Err(Failure::usage(
                "name the file of `lockctl acquire` by `--token-file`; to end the lock of somebody else, write \
                 `--force --fencing-token TOKEN`, with the token that `lockctl inspect` shows",
            )),
        },
        Command::Inspect(args) => show::inspect(&locks, &args.key, json).await,
        Command::List(args) => show::list(&locks, &args, json).await,
        Command::Bench(args) => {
            bench::bench(&locks, &store::connect(&store).await?, &args, json).await
        }
        Command::Doctor => doctor::doctor(&locks, &store::connect(&store).await?, json).await,
        Command::Watch(args) => show::watch(&locks, &args.key, json).await,
        // These need no store, or several.
        _ => Ok(0),
    };
    let _ = tokio::time::timeout(LAST_REQUESTS, locks.drain()).await;
    ended
}
