//! Fails each request of each common call in turn, with each error.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{Error, ErrorKind, LockClient, LockProvider, Result};
use lock_recipes::{Once, Run};
use tokio::sync::Semaphore;

use super::{Plan, Routine, State, Trouble};
use crate::base::concurrent::together;

/// The TTL and the request timeout, so that a slow machine changes no outcome.
const PATIENCE: Duration = Duration::from_secs(60);

/// How many cases run at once. Most of their time goes into pauses.
const CONCURRENT_CASES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Connect,
    Attempt,
    Run,
    Once,
    List,
}

/// Checks that one error changes no outcome, unless it leaves a write ambiguous. Returns the number
/// of cases.
///
/// `connect` connects through a relay that obeys the trouble. It also returns whatever keeps that
/// relay running.
pub async fn sweep<R: Clone + Debug, P: LockProvider, G>(
    errors: &[Routine<R>],
    connect: impl AsyncFn(Arc<Trouble<R>>) -> (Result<P>, G),
) -> usize {
    let slots = Semaphore::new(CONCURRENT_CASES);
    let cases = AtomicUsize::new(0);
    let failures = Mutex::new(Vec::new());
    let try_case = async |call: Call, plan: Plan<R>| {
        let _slot = slots.acquire().await;
        let description = format!("{call:?}, {plan:?}");
        let name = format!("case-{}-", cases.fetch_add(1, Ordering::Relaxed));
        let result = run_case(call, plan, &name, &connect).await;
        let report = |error: &Error| locked(&failures).push(format!("{description}: {error:#}"));
        result.inspect_err(report).unwrap_or(0)
    };

    let calls = [Call::Connect, Call::Attempt, Call::Run, Call::Once, Call::List];
    together(calls.map(async |call| {
        let requests = try_case(call, Plan::None).await;
        assert!(requests > 0, "{call:?} sent no request: {:?}", locked(&failures));
        let plans = (0..requests)
            .flat_map(|index| errors.iter().map(move |error| Plan::One(index, error.clone())));
        together(plans.map(async |plan| _ = try_case(call, plan).await)).await;
    }))
    .await;

    let cases = cases.into_inner() - calls.len();
    let failures = locked(&failures);
    assert!(failures.is_empty(), "{} of {cases} cases failed: {failures:#?}", failures.len());
    cases
}

/// Makes a call on keys that start with `name`, and returns how many requests it took.
async fn run_case<R: Clone, P: LockProvider, G>(
    call: Call,
    plan: Plan<R>,
    name: &str,
    connect: impl AsyncFn(Arc<Trouble<R>>) -> (Result<P>, G),
) -> Result<usize> {
    let trouble = Arc::new(Trouble::new());
    if call == Call::Connect {
        trouble.switch_to(plan);
        let (provider, _relay) = connect(Arc::clone(&trouble)).await;
        return provider.map(|_| trouble.switch_to(Plan::None).requests);
    }

    let (provider, _relay) = connect(Arc::clone(&trouble)).await;
    let locks = LockClient::builder(provider?).ttl(PATIENCE).request_timeout(PATIENCE).build()?;
    let key = format!("{name}k");
    let once = Once::new(&locks, format!("{name}once"), PATIENCE)?;
    let listed = match call {
        Call::List => Some(locks.lock(&*key).try_acquire().await?),
        _ => None,
    };

    trouble.switch_to(plan);
    let runs = AtomicUsize::new(0);
    let work = async |_| Ok::<_, Error>(runs.fetch_add(1, Ordering::Relaxed));
    let result = match call {
        Call::Attempt => attempt(&locks, &key).await,
        Call::Run => locks.lock(&*key).run(work).await.map(drop),
        Call::Once => once.run("k", work).await.map(drop),
        Call::Connect | Call::List => list(&locks, name, &key).await,
    };
    let State { requests, is_ambiguous, .. } = trouble.switch_to(Plan::None);

    // The client cleans up after an ambiguous write in the background.
    match result {
        Err(error) if !is_ambiguous || !error.is_unavailable() => return Err(error),
        _ if is_ambiguous => locks.drain().await,
        _ => {}
    }

    match call {
        Call::Once => {
            let has_run = runs.load(Ordering::Relaxed) == 1;
            expect(has_run || is_ambiguous, "the work was skipped")?;
            let again = once.run("k", work).await?;
            expect(matches!(again, Run::Done(_)) != has_run, "the work did not run exactly once")?;
        }
        Call::Run => expect(runs.into_inner() == 1, "the work did not run")?,
        _ => {}
    }

    match listed {
        Some(guard) => guard.release().await?,
        None => expect(locks.inspect(&key).await?.is_free(), "the key stayed locked")?,
    }
    Ok(requests)
}

async fn attempt(locks: &LockClient, key: &str) -> Result<()> {
    locks.lock(key).try_acquire().await?.release().await
}

async fn list(locks: &LockClient, prefix: &str, held: &str) -> Result<()> {
    let mut listing = locks.list(prefix);
    let mut keys = Vec::new();
    while let Some(page) = listing.next_page().await? {
        keys.extend(page.iter().map(|(key, _)| key.to_string()));
    }
    expect(keys == [held], "the listing is wrong")
}

fn expect(is_true: bool, otherwise: &'static str) -> Result<()> {
    if is_true { Ok(()) } else { Err(Error::new(ErrorKind::Invalid, otherwise)) }
}
