//! Many clients, each with its own connections and the default settings.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use leasehold::{Acquire, Error, LockClient};
use tokio::runtime::Runtime;
use tokio::time::sleep;

/// Keeps the other tests waiting, since each of them needs the whole machine.
pub(crate) fn alone() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Connected clients. Dropping them closes their connections.
pub(crate) struct Crowd {
    clients: Vec<LockClient>,
    pub(crate) runtime: Runtime,
    /// The sockets that this process had without them.
    other_sockets: usize,
}

/// What has become of a crowd's requests.
pub(crate) struct Report {
    served: usize,
    pub(crate) most_holders: usize,
    pub(crate) errors: Vec<Error>,
    took: Duration,
    most_connections: usize,
    slowest_release: Duration,
}

impl Crowd {
    pub(crate) fn connect(url: &str, clients: usize) -> Self {
        let runtime = Runtime::new().unwrap();
        let other_sockets = sockets();
        let connect = |_| runtime.block_on(leasehold::connect(url)).unwrap();
        Self { clients: (0..clients).map(connect).collect(), runtime, other_sockets }
    }

    /// Lets every client ask for a lock at once, and hold it for some time.
    pub(crate) fn ask(&self, hold: Duration, lock: impl Fn(&LockClient) -> Acquire) -> Report {
        let inside = Arc::new(AtomicUsize::new(0));
        let began = Instant::now();
        let spawn = |locks| self.runtime.spawn(take_turn(lock(locks), hold, Arc::clone(&inside)));
        let tasks: Vec<_> = self.clients.iter().map(spawn).collect();

        let mut most_sockets = sockets();
        while !tasks.iter().all(|task| task.is_finished()) {
            std::thread::sleep(ms(50));
            most_sockets = most_sockets.max(sockets());
        }

        let mut report = Report {
            served: 0,
            most_holders: 0,
            errors: Vec::new(),
            took: began.elapsed(),
            most_connections: most_sockets.saturating_sub(self.other_sockets),
            slowest_release: Duration::ZERO,
        };
        for task in tasks {
            match self.runtime.block_on(task).unwrap() {
                Ok((others, release)) => {
                    report.most_holders = report.most_holders.max(others + 1);
                    report.served += 1;
                    report.slowest_release = report.slowest_release.max(release);
                }
                Err(error) => report.errors.push(error),
            }
        }
        report
    }
}

impl Report {
    #[track_caller]
    pub(crate) fn assert_all_served(&self, title: &str) {
        let Self { served, errors, took, most_connections, slowest_release, .. } = self;
        println!(
            "{title}: {served} served in {took:.1?}, over {most_connections} connections; the \
             slowest release took {slowest_release:.0?}"
        );
        assert!(errors.is_empty(), "{} have failed, such as: {:#}", errors.len(), errors[0]);
    }
}

/// Holds the lock once, and returns how many others held it and how long its release has taken.
async fn take_turn(
    lock: Acquire,
    hold: Duration,
    inside: Arc<AtomicUsize>,
) -> leasehold::Result<(usize, Duration)> {
    let guard = lock.acquire().await?;
    let others = inside.fetch_add(1, SeqCst);
    sleep(hold).await;
    inside.fetch_sub(1, SeqCst);

    let began = Instant::now();
    guard.release().await?;
    Ok((others, began.elapsed()))
}

/// Counts this process's sockets. Without `/proc`, it finds none.
fn sockets() -> usize {
    let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let targets = files.filter_map(|file| fs::read_link(file.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}
