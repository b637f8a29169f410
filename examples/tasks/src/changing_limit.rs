//! A semaphore whose limit changes at run time.
//!
//! The store does not keep the limit. Each waiter brings its own, so a raise has no effect until
//! the waiters that began with the old one have been served. Here they start again instead, and so
//! lose their places in the queue.
//!
//! Feed the channel from wherever your settings live, in every process. A lower limit takes no
//! permit away from its holder.

use std::time::Duration;

use leasehold::{LockClient, LockGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// Waits for a permit under the latest limit, for at most `wait` in total.
pub async fn permit(
    locks: &LockClient,
    key: &str,
    mut limit: watch::Receiver<u32>,
    wait: Duration,
) -> leasehold::Result<LockGuard> {
    let began = Instant::now();
    loop {
        let semaphore = locks.semaphore(key, *limit.borrow_and_update());
        // Dropping an acquisition is safe, even if the store has just granted it.
        tokio::select! {
            permit = semaphore.wait_at_most(wait.saturating_sub(began.elapsed())).acquire() => {
                return permit;
            }
            Ok(()) = limit.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold::memory::MemoryProvider;
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn raise_takes_effect_behind_a_backlog_and_extends_no_wait() {
        let locks = LockClient::new(MemoryProvider::new());
        let limit = watch::Sender::new(2);
        let began = Instant::now();
        let mut waiters = JoinSet::new();
        for _ in 0..30 {
            let locks = locks.clone();
            let limit = limit.subscribe();
            waiters.spawn(async move { permit(&locks, "uploads", limit, 10 * SECOND).await });
        }

        sleep(5 * SECOND).await;
        limit.send_replace(20);
        sleep(SECOND).await;
        assert_eq!(locks.inspect("uploads").await.unwrap().live(), 20);

        let results = waiters.join_all().await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 20);
        assert!(began.elapsed() < 11 * SECOND);
    }
}
