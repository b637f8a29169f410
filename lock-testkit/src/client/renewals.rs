//! Cases in which the application gets in the way of renewals. They always run in real time.

use std::future::poll_fn;
use std::sync::mpsc;
use std::task::Poll;

use lock_core::{Capability, LockClient, LockGuard};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

use super::store::{SOON, Store, Verdict, builder, ms};
use crate::base::renewals::{
    INTERVAL, is_renewed, local_runtime, not_renewed, require_system_clock,
};
use crate::base::skip::Skip;

/// More requests than a client usually has connections or request slots.
const CROWD: usize = 80;

/// A lock that is renewed often, so that a case need not wait for long.
struct Held<'a> {
    store: &'a Store,
    locks: LockClient,
    guard: LockGuard,
}

impl<'a> Held<'a> {
    /// Connects a client on `runtime`, and acquires `key` there.
    fn acquire(store: &'a Store, runtime: &Runtime, key: &str) -> Result<Self, Skip> {
        let locks = builder(runtime.block_on(store.provider())).build().unwrap();
        require_system_clock(&locks)?;

        store.stalls();
        let lock = locks.lock(key).renew_every(INTERVAL);
        let guard = runtime.block_on(lock.acquire()).unwrap();
        Ok(Self { store, locks, guard })
    }

    /// Waits for `count` renewals, and fails the case if the lock is lost first.
    async fn renewals(&self, count: u32, when: &str) -> Verdict {
        if !is_renewed(&self.guard, count).await {
            self.store.stalls.excuse(self.guard.ttl())?;
            panic!("{}", not_renewed(when));
        }
        Ok(())
    }
}

/// The runtime that has acquired a lock stands still, as it does under blocking work and between
/// calls of `block_on`. It then runs again, and finally shuts down.
///
/// Covers G3.
pub(super) fn renewals_continue_while_the_runtime_is_blocked(store: &Store) -> Verdict {
    let runtime = local_runtime();
    let first = Held::acquire(store, &runtime, "first")?;
    store.background.block_on(first.renewals(2, "while its runtime was blocked"))?;

    let guard =
        runtime.block_on(first.locks.lock("second").renew_every(INTERVAL).acquire()).unwrap();
    let second = Held { store, locks: first.locks.clone(), guard };
    drop(runtime);
    store.background.block_on(second.renewals(2, "after its runtime had shut down"))
}

/// A runtime stands still while some of its requests are in flight, and others wait for their turn.
/// Whatever a renewal passes on to one of those is gone, so a single renewal would prove little.
///
/// Covers G3.
pub(super) fn renewals_continue_among_blocked_requests(store: &Store) -> Verdict {
    for mode in ["exclusive", "shared"] {
        let runtime = local_runtime();
        let held = Held::acquire(store, &runtime, mode)?;
        if mode == "shared" && !held.locks.capabilities().has(Capability::SharedLocks) {
            continue;
        }

        for number in 0..CROWD {
            let lock = held.locks.lock(format!("{mode}/{number}"));
            let lock = if mode == "shared" { lock.shared() } else { lock };
            runtime.spawn(lock.try_acquire());
        }
        runtime.block_on(async {
            for _ in 0..5 {
                yield_now().await;
            }
        });

        let when = format!("while its runtime was blocked among {mode} requests");
        store.background.block_on(held.renewals(1 + store.scaled(20), &when))?;
    }
    Ok(())
}

/// A stream such as `buffer_unordered` stops polling its other requests while the caller handles
/// the first result. A few of those must not delay the caller, and many must not stop renewals.
///
/// Covers G3.
pub(super) fn renewals_continue_among_unpolled_requests(store: &Store) -> Verdict {
    let runtime = local_runtime();
    let held = Held::acquire(store, &runtime, "held")?;
    let until_first_result = async |size: usize| {
        let attempt = |number| Box::pin(held.locks.lock(format!("{size}/{number}")).acquire());
        let mut buffer: Vec<_> = (0..size).map(attempt).collect();
        poll_fn(|context| {
            let is_ready = buffer.iter_mut().any(|one| one.as_mut().poll(context).is_ready());
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        buffer
    };

    runtime.block_on(async {
        let few = until_first_result(4).await;
        if let Err(error) = held.locks.lock("other").wait_at_most(SOON).acquire().await {
            store.stalls.excuse(SOON)?;
            panic!("a request failed because three others were not being polled: {error:#}");
        }
        drop(few);

        let _many = until_first_result(CROWD).await;
        held.renewals(1 + store.scaled(5), "among requests that were not being polled").await
    })
}

/// The runtime runs, but starts no more blocking tasks.
///
/// Covers G3.
pub(super) fn renewals_continue_while_the_blocking_pool_is_full(store: &Store) -> Verdict {
    let runtime = Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
    let runtime = runtime.expect("a tokio runtime");
    let held = Held::acquire(store, &runtime, "held")?;

    let (_until_done, done) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || done.recv());
    runtime.block_on(held.renewals(2, "while its runtime's blocking pool was full"))
}

/// The runtime starts a task from another thread at once, but its own tasks, such as the one that
/// drives a connection, get a turn only every minute or so.
///
/// Covers G3.
pub(super) fn renewals_continue_while_the_runtime_is_crowded(store: &Store) -> Verdict {
    let mut runtime = Builder::new_current_thread();
    runtime.global_queue_interval(2).event_interval(2).enable_all();
    let runtime = runtime.build().expect("a tokio runtime");
    let held = Held::acquire(store, &runtime, "held")?;

    runtime.block_on(async {
        for _ in 0..30_000 {
            tokio::spawn(async {
                loop {
                    std::thread::sleep(ms(2));
                    yield_now().await;
                }
            });
        }
        held.renewals(2, "while its runtime was crowded with busy tasks").await
    })
}
