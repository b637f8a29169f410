//! One process of a rolling upgrade. API that a released version lacks must be behind a feature.
//!
//! | `peer URL ...` | effect |
//! |---|---|
//! | `write-locks PREFIX`, `check-locks PREFIX` | leaves or verifies the [`locks`] sample |
//! | `write-markers PREFIX`, `check-markers PREFIX` | leaves or verifies the recipe markers |
//! | `write-values PREFIX`, `check-values PREFIX` | leaves or verifies the fenced values |
//! | `write-job PREFIX`, `check-job PREFIX` | leaves or verifies the record of a served job |
//! | `write-control PREFIX`, `check-control PREFIX` | leaves or verifies a job that was paused and retried |
//! | `write-failures PREFIX`, `check-failures PREFIX` | leaves or verifies an old failure and a withdrawn request |
//! | `write-ticket PREFIX`, `check-ticket PREFIX` | leaves or redeems a ticket |
//! | `turns NAME DIR SECONDS PAUSE_MS` | competes for locks and prints its number of turns |
//! | `contend NAME DIR MODE START_MS SECONDS` | loops as a `reader` or `writer`, and prints its turns and longest wait in ms |
//! | `jobs NAME DIR START_MS COUNT` | competes for occurrences and prints those that it ran |
//! | `loop-report NAME DIR PERIOD_MS` | runs a job in a loop over `Schedule` and `Job::run` |
//! | `serve-report NAME DIR PERIOD_MS` | serves the same job |
//! | `serve-unreliable NAME DIR PERIOD_MS` | serves jobs whose work is sometimes slow or fails |
//! | `status JOB` | prints the counters of a served job |

mod contend;
#[cfg(feature = "control")]
mod job_control;
#[cfg(feature = "failures")]
mod job_failures;
#[cfg(feature = "serve")]
mod job_record;
#[cfg(feature = "lock-recipes")]
mod jobs;
mod locks;
#[cfg(feature = "lock-recipes")]
mod markers;
#[cfg(feature = "lock-mysql")]
mod mysql;
mod postgres;
#[cfg(feature = "lock-recipes")]
mod replica;
mod resources;
mod room;
#[cfg(feature = "serve")]
mod serve;
#[cfg(feature = "tickets")]
mod tickets;
mod turns;
#[cfg(feature = "values")]
mod values;

use std::error::Error;
use std::process;
use std::time::Duration;

use lock_core::LockClient;
use lock_core::registry::ProviderRegistry;

#[cfg(feature = "lock-recipes")]
use replica::Replica;
use room::Room;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    // Exit without shutting the runtime down, which would release what is meant to stay behind.
    match run(&args).await {
        Ok(()) => process::exit(0),
        Err(error) => {
            eprintln!("{error:#}");
            process::exit(1);
        }
    }
}

async fn run(args: &[&str]) -> Result {
    let [url, command @ ..] = args else { return Err("expected a URL and a command".into()) };
    let provider = registry()?.provider(url).await?;
    match *command {
        ["write-locks", prefix] => {
            locks::write(&provider, prefix).await?;
            match url.split_once(':') {
                Some(("postgres", _)) => resources::write(postgres::fence, url, prefix).await,
                #[cfg(feature = "lock-mysql")]
                Some(("mysql", _)) => resources::write(mysql::fence, url, prefix).await,
                _ => Ok(()),
            }
        }
        ["check-locks", prefix] => {
            locks::check(&provider, prefix).await?;
            match url.split_once(':') {
                Some(("postgres", _)) => resources::check(postgres::fence, url, prefix).await,
                #[cfg(feature = "lock-mysql")]
                Some(("mysql", _)) => resources::check(mysql::fence, url, prefix).await,
                _ => Ok(()),
            }
        }
        #[cfg(feature = "values")]
        ["write-values", prefix] => values::write(&provider, prefix).await,
        #[cfg(feature = "values")]
        ["check-values", prefix] => values::check(&provider, prefix).await,
        ["turns", name, dir, seconds, pause] => {
            let length = Duration::from_secs(seconds.parse()?);
            let pause = Duration::from_millis(pause.parse()?);
            let client = LockClient::new(provider);
            let room = Room::new(dir, name);
            println!("{}", turns::take(&client, &room, length, pause).await?);
            Ok(())
        }
        ["contend", name, dir, mode @ ("reader" | "writer"), start, seconds] => {
            let start = std::time::UNIX_EPOCH + Duration::from_millis(start.parse()?);
            let length = Duration::from_secs(seconds.parse()?);
            let client = LockClient::new(provider);
            let room = Room::new(dir, name);
            let (turns, wait) =
                contend::run(&client, &room, mode == "reader", start, length).await?;
            println!("{turns} {}", wait.as_millis());
            Ok(())
        }
        #[cfg(feature = "lock-recipes")]
        ["write-markers", prefix] => markers::write(&provider, prefix).await,
        #[cfg(feature = "lock-recipes")]
        ["check-markers", prefix] => markers::check(&provider, prefix).await,
        #[cfg(feature = "lock-recipes")]
        ["jobs", name, dir, start, count] => {
            let start = std::time::UNIX_EPOCH + Duration::from_millis(start.parse()?);
            let client = LockClient::new(provider);
            let room = Room::new(dir, name);
            jobs::run(&client, &room, start, count.parse()?).await
        }
        #[cfg(feature = "lock-recipes")]
        ["loop-report", name, dir, period] => {
            Replica::new(name, dir, period)?.run_in_a_loop(&LockClient::new(provider)).await
        }
        #[cfg(feature = "serve")]
        ["serve-report", name, dir, period] => {
            Replica::new(name, dir, period)?.serve_report(&LockClient::new(provider)).await
        }
        #[cfg(feature = "serve")]
        ["serve-unreliable", name, dir, period] => {
            Replica::new(name, dir, period)?.serve_unreliable(provider).await
        }
        #[cfg(feature = "serve")]
        ["write-job", prefix] => job_record::write(&provider, prefix).await,
        #[cfg(feature = "serve")]
        ["check-job", prefix] => job_record::check(&provider, prefix).await,
        #[cfg(feature = "control")]
        ["write-control", prefix] => job_control::write(&provider, prefix).await,
        #[cfg(feature = "control")]
        ["check-control", prefix] => job_control::check(&provider, prefix).await,
        #[cfg(feature = "failures")]
        ["write-failures", prefix] => job_failures::write(&provider, prefix).await,
        #[cfg(feature = "failures")]
        ["check-failures", prefix] => job_failures::check(&provider, prefix).await,
        #[cfg(feature = "tickets")]
        ["write-ticket", prefix] => tickets::write(&provider, prefix).await,
        #[cfg(feature = "tickets")]
        ["check-ticket", prefix] => tickets::check(&provider, prefix).await,
        #[cfg(feature = "serve")]
        ["status", job] => serve::print_status(&LockClient::new(provider), job).await,
        _ => Err(format!("unknown command {command:?}; see `dev/compat/peer/src/main.rs`").into()),
    }
}

fn registry() -> Result<ProviderRegistry> {
    let registry = ProviderRegistry::new()
        .register(lock_redis::factory())?
        .register(lock_postgres::factory())?;
    #[cfg(feature = "lock-dynamodb")]
    let registry = registry.register(lock_dynamodb::factory())?;
    #[cfg(feature = "lock-object-store")]
    let registry = registry.register(lock_object_store::factory())?;
    #[cfg(feature = "lock-etcd")]
    let registry = registry.register(lock_etcd::factory())?;
    #[cfg(feature = "lock-mysql")]
    let registry = registry.register(lock_mysql::factory())?;
    #[cfg(feature = "lock-sqlite")]
    let registry = registry.register(lock_sqlite::factory())?;
    Ok(registry)
}
