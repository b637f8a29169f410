//! Tries everything that a lock needs, and says what is wrong and what to do.

use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, Instant, SystemTime};

use leasehold::backend::Finding;
use leasehold::recipes::REMEMBERED;
use leasehold::{Capability, Error, Holder, LockClient, OwnerToken};
use serde_json::json;

use crate::end::{Failure, Result};
use crate::say;

/// A round trip that is longer costs a lot of time when many wait.
const SLOW: Duration = Duration::from_millis(50);

/// Clocks that differ by more confuse people who read times.
const SKEW: Duration = Duration::from_secs(5);

/// How long a waiter that is notified needs at most to get a free lock.
const NOTIFIED: Duration = Duration::from_millis(500);

/// How long to spend counting locks. A page may be empty however many locks follow, because stores
/// scan past idle keys and other data.
const COUNT_FOR: Duration = Duration::from_secs(20);

/// `lockctl doctor`, with two clients, because one hands its locks over by itself
pub(crate) async fn doctor(locks: &LockClient, other: &LockClient, json: bool) -> Result<u8> {
    let mut is_well = true;
    let mut tell = |finding: Finding| {
        is_well &= finding.advice.is_none();
        if json {
            say::line(&json!({ "what": finding.what, "advice": finding.advice }).to_string());
        } else {
            show(&finding);
        }
    };
    let capabilities = locks.capabilities();
    tell(Finding::fine(format!("connected to {}, which has {capabilities}", locks.info().name())));
    if !capabilities.has(Capability::CrossProcess) {
        tell(Finding::problem(
            "the locks are seen by one process alone",
            "Replicas of a service exclude each other only on a store such as Redis or PostgreSQL.",
        ));
    }
    locks
        .examine()
        .await
        .unwrap_or_else(failed("the settings of the server"))
        .into_iter()
        .for_each(&mut tell);
    let key = format!("lockctl/doctor/{}", OwnerToken::mint()?.fingerprint());
    for findings in [
        try_verbs(locks, &key).await.unwrap_or_else(failed("acquiring, renewing and releasing")),
        try_waiting(locks, other, &key).await.unwrap_or_else(failed("waiting for a lock")),
        check_locks(locks, COUNT_FOR).await.unwrap_or_else(failed("listing locks")),
    ] {
        findings.into_iter().for_each(&mut tell);
    }
    if is_well { Ok(0) } else { Err(Failure::new(1, "something can be improved")) }
}

fn show(finding: &Finding) {
    let has_colours = stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let colour = |text: &str, code| {
        if has_colours { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    };
    match &finding.advice {
        None => say::line(&format!("{}  {}", colour("ok  ", 32), finding.what)),
        Some(advice) => {
            say::line(&format!("{}  {}", colour("look", 31), finding.what));
            say::line(&format!("      {advice}"));
        }
    }
}

fn failed(what: &'static str) -> impl FnOnce(Error) -> Vec<Finding> {
    move |error| {
        let advice = if error.is_denied() {
            "The user of this URL lacks a permission. The README of the store lists them."
        } else {
            "Without it, some of what the store can do is missing."
        };
        vec![Finding::problem(format!("{what} fails: {error:#}"), advice)]
    }
}

/// Takes a lock through its life.
async fn try_verbs(locks: &LockClient, key: &str) -> leasehold::Result<Vec<Finding>> {
    let mut times = Vec::new();
    let mut skew = None;
    for _ in 0..10 {
        let began = Instant::now();
        let guard = locks.lock(key).try_acquire().await?;
        times.push(began.elapsed());
        skew = guard.fencing_token().map(|token| Duration::from_micros(token.as_u64()));
        guard.renew().await?;
        locks.inspect(key).await?;
        guard.release().await?;
    }
    times.sort_unstable();
    let (half, most) = (times[times.len() / 2], times[times.len() - 1]);
    let took = format!("acquiring takes {half:.1?}, and {most:.1?} at most");
    let mut all = vec![
        Finding::fine("locks can be acquired, renewed, inspected and released"),
        if half < SLOW {
            Finding::fine(took)
        } else {
            Finding::problem(
                took,
                "The store is far away or busy. Each change of the holder takes longer by that.",
            )
        },
    ];
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    if let Some(theirs) = skew {
        let skew = theirs.abs_diff(now);
        all.push(if skew < SKEW {
            Finding::fine("the clocks of the store and of this host agree")
        } else {
            Finding::problem(
                format!("the clocks of the store and of this host differ by {}", say::brief(skew)),
                "Locks do not depend on it, but the times that people read do. Set the clocks by NTP.",
            )
        });
    }
    Ok(all)
}

/// Lets one wait for another.
async fn try_waiting(
    locks: &LockClient,
    other: &LockClient,
    key: &str,
) -> leasehold::Result<Vec<Finding>> {
    let guard = locks.lock(key).acquire().await?;
    let released = async {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let now = Instant::now();
        guard.release().await.map(|()| now)
    };
    let waiter = async {
        let guard = other.lock(key).acquire().await?;
        let now = Instant::now();
        guard.release().await.map(|()| now)
    };
    let (released, got) = tokio::join!(released, waiter);
    let took = got?.saturating_duration_since(released?);
    let what = format!("a waiter gets a free lock after {took:.1?}");
    Ok(vec![if took < NOTIFIED {
        Finding::fine(what)
    } else {
        Finding::problem(what, "Waiters poll, because this store or this user cannot be notified.")
    }])
}

/// Counts the held locks for up to `limit`, and reports semaphores with conflicting limits.
async fn check_locks(locks: &LockClient, limit: Duration) -> leasehold::Result<Vec<Finding>> {
    let (mut listing, mut held, mut all) = (locks.list(""), 0, Vec::new());
    let began = Instant::now();
    while let Some(page) = listing.next_page().await? {
        if began.elapsed() >= limit {
            all.push(Finding::fine(format!(
                "locks that are held now: at least {held} (stopped counting after {}; `lockctl \
                 list` shows all)",
                say::brief(limit)
            )));
            return Ok(all);
        }
        for (key, occupancy) in page {
            let is_note = |one: &Holder| one.metadata().as_bytes() == REMEMBERED.as_bytes();
            held += usize::from(!occupancy.holders().iter().all(is_note));
            let limits = occupancy.limits();
            if limits.len() > 1 {
                let limits: Vec<_> = limits.iter().map(|limit| limit.get().to_string()).collect();
                all.push(Finding::problem(
                    format!("the holders of `{key}` have different limits: {}", limits.join(", ")),
                    "Clients disagree how many may hold it, as during a deployment. Give all of them the same limit.",
                ));
            }
        }
    }
    all.push(Finding::fine(format!("locks that are held now: {held}")));
    Ok(all)
}

#[cfg(test)]
#[cfg(feature = "redis")]
mod tests {
    use lock_harness::redis::Server;

    use super::*;

    /// Redis returns a page per thousand keys, whether or not they are locks.
    #[tokio::test]
    async fn counts_every_lock_or_says_that_it_stopped() {
        let server = Server::start();
        server.send(&["EVAL", "for n = 1, 100000 do redis.call('SET', n, '') end", "0"]);
        let locks = leasehold::connect(&server.url()).await.unwrap();
        let mut guards = Vec::new();
        for number in 0..10 {
            let lock = locks.lock(format!("k{number}")).ttl(Duration::from_secs(600));
            guards.push(lock.acquire().await.unwrap());
        }
        let count = async |limit| check_locks(&locks, limit).await.unwrap().remove(0).what;
        assert_eq!(count(Duration::MAX).await, "locks that are held now: 10");
        assert!(count(Duration::ZERO).await.contains("at least 0 (stopped counting"));
    }
}
