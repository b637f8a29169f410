//! Turning arguments into an acquisition, and the subcommands whose locks outlive the process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use leasehold::{Acquire, Capability, Error, Fairness, LockClient, LockGuard};
use rustix::process::{Pid, getpid, getppid};
use serde_json::json;

use crate::args::{AcquireArgs, Fair, LockArgs, RenewArgs, StoreArgs, WaitArgs};
use crate::end::{self, Failure, Result};
use crate::outage::Patience;
use crate::signals::{Signals, ends, stop_waiting};
use crate::store::Store;
use crate::token_file::{Token, cluster};
use crate::{LAST_REQUESTS, drain, progress, say};

impl WaitArgs {
    /// Returns the timeout, if the arguments set one.
    pub(crate) fn time(&self) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { self.wait }
    }

    /// Applies `--busy-code` to a failure.
    pub(crate) fn recode(&self, failure: Failure) -> Failure {
        let code = if failure.is_busy { self.busy_code } else { failure.code };
        Failure { code, ..failure }
    }
}

/// Returns the holder's note, which by default names the user, the host and `process`. It is empty
/// by default if the store cannot keep one.
pub(crate) fn note(locks: &LockClient, args: &LockArgs, process: Pid) -> String {
    args.note.clone().unwrap_or_else(|| {
        if !locks.capabilities().has(Capability::Metadata) {
            return String::new();
        }
        let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
        let user = user.map_or_else(|_| String::new(), |user| format!("{user}@"));
        let system = rustix::system::uname();
        format!("{user}{} pid {}", system.nodename().to_string_lossy(), process.as_raw_nonzero())
    })
}

/// Builds the acquisition that the arguments ask for.
pub(crate) fn describe(
    locks: &LockClient,
    key: &str,
    lock: &LockArgs,
    wait: &WaitArgs,
) -> Result<Acquire> {
    let mut acquire = match wait.permits {
        Some(0) => return Err(Failure::usage("`--permits` must be at least 1")),
        Some(permits) => locks.semaphore(key, permits),
        None if wait.shared => locks.lock(key).shared(),
        None => locks.lock(key),
    };

    acquire = acquire.metadata(note(locks, lock, getpid()));
    if let Some(fairness) = wait.fairness {
        acquire = acquire.fairness(match fairness {
            Fair::Turns => Fairness::Turns,
            Fair::Fifo => Fairness::Fifo,
            Fair::Race => Fairness::Race,
        });
    }
    if let Some(ttl) = lock.ttl {
        acquire = acquire.ttl(ttl);
    }

    Ok(match wait.wait {
        _ if wait.no_wait => acquire.no_wait(),
        _ if wait.forever => acquire.wait_forever(),
        Some(time) => acquire.wait_at_most(time),
        None => acquire,
    })
}

/// `lockctl acquire`
pub(crate) async fn acquire(store: &Store, args: &AcquireArgs, json: bool) -> Result<u8> {
    let ttl = args.lock.ttl.ok_or_else(|| {
        Failure::usage(
            "nothing renews this lock, so pass a `--ttl` that is longer than the work, such as \
             `--ttl 30m`, or use `lockctl run`",
        )
    })?;
    let patience = Patience::start(&args.wait, Duration::ZERO);
    let locks = patience.retry(async || store.connect().await).await?;

    let owner = progress::mint()?;
    let acquire = describe(&locks, &args.key, &args.lock, &args.wait)?.owner_token(owner);
    let acquire = patience.shorten(&args.wait, acquire).no_renewal();
    // This process is about to exit, so the note names the script that called it.
    let acquire = acquire.metadata(note(&locks, &args.lock, getppid().unwrap_or_else(getpid)));

    let signals = Signals::new()?;

    let token = Token {
        key: args.key.clone(),
        store: store.label().to_owned(),
        location: Some(store.location()),
        cluster: cluster(&locks),
        owner: owner.expose().to_owned(),
        shared: args.wait.shared,
        permits: args.wait.permits,
        ttl_ms: Some(millis(ttl)),
    };
    // The file comes first, so that a held lock always has one that can release it.
    let _file = token.write(&args.token_file, store, &locks).await?;

    let acquired = tokio::select! {
        acquired = acquire.acquire() => acquired.map_err(Failure::from),
        failure = interrupted(signals) => Err(failure),
        never = progress::show(&locks, &args.key, || true) => match never {},
    };
    say::end_progress();

    let mut failure = match acquired {
        Ok(guard) => {
            report("acquired", &args.key, &guard, json);
            if say::write_error().is_none() {
                let _ = guard.detach().await;
                return Ok(0);
            }
            // The caller sees a failure and will not release the lock, so dropping the guard does.
            Failure::new(end::IO, "giving up the lock, because the result could not be printed")
        }
        Err(failure) => failure,
    };

    // The file may go only once the client has finished releasing or undoing any grant.
    if tokio::time::timeout(LAST_REQUESTS, locks.drain()).await.is_ok() {
        let _ = fs::remove_file(&args.token_file);
    } else {
        let file = args.token_file.display();
        failure.message += &format!("; the lock may be held, in which case {file} can release it");
    }
    Err(args.wait.recode(failure))
}

/// Resolves when a signal cancels the wait.
async fn interrupted(mut signals: Signals) -> Failure {
    loop {
        let signal = signals.next().await;
        if ends(signal) {
            return stop_waiting(signal);
        }
    }
}

fn report(action: &str, key: &str, guard: &LockGuard, json: bool) {
    if json {
        let token = guard.fencing_token();
        let seat = guard.seat();
        let ttl = millis(guard.ttl());
        say::json(&json!({ "key": key, "fencing_token": token, "seat": seat, "ttl_ms": ttl }));
    } else {
        say::remark(&format!("{action} `{key}` for {}", say::brief(guard.ttl())));
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// `lockctl renew`
pub(crate) async fn renew(store: &StoreArgs, args: &RenewArgs, json: bool) -> Result<u8> {
    let token = Token::read(&args.token_file, &args.key)?;
    let store = token.select_store(store, &args.token_file)?;
    let locks = store.connect_existing().await?;
    let lock = args.ttl.into_iter().fold(token.lock(&locks)?, Acquire::ttl);
    let resumed = lock.no_renewal().resume().await;
    let guard = resumed.map_err(|error| explain(error, &token, &store, &locks))?;
    report("renewed", &args.key, &guard, json);
    let _ = guard.detach().await;
    Ok(0)
}

/// `lockctl release --token-file`
pub(crate) async fn release(store: &StoreArgs, key: &str, path: &Path, json: bool) -> Result<u8> {
    let token = Token::read(path, key)?;
    let store = token.select_store(store, path)?;
    let locks = store.connect_existing().await?;
    let lock = token.lock(&locks)?.no_renewal();
    let released = drain(&locks, async { lock.resume().await?.release().await }).await;

    // Keep the file if it may still be needed to release the lock.
    let is_gone = |error: &Error| error.is_lost() && token.belongs_to(&store, &locks);
    if released.as_ref().err().is_none_or(is_gone) {
        token.delete(path);
    }
    released.map_err(|error| explain(error, &token, &store, &locks))?;

    if json {
        say::json(&json!({ "key": key, "released": true }));
    }
    Ok(0)
}

/// Points out that a lock that seems lost may still be held where it was acquired.
///
/// A changed location is not an error in itself, since a server can have several addresses.
fn explain(error: Error, token: &Token, store: &Store, locks: &LockClient) -> Failure {
    match token.moved_from(store, locks).filter(|_| error.is_lost()) {
        Some(original) => Failure::new(
            end::LOST,
            format!(
                "`{}` is not held in {store}, but it was acquired in {original} and may still be \
                 held there; retry with the original URL or context, or delete the token file",
                token.key
            ),
        ),
        None => error.into(),
    }
}
