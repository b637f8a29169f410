//! Chooses each lock's store in a configuration file, so that the code refers to stores only by
//! name.
//!
//! ```sh
//! cargo run --example choose_by_name
//! ```
//!
//! The file is `locks.toml` in this directory, and variables such as `LOCK_JOBS_URL` override it.
//! Configuration problems are caught at startup: a misspelled option, an unknown scheme, an
//! unreachable server or a missing capability. A release build also rejects `memory://` for jobs.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::error::Error;
use std::process::ExitCode;

use leasehold::Capability;
use leasehold::registry::LocksConfig;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/locks.toml");

#[tokio::main]
async fn main() -> ExitCode {
    // Without a subscriber, nobody sees the warning about a misspelt variable.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    match start().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}"); // `#` prints the whole chain of causes
            ExitCode::FAILURE
        }
    }
}

async fn start() -> Result<(), Box<dyn Error>> {
    // Keep only the message: the full error quotes the line, which may contain a password.
    let parsed = toml::from_str(&std::fs::read_to_string(FILE)?);
    let config: LocksConfig = parsed.map_err(|error| format!("{FILE}: {}", error.message()))?;
    let clients = leasehold::registry().connect_all(&config.with_env()?).await?;

    // Suppose the jobs write to a resource that checks fencing tokens. Fail early if the store has
    // none.
    let jobs = clients.default_client()?;
    jobs.require([Capability::Fencing])?;
    // On `memory://`, every replica would get the lock, so allow that only during development.
    if !cfg!(debug_assertions) {
        jobs.require([Capability::CrossProcess])?;
    }

    for (name, locks) in clients.iter() {
        println!("{name}: on {}, which has {}", locks.info().name(), locks.capabilities());
    }

    // The rest of the program does not know which stores it is using.
    let job = jobs.lock("job/nightly").acquire().await?;
    println!("holding {} by default", job.key());
    let draft = clients.get("scratch")?.lock("draft/7").acquire().await?;
    println!("holding {} on scratch", draft.key());
    draft.release().await?;
    job.release().await?;

    // An unknown name produces a helpful error.
    if let Err(error) = clients.get("scrach") {
        println!("asking for `scrach`: {error}");
    }
    Ok(())
}
