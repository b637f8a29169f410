//! Cases in which several processes share the store, and the entry point of those processes.
//!
//! A child process is the test binary, running the same test with a role in its environment. It
//! logs what it does with timestamps of the [`SystemClock`], which all processes of a machine
//! share, and the parent checks the logs.

pub(super) mod contention;
mod group;
#[cfg(feature = "recipes")]
pub(super) mod schedule;
pub(super) mod tickets;

use std::env;
use std::fs::File;
use std::io::{self, Write as _};
use std::process::exit;
use std::time::Duration;

use lock_core::LockClient;
use lock_core::backend::Prefixed;
use lock_core::clock::{Clock, Moment, SystemClock};
use lock_core::registry::ProviderRegistry;

use super::store::{builder, ms};
use crate::base::renewals::local_runtime;

/// The name of the child's role, followed by its arguments.
const ROLE: &str = "LOCK_TESTKIT_CHILD_ROLE";
const URL: &str = "LOCK_TESTKIT_CHILD_URL";
const PREFIX: &str = "LOCK_TESTKIT_CHILD_PREFIX";
const LOG: &str = "LOCK_TESTKIT_CHILD_LOG";

/// The TTL that children ask for. It is short, because each killed holder blocks the key that long.
const TTL: Duration = ms(1_500);

/// If this process is the child of a case, plays its role and never returns.
pub(super) fn take_over_if_child(registry: &ProviderRegistry) {
    let Ok(role) = env::var(ROLE) else { return };

    // The parent holds the other end of stdin, so this ends the child however the parent ends.
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        exit(1);
    });

    let log = Log(File::options().append(true).open(env::var_os(LOG).unwrap()).unwrap());
    local_runtime().block_on(async {
        let locks = connect(registry).await;
        match role.split(' ').collect::<Vec<_>>()[..] {
            ["holder"] => contention::hold(&locks, &log).await,
            ["worker", ticket] => tickets::redeem(&locks, &log, &ticket.parse().unwrap()).await,
            #[cfg(feature = "recipes")]
            ["leader"] => contention::lead(&locks, &log).await,
            #[cfg(feature = "recipes")]
            ["replica", start, skew, first, end] => {
                let [start, skew, first, end] =
                    [start, skew, first, end].map(|word| word.parse().unwrap());
                schedule::replica(&locks, &log, start, skew, first..end).await;
            }
            _ => panic!("unknown role {role:?}"),
        }

        // The parent treats a child that exits as a failure.
        std::future::pending::<()>().await;
    });
}

async fn connect(registry: &ProviderRegistry) -> LockClient {
    let url = env::var(URL).unwrap();
    let prefix = env::var(PREFIX).unwrap();
    loop {
        match registry.provider(&url).await {
            Ok(provider) => {
                return builder(Prefixed::new(provider, prefix).unwrap()).build().unwrap();
            }
            Err(error) => survive(&error).await,
        }
    }
}

/// Lets a child continue after an error that stopping it, or another child, can cause: a timeout or
/// a lost lease. The parent judges safety by the logs, and fails if the children make no progress.
#[allow(clippy::print_stderr, reason = "the parent shows it if the case fails")]
async fn survive(error: &lock_core::Error) {
    assert!(error.is_unavailable() || error.is_lost(), "{error:#}");
    eprintln!("{error:#}");
    tokio::time::sleep(ms(50)).await;
}

/// A child's log: lines of numbers. It is unbuffered, so that killing the child loses nothing.
struct Log(File);

impl Log {
    /// Returns the number on a line of this child's log, once the parent has appended it.
    fn line(index: usize) -> Option<u64> {
        let text = std::fs::read_to_string(env::var_os(LOG)?).ok()?;
        text.split_inclusive('\n').nth(index)?.strip_suffix('\n')?.parse().ok()
    }

    fn write(&self, numbers: &[u64]) {
        let words: Vec<_> = numbers.iter().map(u64::to_string).collect();
        (&self.0).write_all((words.join(" ") + "\n").as_bytes()).unwrap();
    }
}

fn nanos(moment: Moment) -> u64 {
    moment.since_start().as_nanos().try_into().unwrap()
}

fn now() -> u64 {
    nanos(SystemClock.now())
}
