//! The subcommands `run` and `lead`.

use std::cell::Cell;
use std::time::Duration;

use leasehold::{Acquire, LockClient};
use rustix::process::getpid;

use crate::end::{self, Failure, Result};
use crate::lock::{describe, note};
use crate::outage::Patience;
use crate::run_args::{LeadArgs, Limits, RunArgs, SignalTo};
use crate::store::Store;
use crate::supervisor::{LIBRARY_GRACE, Supervisor, lost};
use crate::{job, say};

/// The pause before a leader that has lost the lock competes for it again.
const LEADER_PAUSE: Duration = Duration::from_secs(1);

/// `lockctl run`
pub(crate) async fn run(store: &Store, args: &RunArgs) -> Result<u8> {
    let limits = Limits { is_job: args.job.is_job(), ..args.leftovers.limits(args.at_most) };
    let supervisor = Supervisor::new(store, &args.key, &args.command, limits)?;
    if limits.is_job {
        return job::run(&supervisor, store, args).await;
    }

    // The default wait applies only to a held lock, so that a wrong URL fails quickly.
    let patience = Patience::start(&args.wait, Duration::ZERO);
    let run = async |locks: &LockClient| {
        let attempt = async || {
            let acquire = describe(locks, &args.key, &args.lock, &args.wait)?;
            run_once(&supervisor, locks, patience.shorten(&args.wait, acquire)).await
        };
        supervisor.attend(locks, patience.retry(attempt)).await
    };

    let result = supervisor.with_store(store, patience, run).await;
    result.map_err(|failure| args.wait.recode(failure))
}

/// `lockctl lead`
pub(crate) async fn lead(store: &Store, args: &LeadArgs) -> Result<u8> {
    if args.command.signal_to == SignalTo::None {
        return Err(Failure::usage(
            "`lead` cannot take `--signal-to none`, because a service does not end by itself; use \
             `all` or `command`",
        ));
    }

    let supervisor = Supervisor::new(store, &args.key, &args.command, Limits::default())?;
    let lead = async |locks: &LockClient| {
        let mut acquire =
            locks.lock(&*args.key).wait_forever().metadata(note(locks, &args.lock, getpid()));
        if let Some(ttl) = args.lock.ttl {
            acquire = acquire.ttl(ttl);
        }
        let attempt = async || run_once(&supervisor, locks, acquire.clone()).await;

        // Only a lost lock leads to another term. Any other result ends this subcommand.
        loop {
            match supervisor.attend(locks, Patience::FOREVER.retry(attempt)).await {
                Err(failure)
                    if failure.code == end::LOST && !supervisor.shutdown().is_cancelled() =>
                {
                    say::note(&format!("{failure}; waiting to lead again"));
                }
                result => return result,
            }

            let pause = async {
                tokio::time::sleep(LEADER_PAUSE).await;
                Ok(())
            };
            supervisor.attend(locks, pause).await?;
        }
    };

    supervisor.with_store(store, Patience::FOREVER, lead).await
}

/// Acquires the lock, runs the command, and releases the lock.
///
/// An unavailable store is an error only before the command starts, so retrying on that error never
/// runs the command twice.
async fn run_once(supervisor: &Supervisor<'_>, locks: &LockClient, acquire: Acquire) -> Result<u8> {
    let held = Cell::new(None);
    let result = acquire.grace(LIBRARY_GRACE).run(|lease| {
        held.set(Some(lease.clone()));
        supervisor.run_command(locks, lease, &[])
    });

    match (result.await, held.take()) {
        (Ok(result), _) => result,
        // The library's message has advice for programmers, which does not apply here.
        (Err(error), Some(lease)) if error.is_lost() => match lease.lost().await {
            Some(loss) => Err(lost(Some(&loss))),
            None => Err(error.into()),
        },
        (Err(error), _) => Err(Failure::from(error)),
    }
}
