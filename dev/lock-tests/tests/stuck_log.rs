//! Renewals while the `tracing` subscriber blocks or panics. This is a separate test binary because
//! it needs the global subscriber.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "client/real_time.rs"]
mod real_time;

use std::future::{pending, ready};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::clock::SystemClock;
use lock_core::{Acquire, LockClient};
use lock_memory::MemoryProvider;
use lock_recipes::LockSet;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use real_time::{TICK, TIMEOUT, block_until, block_until_renewed, hooked_client, lock, runtime};

/// The subscriber waits for this, as it would for `stdout`.
static OUTPUT: Mutex<()> = Mutex::new(());
static LINES: Mutex<Vec<(ThreadId, String)>> = Mutex::new(Vec::new());

struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut line), event).unwrap();
        assert!(!line.contains("poison"), "the subscriber panics");
        if line.contains("slow") {
            thread::sleep(5 * TICK);
        }

        drop(OUTPUT.lock());
        LINES.lock().unwrap().push((thread::current().id(), line));
    }
}

/// Gives one test at a time an empty log.
fn begin() -> MutexGuard<'static, ()> {
    static TURN: LazyLock<Mutex<()>> = LazyLock::new(|| {
        let filter = Targets::new().with_default(LevelFilter::TRACE);
        let filter = filter.with_target("hidden", LevelFilter::OFF);
        let subscriber = tracing_subscriber::registry().with(Recorder.with_filter(filter));
        tracing::subscriber::set_global_default(subscriber).unwrap();
        Mutex::default()
    });

    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    LINES.lock().unwrap().clear();
    turn
}

fn count(text: &str) -> usize {
    LINES.lock().unwrap().iter().filter(|(_, line)| line.contains(text)).count()
}

fn client() -> LockClient {
    LockClient::new(MemoryProvider::builder().clock(SystemClock).build())
}

/// Covers G3.
#[test]
fn stuck_subscriber_stops_no_renewal_and_costs_bounded_memory() {
    const FLOOD: usize = 10_000;

    let _turn = begin();
    let must_flood = Arc::new(AtomicBool::new(false));
    let floods = Arc::clone(&must_flood);
    let in_backend = move || {
        tracing::debug!("a driver's line");
        if floods.swap(false, SeqCst) {
            (0..FLOOD).for_each(|_| tracing::warn!("flood"));
        }
        ready(())
    };
    let blocked = runtime();
    let guard = blocked.block_on(lock(in_backend).acquire()).unwrap();

    let output = OUTPUT.lock();
    must_flood.store(true, SeqCst);
    block_until_renewed(&guard);
    blocked.block_on(async { tokio::time::timeout(TIMEOUT, client().drain()).await }).unwrap();
    drop(output);

    block_until(|| count("because the log was too slow") > 0);
    assert!((1..FLOOD / 2).contains(&count("flood")));
}

/// Covers G3.
#[test]
fn renewal_does_not_block_a_running_runtime_on_the_subscriber() {
    let _turn = begin();
    let home = runtime();
    let ours = thread::current().id();
    let (sender, mut threads) = tokio::sync::mpsc::unbounded_channel();
    let report = move || {
        tracing::debug!("a driver's line");
        let _ = sender.send(thread::current().id());
        ready(())
    };

    let _guard = home.block_on(lock(report).acquire()).unwrap();
    LINES.lock().unwrap().clear();
    home.block_on(async { while threads.recv().await != Some(ours) {} });

    block_until(|| count("a driver's line") > 0 && count("renewed") > 0);
    assert!(LINES.lock().unwrap().iter().all(|(thread, _)| *thread != ours));
}

/// Covers G3.
#[test]
fn drain_flushes_lines_with_their_fields_despite_a_panic() {
    let _turn = begin();
    let renewals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&renewals);
    let in_backend = move || {
        if counted.load(SeqCst) == 0 {
            tracing::warn!("poison");
            tracing::warn!(target: "hidden", "filtered");
            // This is how a record of the `log` crate arrives.
            tracing::warn!(target: "log", { "log.target" = "hidden" }, "filtered");
            tracing::warn!(text = "a", shown = %"b", number = 1, yes = true, "slow");
        }
        counted.fetch_add(1, SeqCst);
        ready(())
    };

    let blocked = runtime();
    let guard = blocked.block_on(lock(in_backend).acquire()).unwrap();
    block_until(|| renewals.load(SeqCst) > 0);
    blocked.block_on(client().drain());
    assert_eq!(count(r#"slow text="a" shown=b number=1 yes=true"#), 1);
    assert_eq!(count("filtered"), 0);
    block_until_renewed(&guard);
}

/// Creates a client whose renewals fail, and log a slow line before that.
fn doomed_client() -> LockClient {
    hooked_client(|| async {
        tracing::warn!("slow");
        panic!("the backend fails");
    })
}

/// Makes a lock count as lost when its first renewal fails.
fn fragile(lock: Acquire) -> Acquire {
    lock.renew_every(TICK).max_renewal_failures(NonZeroU32::MIN)
}

/// Covers G2.
#[test]
fn loss_is_logged_once_before_run_or_drain_returns() {
    let _turn = begin();
    runtime().block_on(async {
        let locks = doomed_client();
        let guard = fragile(locks.lock("guard")).acquire().await.unwrap();
        assert!(guard.lost().await.is_some());
        locks.drain().await;
        assert_eq!(count("lost provider="), 1);

        let lock = fragile(locks.lock("lock"));
        assert!(lock.run(|_| pending::<()>()).await.unwrap_err().is_lost());
        assert_eq!(count("lost provider="), 2);

        let set = LockSet::new(&locks, ["set"]).each(fragile);
        assert!(set.run(|_| pending::<()>()).await.unwrap_err().is_lost());
        assert_eq!(count("lost provider="), 3);

        drop(guard);
        locks.drain().await;
        assert_eq!(count("lost provider="), 3);
    });
}

/// A loop that selects on a new `lost()` each time would otherwise go on working.
///
/// Covers G2.
#[test]
fn loss_is_ready_at_the_first_poll_while_the_subscriber_is_stuck() {
    let _turn = begin();
    let home = runtime();
    let locks = doomed_client();
    let set = LockSet::new(&locks, ["k"]).each(|lock| fragile(lock).renew_every(50 * TICK));
    let set = home.block_on(set.acquire()).unwrap();

    let output = OUTPUT.lock();
    let logged = count("lost provider=");
    block_until(|| !set.is_held());
    home.block_on(async {
        assert!(set.leases()[0].lost().now_or_never().flatten().is_some());
        assert!(set.lost().now_or_never().is_some());
    });
    assert_eq!(count("lost provider="), logged);

    drop(output);
    block_until(|| count("lost provider=") == 1);
}

#[test]
fn memory_store_logs_in_order_on_the_callers_thread() {
    let _turn = begin();
    runtime().block_on(async {
        tokio::time::pause();
        let locks = LockClient::new(MemoryProvider::new());
        let work = async |_| tokio::time::sleep(Duration::from_secs(12)).await;
        locks.lock("own").run(work).await.unwrap();
    });

    let lines = LINES.lock().unwrap().clone();
    let ours = lines.iter().filter(|(thread, _)| *thread == thread::current().id());
    let words = ours.filter_map(|(_, line)| line.split(' ').next());
    let words: Vec<_> =
        words.filter(|word| ["holding", "renewed", "released"].contains(word)).collect();
    assert_eq!(words, ["holding", "renewed", "released"]);
}
