//! What every store with a login must do when its user is retired, its credential source hangs, or
//! its server is down.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::connection::{CredentialSource, Credentials};
use lock_core::{LockClient, LockGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Long enough for a renewal on a loaded machine.
const TTL: Duration = Duration::from_secs(20);

const OUTAGE: Duration = Duration::from_secs(30);
const CALLERS: usize = 40;

/// A credential source that the cases control.
#[derive(Default)]
struct Vault {
    current: Mutex<Credentials>,
    hangs: AtomicBool,
    calls: AtomicU64,
}

fn vault(first: &Credentials) -> (Arc<Vault>, CredentialSource) {
    let vault = Arc::new(Vault { current: Mutex::new(first.clone()), ..Vault::default() });
    let shared = Arc::clone(&vault);
    let source = CredentialSource::from_fn(move |_| {
        let vault = Arc::clone(&shared);
        async move {
            vault.calls.fetch_add(1, SeqCst);
            if vault.hangs.load(SeqCst) {
                pending::<()>().await;
            }
            Ok::<_, ()>(vault.current.lock().unwrap().clone())
        }
    });
    (vault, source.with_timeout(3 * TTL))
}

/// Runs the cases concurrently.
///
/// `connect` returns a client, and a switch that closes and refuses its connections. `retire` takes
/// all permissions from the user `old`, but leaves its connections open.
pub async fn check<S: Fn(bool)>(
    connect: impl AsyncFn(CredentialSource) -> (LockClient, S),
    [old, new]: [Credentials; 2],
    retire: impl AsyncFnOnce(),
) {
    let (retiring, source) = vault(&old);
    let (locks, _switch) = connect(source).await;
    let guard = hold(&locks, "retired").await;
    *retiring.current.lock().unwrap() = new.clone();
    retire().await;

    let (hanging, source) = vault(&new);
    let (hanging_locks, set_hanging_offline) = connect(source).await;
    let (counting, source) = vault(&new);
    let (counting_locks, set_counting_offline) = connect(source).await;

    let hang = async {
        let guard = hold(&hanging_locks, "hanging").await;
        hanging.hangs.store(true, SeqCst);
        set_hanging_offline(true);
        sleep(Duration::from_millis(100)).await;
        set_hanging_offline(false);
        expect_kept(guard, "its credential source hangs").await;
    };
    let outage = async {
        set_counting_offline(true);
        expect_few_calls(&counting_locks, &counting).await;
    };
    tokio::join!(expect_kept(guard, "its user is retired"), hang, outage);
}

async fn hold(locks: &LockClient, key: &str) -> LockGuard {
    locks.lock(key).ttl(TTL).acquire().await.expect("failed to acquire a free key")
}

async fn expect_kept(guard: LockGuard, when: &str) {
    if let Ok(loss) = tokio::time::timeout(TTL + TTL / 4, guard.lost()).await {
        panic!("a holder should keep its lock while {when}, but lost it: {loss:?}");
    }
}

async fn expect_few_calls(locks: &LockClient, vault: &Vault) {
    let began = Instant::now();
    let before = vault.calls.load(SeqCst);
    let call = |number| {
        let lock = locks.lock(format!("outage-{number}"));
        async move {
            while began.elapsed() < OUTAGE {
                drop(lock.clone().try_acquire().await);
                sleep(Duration::from_millis(500)).await;
            }
        }
    };
    let _callers: JoinSet<_> = (0..CALLERS).map(call).collect();
    sleep(OUTAGE).await;
    let calls = vault.calls.load(SeqCst) - before;
    assert!((1..=OUTAGE.as_secs()).contains(&calls), "the source was called {calls} times");
}
