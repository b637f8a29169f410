//! Cases in which a client's runtime is suspended or replaced. They always run in real time.

use std::sync::Barrier;
use std::time::Instant;

use lock_core::{Capability, Error, Result};
use tokio::time::sleep;

use super::store::{SOON, Store, Verdict, ms, needs, scaled};
use crate::base::renewals::local_runtime;
use crate::base::skip::{Skip, SkipKind};

/// The server closes every connection before each kind of request, which must succeed anyway.
///
/// The client's runtime is suspended between requests, so it cannot reconnect in the background.
pub(super) fn the_first_request_after_a_disconnect_succeeds(store: &Store) -> Verdict {
    #[track_caller]
    fn check<T>(request: &str, result: Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{request} failed after a disconnect: {error:#}"))
    }

    let runtime = local_runtime();
    let locks = runtime.block_on(store.client(&[]))?;
    for round in 0..scaled(20) {
        let key = format!("k{round}");
        store.cut()?;
        let guard = check("an acquisition", runtime.block_on(locks.lock(&key).try_acquire()));

        store.cut()?;
        check("a renewal", runtime.block_on(guard.renew()));
        if locks.capabilities().has(Capability::Inspect) {
            store.cut()?;
            check("an inspection", runtime.block_on(locks.inspect(&key)));
        }

        let waiter = runtime.spawn(locks.lock(&key).wait_at_most(SOON).acquire());
        runtime.block_on(async {
            while locks.counts().acquiring == 0 && !waiter.is_finished() {
                tokio::task::yield_now().await;
            }
            sleep(ms(1)).await; // lets the waiter make its first attempt
        });
        store.cut()?;
        check("a hand-over", runtime.block_on(guard.release()));
        let next = check("a waiter", runtime.block_on(waiter).unwrap());

        store.cut()?;
        check("a release", runtime.block_on(next.release()));
    }
    Ok(())
}

/// A holder loses its lock, and the server closes its idle connections, as in a failover. The
/// release cannot have arrived on one of those, so it must report the loss.
///
/// Covers G4.
pub(super) fn a_closed_connection_excuses_no_loss(store: &Store) -> Verdict {
    let opt_in = |skip: Skip| Skip { kind: SkipKind::OptIn, ..skip };
    let close = || store.server.close().ok_or_else(|| opt_in(needs("`ClientSubject::close_with`")));

    // Skip the case now if the hook is missing.
    drop(close()?);

    let runtime = local_runtime();
    let other = local_runtime();
    let locks = runtime.block_on(store.client(&[]))?;
    let operator = other.block_on(store.client(&[Capability::Revoke])).map_err(opt_in)?;
    if locks.info().may_resend() {
        return Err(opt_in(needs("a driver that does not resend requests")));
    }

    for round in 0..scaled(5) {
        let key = format!("k{round}");
        let guard = runtime.block_on(locks.lock(&key).try_acquire()).unwrap();
        // A quorum's slowest node may still be granting the key.
        runtime.block_on(guard.renew()).unwrap();

        let token = guard.fencing_token().ok_or_else(|| opt_in(needs("fencing tokens")))?;
        assert!(other.block_on(operator.revoke(&key, token)).unwrap(), "the key was not held");
        store.background.block_on(close()?);
        // On loopback, all of this can fit into the moment in which a connection still counts as
        // being in use.
        std::thread::sleep(ms(2));

        let released = runtime.block_on(guard.release());
        assert!(
            released.as_ref().is_err_and(Error::is_lost),
            "guarantee G4: the release of a revoked lock returned {released:?}; find out whether \
             an idle connection is closed before writing a release to it"
        );
    }
    Ok(())
}

/// Threads with a runtime each share one client, like tests that share a `static`. The runtime
/// that connected the client ends in the first round.
pub(super) fn one_client_serves_many_runtimes(store: &Store) -> Verdict {
    const THREADS: usize = 8;

    let first = local_runtime();
    let locks = first.block_on(store.client(&[]))?;
    let mut first = Some(first);

    for round in 0..scaled(10) {
        let key = format!("round/{round}");
        let began = Instant::now();
        let start = Barrier::new(THREADS);

        std::thread::scope(|scope| {
            for (hold, _) in (0..).zip(0..THREADS) {
                let runtime = first.take().unwrap_or_else(local_runtime);
                let locks = &locks;
                let key = &key;
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    runtime.block_on(async {
                        let guard = locks.lock(key).acquire().await.unwrap();
                        sleep(ms(hold)).await;
                        guard.release().await.unwrap();
                    });
                });
            }
        });

        local_runtime().block_on(async {
            if locks.capabilities().has(Capability::Inspect) {
                let left = locks.inspect(&key).await.unwrap();
                assert!(left.is_free(), "every holder released the key, but it is {left:?}");
            }
            locks.lock(&key).try_acquire().await.unwrap().release().await.unwrap();
        });
        assert!(began.elapsed() < SOON, "a thread had to wait for a timeout or an expiry");
    }
    Ok(())
}
