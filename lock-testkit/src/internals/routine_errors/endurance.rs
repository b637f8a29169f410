//! Holders, a leader and a job on a store that fails a share of all requests at random.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{CancellationToken, Error, Lease, LockClient, LockProvider, Result};
use lock_recipes::{Election, Job, Schedule};
use tokio::time::{Instant, sleep};

use super::{Plan, Routine, Trouble};
use crate::base::concurrent::together;

const FAILING_SHARE: f64 = 0.02;
const REPLICAS: u64 = 3;
const JOB_INTERVAL: Duration = Duration::from_secs(15);

/// Long enough for most holders to renew at least once.
const LONGEST_HOLD: Duration = Duration::from_secs(15);

/// What the replicas have done together.
#[derive(Default)]
struct Record {
    holders: AtomicUsize,
    holds: AtomicUsize,
    terms: AtomicUsize,
    runs: Mutex<Vec<String>>,
}

/// Runs three replicas with default settings for a time, and checks that there is no overlap, no
/// lost lock and no missed run. Returns a summary. `connect` is as for `sweep`.
pub async fn endure<R: Clone, P: LockProvider, G>(
    time: Duration,
    errors: &[Routine<R>],
    connect: impl AsyncFn(Arc<Trouble<R>>) -> (Result<P>, G),
) -> String {
    let mut replicas = Vec::new();
    for seed in 0..REPLICAS {
        let trouble = Arc::new(Trouble::new());
        let rng = fastrand::Rng::with_seed(seed);
        trouble.switch_to(Plan::Random(FAILING_SHARE, errors.to_vec(), rng));
        let (provider, relay) = connect(Arc::clone(&trouble)).await;
        replicas.push((LockClient::new(provider.expect("failed to connect")), trouble, relay));
    }

    let record = Record::default();
    let stop = CancellationToken::new();
    let until = Instant::now() + time;
    let serving = together(replicas.iter().map(async |(locks, ..)| {
        let served = tokio::try_join!(
            hold_repeatedly(locks, &record, until),
            lead(locks, &record, &stop),
            serve(locks, &record, &stop),
        );
        served.expect("a replica failed");
    }));
    let stopping = async {
        sleep(time).await;
        stop.cancel();
    };
    tokio::join!(serving, stopping);

    let runs = locked(&record.runs);
    let due = usize::try_from(time.as_secs() / JOB_INTERVAL.as_secs()).unwrap_or(usize::MAX);
    assert_eq!(BTreeSet::from_iter(&*runs).len(), runs.len(), "a run was repeated: {runs:?}");
    // The last occurrence may be due just before the stop.
    assert!(runs.len() + 1 >= due, "{due} runs were due: {runs:?}");
    assert_eq!(record.terms.load(SeqCst), 1, "the leader changed");

    let ended = Vec::from_iter(replicas.iter().map(|(_, it, _)| it.switch_to(Plan::None)));
    let requests: usize = ended.iter().map(|state| state.requests).sum();
    let failures: usize = ended.iter().map(|state| state.failures).sum();
    let holds = record.holds.load(SeqCst);
    format!("{failures} of {requests} requests failed; {holds} holds, {} runs", runs.len())
}

async fn hold_repeatedly(locks: &LockClient, record: &Record, until: Instant) -> Result<()> {
    while Instant::now() < until {
        let hold = async |lease: Lease| {
            assert_eq!(record.holders.fetch_add(1, SeqCst), 0, "two holders");
            let number = record.holds.fetch_add(1, SeqCst);
            sleep(LONGEST_HOLD.mul_f64((number % 6) as f64 / 5.0)).await;
            record.holders.fetch_sub(1, SeqCst);
            assert!(lease.is_held(), "the lock was lost");
        };
        locks.lock("shared-work").wait_forever().run(hold).await?;
    }
    Ok(())
}

async fn lead(locks: &LockClient, record: &Record, stop: &CancellationToken) -> Result<()> {
    let candidate =
        Election::new(locks, "leader").cancelled_by(stop.clone()).candidate("replica")?;
    let leading = candidate.lead(async |term| {
        record.terms.fetch_add((!stop.is_cancelled()).into(), SeqCst);
        term.over().await;
        Ok::<_, Error>(())
    });
    leading.await.map(drop)
}

async fn serve(locks: &LockClient, record: &Record, stop: &CancellationToken) -> Result<()> {
    let job = Job::builder(locks, "job").cancelled_by(stop.clone(), LONGEST_HOLD).build()?;
    let serving = job.serve(Schedule::every(JOB_INTERVAL), async |run| {
        locked(&record.runs).push(run.occurrence().to_string());
        Ok::<_, Error>(())
    });
    serving.await
}
