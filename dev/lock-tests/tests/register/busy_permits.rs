//! A busy semaphore on a distant store that has nothing but compare-and-swap.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::ProviderInfo;
use lock_core::clock::TokioClock;
use lock_core::{LockClient, Result};
use lock_register::{Found, Register, RegisterProvider, Write};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api::{ms, secs};
use crate::server::DAY;
use crate::support::Memory;

/// A register with a round trip of about 100 ms.
#[derive(Debug)]
struct Distant(Arc<Memory>);

async fn round_trip<T>(request: impl Future<Output = T>) -> T {
    sleep(ms(fastrand::u64(45..=55))).await;
    let response = request.await;
    sleep(ms(fastrand::u64(45..=55))).await;
    response
}

#[async_trait]
impl Register for Distant {
    type Version = u64;

    async fn read(&self, name: &str) -> Result<Found<u64>> {
        round_trip(self.0.read(name)).await
    }

    async fn swap(&self, name: &str, expected: Option<&u64>, new: Write<'_>) -> Result<bool> {
        round_trip(self.0.swap(name, expected, new)).await
    }
}

/// Creates a client with the defaults of the cloud stores.
fn client(store: &Arc<Memory>, clock: TokioClock) -> LockClient {
    let info = ProviderInfo::new("distant")
        .with_clock(Arc::new(clock))
        .with_request_timeout(secs(5))
        .with_poll_interval(secs(5))
        .with_early_polls()
        .with_jitter_seed(fastrand::u64(..));
    LockClient::new(RegisterProvider::new(Distant(Arc::clone(store)), info).with_queue())
}

/// Takes a permit `count` times, and returns how many of the releases have failed.
async fn failed_releases(locks: LockClient, limit: u32, count: u32) -> u32 {
    let mut failed = 0;
    for _ in 0..count {
        let permit = locks.semaphore("k", limit).wait_forever().acquire().await.unwrap();
        sleep(ms(fastrand::u64(500..1_500))).await;
        failed += u32::from(permit.release().await.is_err());
    }
    failed
}

/// Keeps a permit for some time, and returns how often it had to take a new one.
async fn losses(locks: LockClient, limit: u32, time: Duration) -> u32 {
    let mut lost = 0;
    let keeping = async {
        loop {
            let permit = locks.semaphore("k", limit).ttl(secs(10)).wait_forever();
            permit.acquire().await.unwrap().lost().await;
            lost += 1;
        }
    };
    let _ = timeout(time, keeping).await;
    lost
}

/// A backoff that sleeps through most of the timeout leaves a release too few tries.
#[tokio::test(start_paused = true)]
async fn releases_keep_trying_until_their_timeout() {
    fastrand::seed(1);
    let clock = TokioClock::new();
    let store = Memory::new(&clock, 20_000 * DAY);

    let mut clients = JoinSet::new();
    for _ in 0..16 {
        clients.spawn(failed_releases(client(&store, clock), 8, 100));
    }

    let failed: u32 = clients.join_all().await.into_iter().sum();
    assert!(failed < 16, "{failed} of 1,600 releases have failed");
}

/// Renewals that pause for longer than releases lose too many of their races.
#[tokio::test(start_paused = true)]
async fn releases_do_not_crowd_out_renewals() {
    fastrand::seed(1);
    let clock = TokioClock::new();
    let store = Memory::new(&clock, 20_000 * DAY);

    let mut others = JoinSet::new();
    for _ in 0..16 {
        others.spawn(failed_releases(client(&store, clock), 12, u32::MAX));
    }

    let mut holders = JoinSet::new();
    for _ in 0..4 {
        holders.spawn(losses(client(&store, clock), 12, secs(1_000)));
    }

    // A few are lost anyway, but over twenty if renewals pause for longer.
    let lost: u32 = holders.join_all().await.into_iter().sum();
    assert!(lost < 14, "{lost} permits were lost");
}
