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
mod job_control;
mod job_failures;
mod job_record;
mod jobs;
mod locks;
mod markers;
mod mysql;
mod postgres;
mod replica;
mod resources;
mod room;
mod serve;
mod tickets;
mod turns;
mod values;

use std::error::Error;
use std::process;
use std::time::Duration;

use lock_core::LockClient;
use lock_core::registry::ProviderRegistry;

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
                Some(("mysql", _)) => resources::write(mysql::fence, url, prefix).await,
                _ => Ok(()),
            }
        }
        ["check-locks", prefix] => {
            locks::check(&provider, prefix).await?;
            match url.split_once(':') {
                Some(("postgres", _)) => resources::check(postgres::fence, url, prefix).await,
                Some(("mysql", _)) => resources::check(mysql::fence, url, prefix).await,
                _ => Ok(()),
            }
        }
        ["write-values", prefix] => values::write(&provider, prefix).await,
        ["check-values", prefix] => values::check(&provider, prefix).await,
        ["turns", name, dir, seconds, pause] => {
            let length = Duration::from_secs(seconds.parse()?);
            let pause = Duration::from_millis(pause.parse()?);
            // The peers race for one record, and a busy machine slows a cloud store's emulator down.
            let client = LockClient::builder(provider).request_timeout(Duration::from_secs(20));
            let client = client.build()?;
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
        ["write-markers", prefix] => markers::write(&provider, prefix).await,
        ["check-markers", prefix] => markers::check(&provider, prefix).await,
        ["jobs", name, dir, start, count] => {
            let start = std::time::UNIX_EPOCH + Duration::from_millis(start.parse()?);
            let client = LockClient::new(provider);
            let room = Room::new(dir, name);
            jobs::run(&client, &room, start, count.parse()?).await
        }
        ["loop-report", name, dir, period] => {
            Replica::new(name, dir, period)?.run_in_a_loop(&LockClient::new(provider)).await
        }
        ["serve-report", name, dir, period] => {
            Replica::new(name, dir, period)?.serve_report(&LockClient::new(provider)).await
        }
        ["serve-unreliable", name, dir, period] => {
            Replica::new(name, dir, period)?.serve_unreliable(provider).await
        }
        ["write-job", prefix] => job_record::write(&provider, prefix).await,
        ["check-job", prefix] => job_record::check(&provider, prefix).await,
        ["write-control", prefix] => job_control::write(&provider, prefix).await,
        ["check-control", prefix] => job_control::check(&provider, prefix).await,
        ["write-failures", prefix] => job_failures::write(&provider, prefix).await,
        ["check-failures", prefix] => job_failures::check(&provider, prefix).await,
        ["write-ticket", prefix] => tickets::write(&provider, prefix).await,
        ["check-ticket", prefix] => tickets::check(&provider, prefix).await,
        ["status", job] => serve::print_status(&LockClient::new(provider), job).await,
        _ => Err(format!("unknown command {command:?}; see `dev/compat/peer/src/main.rs`").into()),
    }
}

fn registry() -> Result<ProviderRegistry> {
    Ok(ProviderRegistry::new()
        .register(lock_redis::factory())?
        .register(lock_postgres::factory())?
        .register(lock_dynamodb::factory())?
        .register(lock_object_store::factory())?
        .register(lock_etcd::factory())?
        .register(lock_mysql::factory())?
        .register(lock_sqlite::factory())?)
}
