//! Locks as the arguments describe them, and locks that outlive this process.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind as Io, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use leasehold::{Acquire, Error, Fairness, LockClient, OwnerToken};
use rustix::process::{Pid, getpid, getppid};
use serde_json::{Value, json};

use crate::LAST_REQUESTS;
use crate::args::{AcquireArgs, Fair, LockArgs, RenewArgs, StoreArgs, WaitArgs};
use crate::end::{Failure, Result};
use crate::say;
use crate::signals::{Signals, ends, stop_waiting};
use crate::store::label;

impl WaitArgs {
    /// Returns how long to wait, if the arguments say so.
    pub(crate) fn time(&self) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { self.wait }
    }

    /// Gives a failure the exit code that was asked for, if somebody else has the lock.
    pub(crate) fn recode(&self, failure: Failure) -> Failure {
        let code = if failure.is_busy { self.busy_code } else { failure.code };
        Failure { code, ..failure }
    }
}

/// Returns what others see of this holder, which has this process.
pub(crate) fn note(args: &LockArgs, process: Pid) -> String {
    args.note.clone().unwrap_or_else(|| {
        let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
        let user = user.map_or_else(|_| String::new(), |user| format!("{user}@"));
        let system = rustix::system::uname();
        format!("{user}{} pid {}", system.nodename().to_string_lossy(), process.as_raw_nonzero())
    })
}

/// Describes an acquisition.
pub(crate) fn describe(
    locks: &LockClient,
    key: &str,
    lock: &LockArgs,
    wait: &WaitArgs,
) -> Result<Acquire> {
    let mut acquire = match wait.permits {
        Some(0) => return Err(Failure::usage("`--permits` is 0; at least one has to be allowed")),
        Some(permits) => locks.semaphore(key, permits),
        None if wait.shared => locks.lock(key).shared(),
        None => locks.lock(key),
    };
    acquire = acquire.metadata(note(lock, getpid()));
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
pub(crate) async fn acquire(
    locks: &LockClient,
    store: &StoreArgs,
    args: &AcquireArgs,
    json: bool,
) -> Result<u8> {
    let owner = OwnerToken::mint()?;
    let acquire = describe(locks, &args.key, &args.lock, &args.wait)?.owner_token(owner);
    // This process ends at once. The lock is that of the script around it.
    let acquire = acquire.metadata(note(&args.lock, getppid().unwrap_or_else(getpid)));
    let mut signals = Signals::new()
        .map_err(|error| Failure::new(71, format!("cannot listen to signals: {error}")))?;
    // Written first. So a lock that is held always has a file by which it can be released.
    let secret = json!({
        "key": args.key,
        "store": label(store),
        "owner": owner.expose(),
        "shared": args.wait.shared,
        "permits": args.wait.permits,
        "ttl_ms": args.lock.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
    });
    write_new(&args.token_file, &secret)?;
    let stopped = async {
        loop {
            let signal = signals.next().await;
            if ends(signal) {
                return stop_waiting(signal);
            }
        }
    };
    let acquired = tokio::select! {
        acquired = acquire.acquire() => acquired.map_err(Failure::from),
        failure = stopped => Err(failure),
    };
    let guard = match acquired {
        Ok(guard) => guard,
        Err(mut failure) => {
            if tokio::time::timeout(LAST_REQUESTS, locks.drain()).await.is_ok() {
                let _ = fs::remove_file(&args.token_file);
            } else {
                let file = args.token_file.display();
                failure.message += &format!("; the lock may be held, and {file} can release it");
            }
            return Err(args.wait.recode(failure));
        }
    };
    let (fencing, ttl) = (guard.fencing_token().map(|token| token.as_u64()), guard.ttl());
    let _ = guard.detach().await;
    if json {
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        say::line(&json!({ "key": args.key, "fencing_token": fencing, "ttl_ms": ttl }).to_string());
    } else {
        say::remark(&format!("acquired `{}` for {}", args.key, say::brief(ttl)));
    }
    Ok(0)
}

fn write_new(path: &Path, secret: &Value) -> Result<()> {
    // `mktemp` makes an empty file that only its owner can read.
    let is_fresh = fs::metadata(path).is_ok_and(|file| {
        file.is_file() && file.len() == 0 && file.permissions().mode() & 0o077 == 0
    });
    let opened = OpenOptions::new().write(true).create_new(!is_fresh).mode(0o600).open(path);
    let written = opened.and_then(|mut file| {
        writeln!(file, "{secret}").inspect_err(|_| drop(fs::remove_file(path)))
    });
    written.map_err(|error| {
        let message = match error.kind() {
            Io::AlreadyExists => format!(
                "the file {} exists; release the lock that it belongs to, or choose a new name",
                path.display()
            ),
            _ => format!("cannot write {}: {error}", path.display()),
        };
        Failure::usage(message)
    })
}

/// Describes the lock that a file belongs to.
fn from_file(locks: &LockClient, store: &StoreArgs, key: &str, path: &Path) -> Result<Acquire> {
    let text = fs::read_to_string(path)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
    let is_none = || Failure::usage(format!("{} is no file of `lockctl acquire`", path.display()));
    let secret: Value = serde_json::from_str(&text).map_err(|_| is_none())?;
    let of = secret["key"].as_str().ok_or_else(is_none)?;
    if of != key {
        let message = format!("the file {} belongs to the key `{of}`", path.display());
        return Err(Failure::usage(message));
    }
    let (theirs, ours) = (secret["store"].as_str().ok_or_else(is_none)?, label(store));
    if theirs != ours {
        let message = format!(
            "the lock of {} is in another store ({theirs}, and not {ours}); give the same `--url` or `--provider` as \
             for `acquire`",
            path.display()
        );
        return Err(Failure::usage(message));
    }
    let owner = secret["owner"].as_str().ok_or_else(is_none)?;
    let owner: OwnerToken = owner.parse().map_err(|_: Error| is_none())?;
    let permits = secret["permits"].as_u64().and_then(|permits| u32::try_from(permits).ok());
    let acquire = match permits {
        Some(permits) => locks.semaphore(key, permits),
        None if secret["shared"] == true => locks.lock(key).shared(),
        None => locks.lock(key),
    };
    let acquire = acquire.owner_token(owner);
    Ok(match secret["ttl_ms"].as_u64() {
        Some(ttl) => acquire.ttl(Duration::from_millis(ttl)),
        None => acquire,
    })
}

/// `lockctl renew`
pub(crate) async fn renew(locks: &LockClient, store: &StoreArgs, args: &RenewArgs) -> Result<u8> {
    let mut acquire = from_file(locks, store, &args.key, &args.token_file)?;
    if let Some(ttl) = args.ttl {
        acquire = acquire.ttl(ttl);
    }
    let guard = acquire.resume().await?;
    say::remark(&format!("renewed `{}` for {}", args.key, say::brief(guard.ttl())));
    let _ = guard.detach().await;
    Ok(0)
}

/// `lockctl release` with the file of `acquire`
pub(crate) async fn release(
    locks: &LockClient,
    store: &StoreArgs,
    key: &str,
    path: &Path,
) -> Result<u8> {
    let resumed = from_file(locks, store, key, path)?.resume().await;
    let released = match resumed {
        Ok(guard) => guard.release().await,
        Err(error) => Err(error),
    };
    match released {
        Err(error) if !error.is_lost() => Err(error.into()),
        released => {
            // The file has no use any more.
            let _ = fs::remove_file(path);
            released.map(|()| 0).map_err(Failure::from)
        }
    }
}
