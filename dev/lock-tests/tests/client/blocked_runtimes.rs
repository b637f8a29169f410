//! Renewals with the system clock, while the runtime that acquired the lock is blocked.
//!
//! A current-thread runtime between calls of `block_on` stands in for every kind of blocking.

use std::assert_matches;
use std::future::{pending, ready};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use lock_core::clock::SystemClock;
use lock_core::connection::{CredentialSource, Credentials, Login};
use lock_core::loss::Loss;
use lock_core::{Acquire, Error, ErrorKind, Lease, LockClient, Result};
use lock_memory::MemoryProvider;
use tokio::runtime::{Builder, Handle};

use crate::real_time::{
    TICK, TIMEOUT, block_until, block_until_renewed, fallible_lock, lock, runtime,
};

/// Covers G3.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn renewals_continue_while_the_only_worker_is_blocked() {
    let work = lock(|| ready(())).run(async |lease| block_until_renewed(&lease));
    tokio::spawn(work).await.unwrap().unwrap();
}

/// Covers G3.
#[test]
fn renewal_that_is_stuck_on_the_blocked_runtime_is_retried() {
    let runtime = runtime();
    let (started, has_started) = tokio::sync::watch::channel(false);
    let hang_once = move || {
        let is_first = !started.send_replace(true);
        async move {
            if is_first {
                pending::<()>().await;
            }
        }
    };

    let guard = runtime.block_on(lock(hang_once).acquire()).unwrap();
    runtime.block_on(has_started.clone().wait_for(|yes| *yes)).unwrap();
    block_until_renewed(&guard);
}

/// The runtime's connections may be the only ones that the server allows.
///
/// Covers G3.
#[tokio::test]
async fn requests_return_to_the_callers_runtime_once_it_responds() {
    let (sender, mut runtimes) = tokio::sync::mpsc::unbounded_channel();
    let report = move || {
        let _ = sender.send(Handle::current().id());
        ready(())
    };
    let guard = lock(report).acquire().await.unwrap();
    block_until_renewed(&guard);

    let ours = Some(Handle::current().id());
    let returned = async { while runtimes.recv().await != ours {} };
    tokio::time::timeout(TIMEOUT, returned).await.unwrap();
}

/// The background runtime would need a connection of its own, and threads.
///
/// Covers G3.
#[tokio::test]
async fn refused_or_closed_connection_is_retried_on_the_callers_runtime() {
    // After a closed connection, one renewal is sent ten times.
    for (is_closed, in_a_row) in [(false, 3), (true, 30)] {
        let (sender, mut runtimes) = tokio::sync::mpsc::unbounded_channel();
        let fail = move || {
            let _ = sender.send(Handle::current().id());
            let error = Error::new(ErrorKind::Unavailable, "no connection");
            ready(Err(error.with_disconnected(is_closed)))
        };
        let _guard = fallible_lock(fail).ttl(Duration::from_secs(10)).acquire().await.unwrap();

        let ours = Some(Handle::current().id());
        let stayed = async {
            let mut count = 0;
            while count < in_a_row {
                count = if runtimes.recv().await == ours { count + 1 } else { 0 };
            }
        };
        tokio::time::timeout(TIMEOUT, stayed).await.unwrap();
    }
}

/// A name lookup may never start on the caller's runtime, and the backend gives up first.
///
/// Covers G3.
#[tokio::test]
async fn renewals_leave_a_runtime_on_which_the_backend_times_out() {
    let ours = Handle::current().id();
    let connect = move || async move {
        if Handle::current().id() == ours {
            tokio::time::sleep(60 * TICK).await;
            return Err(lock_core::connection::timed_out());
        }
        Ok(())
    };
    let guard = fallible_lock(connect).ttl(Duration::from_secs(10)).acquire().await.unwrap();

    let before = guard.held_until().unwrap();
    while guard.held_until().unwrap() == before {
        tokio::time::sleep(TICK).await;
    }
}

/// The runtime starts each request in time, but would take far too long to finish it.
///
/// Covers G3.
#[tokio::test]
async fn renewals_leave_a_runtime_that_yields_only_between_long_steps() {
    // Each step elsewhere would wait for a thread, which takes long on a busy machine.
    let home = thread::current().id();
    let many_steps = move || async move {
        while thread::current().id() == home {
            tokio::task::yield_now().await;
        }
    };
    let guard = lock(many_steps).acquire().await.unwrap();

    let began = Instant::now();
    let before = guard.held_until().unwrap();
    while guard.held_until().unwrap() == before {
        assert!(began.elapsed() < TIMEOUT, "the lock was not renewed");
        thread::sleep(20 * TICK);
        tokio::task::yield_now().await;
    }
}

/// The runtime is idle, but cannot run what the backend needs.
///
/// Covers G3.
#[test]
fn renewals_leave_a_runtime_whose_blocking_pool_is_full() {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).max_blocking_threads(1).enable_all().build().unwrap();
    let (_finish, has_finished) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || has_finished.recv());

    let needs_the_pool = async || tokio::task::spawn_blocking(|| ()).await.unwrap_or_default();
    let lock = lock(needs_the_pool).ttl(Duration::from_secs(10)).renewal_timeout(20 * TICK);
    block_until_renewed(&runtime.block_on(lock.acquire()).unwrap());
}

/// A new task starts at once, but then waits for thousands of others.
///
/// Covers G3.
#[tokio::test]
async fn renewals_leave_a_crowded_runtime_without_a_failure() {
    let guard =
        lock(tokio::task::yield_now).max_renewal_failures(NonZeroU32::MIN).acquire().await.unwrap();
    let before = guard.held_until().unwrap();
    let is_renewed = move |lease: &Lease| lease.held_until().unwrap() > before;

    let mut crowd = tokio::task::JoinSet::new();
    for _ in 0..30_000 {
        let lease = Lease::clone(&guard);
        crowd.spawn(async move {
            if !is_renewed(&lease) {
                thread::sleep(TICK / 10);
            }
        });
    }
    crowd.join_all().await;
    assert!(is_renewed(&guard));
}

/// A handle would keep the runtime's file descriptors open, and also its hooks.
///
/// Covers G5.
#[test]
fn runtime_that_has_shut_down_is_not_kept_alive() {
    let locks = LockClient::new(MemoryProvider::builder().clock(SystemClock).build());
    let runtimes = Arc::new(());
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let hook = Arc::clone(&runtimes);
        let runtime = builder.on_thread_stop(move || _ = &hook).enable_all().build().unwrap();
        drop(builder);

        // Long enough for the watchdog to have spawned a task.
        let work = locks.lock("k").run(async |_| tokio::time::sleep(15 * TICK).await);
        runtime.block_on(work).unwrap();
        drop(runtime);
        assert_eq!(Arc::strong_count(&runtimes), 1);
    }
}

/// Covers G4.
#[test]
fn release_does_not_overtake_a_renewal_that_another_thread_is_starting() {
    let lease = Arc::new(OnceLock::<Lease>::new());
    let is_starting = Arc::new(AtomicBool::new(false));
    let start_slowly = {
        let lease = Arc::clone(&lease);
        let is_starting = Arc::clone(&is_starting);
        move || {
            if let Some(lease) = lease.get() {
                is_starting.store(true, SeqCst);
                block_until(|| !lease.is_held());
                thread::sleep(10 * TICK);
                is_starting.store(false, SeqCst);
            }
            ready(())
        }
    };
    let runtime = runtime();
    let guard = runtime.block_on(lock(start_slowly).acquire()).unwrap();
    lease.set(Lease::clone(&guard)).unwrap();

    block_until(|| is_starting.load(SeqCst));
    runtime.block_on(guard.release()).unwrap();
    assert!(!is_starting.load(SeqCst));
}

/// Covers G2, G5.
#[test]
fn blocked_holder_is_not_renewed_beyond_max_hold_or_after_a_drop() {
    let runtime = runtime();
    let locks = LockClient::new(MemoryProvider::builder().clock(SystemClock).build());
    let lock = |key| locks.lock(key).ttl(Duration::from_secs(2));
    let limited = runtime.block_on(lock("limited").max_hold(50 * TICK).acquire()).unwrap();
    drop(runtime.block_on(lock("dropped").acquire()).unwrap());

    let observer = self::runtime();
    for key in ["limited", "dropped"] {
        block_until(|| observer.block_on(locks.inspect(key)).unwrap().is_free());
    }
    assert_matches!(observer.block_on(limited.lost()), Some(Loss::MaxHold));
}

/// Covers G3.
#[test]
fn callback_or_backend_that_blocks_delays_no_other_client() {
    let (entered, has_entered) = mpsc::channel();
    let is_over = Arc::new(AtomicBool::new(false));
    let block = {
        let is_over = Arc::clone(&is_over);
        move |who| {
            tokio::task::block_in_place(|| {
                let _ = entered.send(who);
                while !is_over.load(SeqCst) {
                    thread::sleep(TICK);
                }
            });
        }
    };
    let block = Arc::new(block);

    let in_callback = Arc::clone(&block);
    let source = CredentialSource::from_fn(move |_| {
        in_callback("callback");
        ready(Result::<_>::Ok(Credentials::default()))
    });
    let login = Arc::new(Login::new("h:1", Credentials::default()).with_source(Some(source)));
    let log_in = move || {
        let login = Arc::clone(&login);
        async move { drop(login.open(|_| ready(Ok(()))).await) }
    };
    let in_backend = move || {
        block("backend");
        ready(())
    };

    let runtime = runtime();
    let acquire = |lock: Acquire| runtime.block_on(lock.acquire()).unwrap();
    let _blocked = [acquire(lock(log_in)), acquire(lock(in_backend))];
    let mut waiting_for = vec!["callback", "backend"];
    while !waiting_for.is_empty() {
        let who = has_entered.recv_timeout(TIMEOUT).unwrap();
        waiting_for.retain(|other| *other != who);
    }

    block_until_renewed(&acquire(lock(|| ready(()))));
    is_over.store(true, SeqCst);
}
