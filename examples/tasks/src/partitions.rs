//! Partitions spread evenly over the workers that are alive.
//!
//! The seats of one semaphore are the partitions, so the store gives each to one owner at a time.
//! A second semaphore lists the live workers, from which each computes its own share. Workers that
//! briefly disagree about that list can only make the shares uneven.

use std::convert::Infallible;
use std::time::Duration;

use leasehold::{Lease, LockClient, Result};
use tokio::task::{AbortHandle, JoinSet};

/// The number of partitions. Any workers beyond this number wait as standbys.
pub const PARTITIONS: u32 = 12;

const REBALANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `work` for each partition in this worker's share, and drops it when the partition moves.
///
/// Send the lease's fencing token with every write, because a paused worker can outlive its lease.
/// This returns only on failure, such as a long outage. Call it again to rejoin.
pub async fn serve<F>(locks: &LockClient, work: impl Fn(u32, Lease) -> F) -> Result<Infallible>
where
    F: Future<Output = ()> + Send + 'static,
{
    let membership = locks.semaphore("workers", PARTITIONS).wait_forever();
    let rebalance_forever = |member| async move {
        let mut tasks = JoinSet::new(); // aborts the work when it is dropped
        let mut owned = Vec::new();
        loop {
            match rebalance(locks, &member, &work, &mut tasks, &mut owned).await {
                // Keep the current partitions through a short outage.
                Err(error) if error.is_unavailable() => {}
                // The missing partitions have yet to be given up, or to expire.
                Err(error) if error.is_held_by_another() => {}
                result => result?,
            }
            tokio::time::sleep(REBALANCE_INTERVAL).await;
        }
    };

    membership.run(rebalance_forever).await?
}

async fn rebalance<F>(
    locks: &LockClient,
    member: &Lease,
    work: &impl Fn(u32, Lease) -> F,
    tasks: &mut JoinSet<Result<()>>,
    owned: &mut Vec<AbortHandle>,
) -> Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    // Forget the partitions whose lease was lost, or whose work has ended.
    while tasks.try_join_next().is_some() {}
    owned.retain(|task| !task.is_finished());

    let share = share(locks, member).await?;
    for task in owned.drain(share.min(owned.len())..) {
        task.abort(); // drops the work, and releases its partition
    }
    while owned.len() < share {
        let permit = locks.semaphore("partitions", PARTITIONS).try_acquire().await?;
        let Some(partition) = permit.seat() else { unreachable!("a permit has a seat") };
        let work = work(partition, permit.lease());
        owned.push(tasks.spawn(permit.run(|_lease| work)));
    }
    Ok(())
}

/// Deals the partitions out to the live workers, oldest first, and counts this worker's.
async fn share(locks: &LockClient, member: &Lease) -> Result<usize> {
    let occupancy = locks.inspect("workers").await?;
    let mut workers = occupancy.holders().to_vec();
    workers.sort_by_key(|worker| worker.fencing());
    let dealt = workers.iter().cycle().take(PARTITIONS as usize);
    Ok(dealt.filter(|worker| worker.owner() == member.owner()).count())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    use leasehold::memory::{Faults, MemoryProvider};
    use tokio::time::sleep;

    use super::*;

    const TTL: Duration = Duration::from_secs(3);

    /// Has an entry for each running piece of work: its partition and its worker.
    type Running = Arc<Mutex<Vec<(u32, usize)>>>;

    struct Entry(Running, (u32, usize));

    impl Drop for Entry {
        fn drop(&mut self) {
            let mut entries = self.0.lock().unwrap();
            let index = entries.iter().position(|entry| *entry == self.1).unwrap();
            entries.remove(index);
        }
    }

    #[derive(Default)]
    struct Cluster {
        store: MemoryProvider,
        running: Running,
        overlaps: Arc<Mutex<Vec<u32>>>,
        workers: Vec<Faults>,
    }

    impl Cluster {
        fn join(&mut self) {
            let id = self.workers.len();
            let faults = Faults::new();
            let provider = faults.around(self.store.clone());
            let locks = LockClient::builder(provider).ttl(TTL).build().unwrap();
            self.workers.push(faults);

            // The work stays in `running` until it is dropped, and notes partitions that run twice.
            let running = Arc::clone(&self.running);
            let overlaps = Arc::clone(&self.overlaps);
            let work = move |partition, _lease| {
                let mut entries = running.lock().unwrap();
                if entries.iter().any(|(taken, _)| *taken == partition) {
                    overlaps.lock().unwrap().push(partition);
                }
                entries.push((partition, id));
                let entry = Entry(Arc::clone(&running), (partition, id));
                async move {
                    let _entry = entry;
                    std::future::pending::<()>().await;
                }
            };

            tokio::spawn(async move { serve(&locks, work).await });
        }

        async fn assert_settles_on(&self, workers: usize) {
            sleep(TTL + REBALANCE_INTERVAL * 3).await;
            let mut shares = BTreeMap::<usize, u32>::new();
            for (_, worker) in self.running.lock().unwrap().iter() {
                *shares.entry(*worker).or_default() += 1;
            }
            assert_eq!(shares.len(), workers, "{shares:?}");
            assert_eq!(shares.values().sum::<u32>(), PARTITIONS, "{shares:?}");
            let spread = shares.values().max().unwrap() - shares.values().min().unwrap();
            assert!(spread <= 1, "{shares:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shares_stay_even_as_workers_join_and_die() {
        let mut cluster = Cluster::default();
        for joined in 1..=14 {
            cluster.join();
            cluster.assert_settles_on(joined.min(12)).await;
        }
        for dead in 1..14 {
            // To the store, a worker that is cut off looks like one that was killed.
            cluster.workers[dead - 1].set_down(true);
            cluster.assert_settles_on((14 - dead).min(12)).await;
        }
        assert_eq!(*cluster.overlaps.lock().unwrap(), [0; 0], "partitions had two owners");
    }

    #[tokio::test(start_paused = true)]
    async fn lost_partitions_are_taken_again() {
        let mut cluster = Cluster::default();
        cluster.join();
        cluster.assert_settles_on(1).await;
        // Like data loss, this ends leases early, so old and new work may briefly overlap.
        cluster.store.expire_now("partitions");
        cluster.assert_settles_on(1).await;
    }
}
