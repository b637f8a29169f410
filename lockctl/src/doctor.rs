//! Checking a store's settings, and trying each operation that locks need.

use std::time::{Duration, SystemTime};

use leasehold::backend::{Finding, FindingStatus};
use leasehold::{Capability, Error, Holder, LockClient, OwnerToken};
use lock_core::__private::Topic;
use serde_json::json;
use tokio::time::Instant;

use crate::end::{Failure, Result};
use crate::show::{MAX_AGE, is_marker};
use crate::store::Store;
use crate::{drain, say, text};

/// A slower acquisition adds up noticeably when many clients wait.
const MAX_LATENCY: Duration = Duration::from_millis(50);

/// A larger difference between the clocks makes the displayed times misleading.
const MAX_SKEW: Duration = Duration::from_secs(5);

/// How long a notified waiter may take to get a released lock, on top of the time for its requests.
const MAX_HAND_OVER: Duration = Duration::from_millis(500);

/// The requests of a hand-over take at most as long as this many acquisitions.
const HAND_OVER_REQUESTS: u32 = 4;

/// How long a waiter gets to settle before the release, on top of the time for its requests.
const SETTLE_FOR: Duration = Duration::from_millis(1_500);

/// A waiter's first attempts and its subscription, which may need a new connection, take at most as
/// long as this many acquisitions.
const SETTLE_REQUESTS: u32 = 8;

/// How long to spend counting locks. A page may be empty however many locks follow, because stores
/// scan past idle keys and other data.
const COUNT_FOR: Duration = Duration::from_secs(20);

/// `lockctl doctor`
pub(crate) async fn doctor(store: &Store, json: bool) -> Result<u8> {
    let created = if store.is_missing() { ", which did not exist and was created" } else { "" };
    let store = store.eager();
    // Within one client, a lock would be handed over without waiting on the store.
    let locks = store.connect().await?;
    let other = store.connect().await?;

    let mut problems = 0;
    let mut report = |findings: Vec<Finding>| {
        for finding in findings {
            problems += usize::from(finding.status == FindingStatus::Problem);
            print(&finding, json);
        }
    };

    let kind = locks.info().name();
    let capabilities = locks.capabilities();
    report(vec![
        Finding::fine(format!("connected to {store}{created}")),
        Finding::fine(format!("{kind} supports {capabilities}")),
    ]);
    report(store.findings());
    if !capabilities.has(Capability::CrossProcess) {
        report(vec![Finding::problem(
            "the locks are visible to only one process",
            "Replicas of a service exclude each other only on a store such as Redis or PostgreSQL.",
        )]);
    }

    let settings = locks.examine().await;
    let obstacle = obstacle(&settings);
    let hidden = "the server's settings are unknown, so have an administrator run this check";
    report(or_unknown(settings, hidden).unwrap_or_else(failed("read the server's settings")));

    let key = format!("lockctl/doctor/{}", OwnerToken::mint()?.fingerprint());
    drain(&locks, async {
        if let Some(obstacle) = obstacle {
            let what =
                format!("whether locks work is unknown: no test lock was tried, since {obstacle}");
            return report(vec![Finding::unknown(what)]);
        }
        let tried = try_lock(&locks, &key, store.is_cluster()).await;
        report(tried.unwrap_or_else(failed("use a test lock")));
        report(try_waiting(&locks, &other, &key).await.unwrap_or_else(failed("wait for a lock")));

        let counted = check_locks(&locks, COUNT_FOR).await;
        let hidden =
            "the held locks are unknown, so run `lockctl list` as a user who may list them";
        report(or_unknown(counted, hidden).unwrap_or_else(failed("list the locks")));
    })
    .await;

    if problems == 0 { Ok(0) } else { Err(Failure::new(1, format!("problems found: {problems}"))) }
}

/// Returns the reason not to try a test lock, if there is one.
///
/// No lock is written to a bucket whose server has just been refused. A Kubernetes Role that names
/// its Leases allows no test lock. If the checks timed out, the user may have such a Role, so a
/// denial would not show that a permission is missing.
fn obstacle(settings: &leasehold::Result<Vec<Finding>>) -> Option<&'static str> {
    match settings {
        Ok(findings) => findings.iter().find_map(|finding| match finding.topic {
            Some(Topic::UnsafeServer) => Some("the server is unsafe"),
            Some(Topic::NamedLeases) => Some("it needs another key"),
            _ => None,
        }),
        Err(error) => error.is_unavailable().then_some("the checks did not finish"),
    }
}

/// Returns whether the store bills each request. Such a store is slow even when it is healthy, and
/// its waiters poll, so its latency is reported but not judged.
fn is_cloud(locks: &LockClient) -> bool {
    matches!(locks.info().name(), "dynamodb" | "s3" | "azure" | "gcs")
}

fn print(finding: &Finding, json: bool) {
    let (status, label, color) = match finding.status {
        FindingStatus::Fine => ("fine", "ok  ", 32),
        FindingStatus::Problem => ("problem", "warn", 31),
        _ => ("unknown", "?   ", 33),
    };
    if json {
        let Finding { what, advice, .. } = finding;
        return say::json(&json!({ "status": status, "what": what, "advice": advice }));
    }

    say::raw(
        format!("{}  {}\n", say::styled(label, color), text::escape(&finding.what)).as_bytes(),
    );
    if let Some(advice) = &finding.advice {
        say::line(&format!("      {advice}"));
    }
}

/// Reports a denied check as `unknown`, since locks may work without the permission that it needs.
fn or_unknown(
    checked: leasehold::Result<Vec<Finding>>,
    unknown: &str,
) -> leasehold::Result<Vec<Finding>> {
    match checked {
        Err(error) if error.is_denied() => {
            Ok(vec![Finding::unknown(format!("{unknown}: {error:#}"))])
        }
        checked => checked,
    }
}

fn failed(action: &'static str) -> impl FnOnce(Error) -> Vec<Finding> {
    move |error| {
        let advice = if error.is_denied() {
            "The user lacks a permission. The store's page in the manual lists the required ones."
        } else if error.is_unavailable() {
            "The store is down, busy or distant. If the link is slow, raise `--request-timeout`."
        } else {
            "Features that depend on this will not work."
        };
        vec![Finding::problem(format!("failed to {action}: {error:#}"), advice)]
    }
}

/// Acquires, renews, inspects and releases a lock, and checks the latency and the store's clock.
async fn try_lock(
    locks: &LockClient,
    key: &str,
    is_cluster: bool,
) -> leasehold::Result<Vec<Finding>> {
    let mut times = Vec::new();
    let mut skew = None;
    let can_inspect = locks.capabilities().has(Capability::Inspect);
    let wall_time =
        || locks.clock().wall_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();

    // A bucket can need a second for each write.
    let rounds = if is_cloud(locks) { 3 } else { 10 };
    for _ in 0..rounds {
        let started = Instant::now();
        let before = wall_time();
        let guard = locks.lock(key).try_acquire().await?;
        let after = wall_time();
        times.push(started.elapsed());
        guard.renew().await?;

        // A fencing token is read as the store's time in microseconds. The exception is a store
        // that records the holder's time, since it has no clock of its own to put into tokens.
        let has_no_clock = !can_inspect
            || locks.inspect(key).await?.holder().and_then(Holder::acquired_at).is_some();
        let timestamp = guard.fencing_token().filter(|_| !has_no_clock);
        let store_time = timestamp.map(|token| Duration::from_micros(token.as_u64()));
        // The store read its clock at some point during the acquisition.
        skew = store_time.map(|time| before.saturating_sub(time).max(time.saturating_sub(after)));

        guard.release().await?;
    }

    let inspected = if can_inspect { ", inspected" } else { "" };
    let mut findings = vec![
        Finding::fine(format!("locks can be acquired, renewed{inspected} and released")),
        judge_latency(locks, &mut times),
    ];
    // Another party's store may count its tokens instead.
    let skew = skew.filter(|skew| *skew < MAX_AGE);
    findings.extend(skew.map(|skew| judge_skew(locks, skew, is_cluster)));
    Ok(findings)
}

/// Reports on the times that the acquisitions took, of which there must be at least one.
fn judge_latency(locks: &LockClient, times: &mut [Duration]) -> Finding {
    times.sort_unstable();
    let median = times[times.len() / 2];
    let max = times[times.len() - 1];

    let latency = format!("acquiring takes {median:.1?} (median), and at most {max:.1?}");
    if median < MAX_LATENCY || is_cloud(locks) {
        Finding::fine(latency)
    } else {
        Finding::problem(latency, "The store is distant or busy, which delays every hand-over.")
    }
}

fn judge_skew(locks: &LockClient, skew: Duration, is_cluster: bool) -> Finding {
    if skew >= MAX_SKEW {
        Finding::problem(
            format!("the store's clock differs from this host's by {}", say::brief(skew)),
            "Locks do not depend on this, but the displayed times do. Synchronize both clocks \
             with NTP.",
        )
    } else if locks.info().name() == "quorum" {
        // The client proposes the token, and a node whose clock is behind accepts it.
        Finding::unknown(
            "the nodes' clocks are unknown; check on each node that NTP synchronizes it",
        )
    } else if is_cluster {
        // The token came from the master that serves the test key.
        Finding::unknown(
            "one master's clock agrees with this host's, but the others are unknown; check on each \
             node that NTP synchronizes it",
        )
    } else {
        Finding::fine("the store's clock agrees with this host's")
    }
}

/// Measures how soon a waiting client gets a lock that another one releases.
async fn try_waiting(
    locks: &LockClient,
    other: &LockClient,
    key: &str,
) -> leasehold::Result<Vec<Finding>> {
    let started = Instant::now();
    let guard = locks.lock(key).acquire().await?;
    let latency = started.elapsed();
    let hold = (SETTLE_FOR + latency * SETTLE_REQUESTS).min(guard.ttl() / 2);

    let holder = async {
        tokio::time::sleep(hold).await;
        let now = Instant::now();
        guard.release().await.map(|()| now)
    };
    let waiter = async {
        let guard = other.lock(key).acquire().await?;
        let now = Instant::now();
        guard.release().await.map(|()| now)
    };
    let (released, acquired) = tokio::join!(holder, waiter);
    let delay = acquired?.saturating_duration_since(released?);

    let what = format!("a waiter gets a released lock after {delay:.1?}");
    let is_prompt = delay < MAX_HAND_OVER + latency * HAND_OVER_REQUESTS;
    let finding = if is_prompt || is_cloud(locks) {
        Finding::fine(what)
    } else if other.capabilities().has(Capability::Hints) {
        Finding::problem(
            what,
            "The store has notifications, but none arrived in time. It may be busy, or this user \
             may not be allowed to use them.",
        )
    } else {
        Finding::problem(what, "Waiters poll, because this store has no notifications.")
    };
    Ok(vec![finding])
}

/// Counts the held locks for up to `limit`, and reports semaphores with conflicting limits.
async fn check_locks(locks: &LockClient, limit: Duration) -> leasehold::Result<Vec<Finding>> {
    if !locks.capabilities().has(Capability::List) {
        return Ok(Vec::new());
    }

    // Listing reads a whole table, or every idle record in a bucket, and each page is billed.
    let is_billed = is_cloud(locks);
    let mut listing = locks.list("");
    let mut held = 0;
    let mut findings = Vec::new();
    let started = Instant::now();
    while let Some(page) = listing.next_page().await? {
        if started.elapsed() >= limit {
            findings.push(Finding::fine(format!(
                "locks that are held now: at least {held} (stopped counting after {}; `lockctl \
                 list` shows all)",
                say::brief(limit)
            )));
            return Ok(findings);
        }

        for (key, occupancy) in page {
            held += usize::from(!is_marker(&key, &occupancy));
            let limits = occupancy.limits();
            if limits.len() > 1 {
                let limits: Vec<_> = limits.iter().map(|limit| limit.get().to_string()).collect();
                findings.push(Finding::problem(
                    format!("the holders of `{key}` have different limits: {}", limits.join(", ")),
                    "Clients disagree on the number of permits, as can happen during a deployment. \
                     Configure the same limit everywhere.",
                ));
            }
        }

        if is_billed {
            let what = format!("locks that are held now: at least {held} (only one page was read)");
            findings.push(Finding::fine(what));
            return Ok(findings);
        }
    }

    findings.push(Finding::fine(format!("locks that are held now: {held}")));
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use leasehold::ErrorKind;
    use leasehold::clock::TokioClock;
    use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The memory store counts tokens from 1, so its clock seems to stand at the Unix epoch.
    async fn clock_finding(ahead: Duration, faults: &Faults, is_cluster: bool) -> String {
        let clock = TokioClock::starting_at(SystemTime::UNIX_EPOCH + ahead);
        let locks = LockClient::builder(faults.around(MemoryProvider::new())).clock(clock);
        let locks = locks.request_timeout(10 * SECOND).build().unwrap();
        try_lock(&locks, "k", is_cluster).await.unwrap().pop().unwrap().what
    }

    #[tokio::test(start_paused = true)]
    async fn slow_responses_are_not_clock_skew() {
        let is_cluster = false;
        for verb in [Verb::TryAcquire, Verb::Renew, Verb::Inspect, Verb::Release] {
            let faults = Faults::new();
            faults.next(verb, 9, Fault::DelayAnswer(Duration::ZERO));
            faults.next(verb, 1, Fault::DelayAnswer(6 * SECOND));
            let finding = clock_finding(Duration::ZERO, &faults, is_cluster).await;
            assert!(finding.contains("clock agrees"), "{verb:?}: {finding}");
        }
        for is_cluster in [false, true] {
            let finding = clock_finding(SECOND * 13 / 2, &Faults::new(), is_cluster).await;
            assert!(finding.ends_with("differs from this host's by 6 s"), "{finding}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn counted_tokens_are_not_clock_skew() {
        let is_cluster = false;
        let finding = clock_finding(5 * MAX_AGE, &Faults::new(), is_cluster).await;
        assert!(!finding.contains("clock"), "{finding}");
    }

    async fn waiting_advice(faults: &Faults) -> Option<String> {
        let store = MemoryProvider::builder().poll_interval(10 * SECOND).build();
        let client = || LockClient::new(faults.around(store.clone()));
        try_waiting(&client(), &client(), "k").await.unwrap().remove(0).advice
    }

    #[tokio::test(start_paused = true)]
    async fn slow_responses_are_not_polling() {
        for latency in [300, 600, 1_000, 1_900].map(Duration::from_millis) {
            let faults = Faults::new();
            for verb in [Verb::TryAcquire, Verb::Subscribe, Verb::Release] {
                faults.always(verb, Fault::Late(latency));
            }
            assert_eq!(waiting_advice(&faults).await, None, "{latency:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_notifications_are_reported() {
        let faults = Faults::new();
        faults.always(Verb::Subscribe, Fault::MuteSubscription);
        assert!(waiting_advice(&faults).await.unwrap().contains("none arrived in time"));
    }

    #[test]
    fn checks_that_timed_out_lead_to_no_verdict_on_permissions() {
        let error = |kind| Error::new(kind, "no findings");
        assert!(obstacle(&Err(error(ErrorKind::Unavailable))).is_some());
        assert_eq!(obstacle(&Err(error(ErrorKind::Denied))), None);
        let advice = failed("check")(error(ErrorKind::Unavailable)).remove(0).advice.unwrap();
        assert!(advice.contains("--request-timeout"), "{advice}");
    }

    /// Redis returns a page per thousand keys, whether or not they are locks.
    #[cfg(feature = "redis")]
    #[tokio::test]
    async fn counts_every_lock_or_says_that_it_stopped() {
        let server = lock_harness::redis::Server::start();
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
