//! A clock that advances only when a test tells it to.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use lock_core::__private::locked;
use lock_core::clock::{Clock, Moment, Sleep};

/// How many times `advance` yields after each step. One yield drains a current-thread runtime's run
/// queue, and the rest allow for tasks that wake one another.
const ROUNDS: usize = 16;

/// A clock that a test advances manually.
///
/// Clones share the same time.
///
/// | method | simulates | effect |
/// |---|---|---|
/// | [`advance`](ManualClock::advance) | time passing normally | sleeps complete in deadline order, each at its own deadline |
/// | [`jump`](ManualClock::jump) | a pause of the whole process | all sleeps that are due complete at the new time |
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// use leasehold::LockClient;
/// use leasehold::memory::{ManualClock, MemoryProvider};
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let locks = LockClient::new(MemoryProvider::builder().clock(clock.clone()).build());
/// let guard = locks.lock("report").ttl(Duration::from_secs(60)).acquire().await?;
///
/// clock.advance(Duration::from_hours(1)).await; // renewed 180 times, without waiting
/// assert!(guard.is_held());
///
/// clock.jump(Duration::from_secs(61)); // the machine slept
/// assert!(!guard.is_held());
/// # Ok::<(), leasehold::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Default)]
pub struct ManualClock {
    timeline: Arc<Mutex<Timeline>>,
}

#[derive(Default)]
struct Timeline {
    /// Never decreases.
    now: Moment,
    /// Ordered by deadline, then by `id`. All deadlines are later than `now`.
    sleepers: BTreeMap<(Moment, u64), Waker>,
    next_id: u64,
}

impl ManualClock {
    /// Creates a clock at time zero.
    pub fn new() -> Self {
        Self::default()
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        locked(&self.timeline)
    }

    /// Advances time, stopping at each pending sleep's deadline to let tasks run.
    ///
    /// On a current-thread runtime, everything triggered along the way has happened by the time
    /// this returns.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the clock stays at the time it had reached.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{ManualClock, MemoryProvider};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let clock = ManualClock::new();
    /// # let locks = LockClient::new(MemoryProvider::builder().clock(clock.clone()).build());
    ///
    /// let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await?;
    /// clock.advance(Duration::from_secs(600)).await; // renewals run along the way
    /// assert!(guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn advance(&self, by: Duration) {
        let_tasks_run().await;
        let end = self.now().after(by);
        while let Some(step) = self.next_deadline().filter(|step| *step <= end) {
            self.move_to(step);
            let_tasks_run().await;
        }
        self.move_to(end);
        let_tasks_run().await;
    }

    /// Moves time forward in a single step. Tasks that wake up see only the new time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use leasehold::LockClient;
    /// # use leasehold::memory::{ManualClock, MemoryProvider};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leasehold::Result<()> {
    /// # let clock = ManualClock::new();
    /// # let locks = LockClient::new(MemoryProvider::builder().clock(clock.clone()).build());
    ///
    /// let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await?;
    /// clock.jump(Duration::from_secs(600)); // no renewal could run
    /// assert!(!guard.is_held());
    /// # Ok(())
    /// # }
    /// ```
    pub fn jump(&self, by: Duration) {
        self.move_to(self.now().after(by));
    }

    fn next_deadline(&self) -> Option<Moment> {
        self.timeline().sleepers.keys().next().map(|(deadline, _)| *deadline)
    }

    fn move_to(&self, moment: Moment) {
        let mut timeline = self.timeline();
        let now = timeline.now.max(moment);
        timeline.now = now;
        let later = timeline.sleepers.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut timeline.sleepers, later);
        drop(timeline);
        due.into_values().for_each(Waker::wake);
    }
}

/// Yields so that all runnable tasks can make progress.
async fn let_tasks_run() {
    for _ in 0..ROUNDS {
        tokio::task::yield_now().await;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        self.timeline().now
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        Box::pin(ManualSleep { clock: self.clone(), moment, id: None })
    }

    /// Starts at midnight UTC on 1 January 2000, so that schedules are deterministic.
    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(946_684_800) + self.now().since_start()
    }
}

impl fmt::Debug for ManualClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ManualClock({:?})", self.now().since_start())
    }
}

struct ManualSleep {
    clock: ManualClock,
    moment: Moment,
    /// Assigned when the sleep is first added to the timeline.
    id: Option<u64>,
}

impl Future for ManualSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let clock = self.clock.clone();
        let mut timeline = clock.timeline();
        if timeline.now >= self.moment {
            return Poll::Ready(());
        }
        let id = *self.id.get_or_insert_with(|| {
            timeline.next_id += 1;
            timeline.next_id
        });
        timeline.sleepers.insert((self.moment, id), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for ManualSleep {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.clock.timeline().sleepers.remove(&(self.moment, id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn advance_wakes_sleepers_in_deadline_order_at_their_moments() {
        let clock = ManualClock::new();
        let woken = Arc::new(Mutex::new(Vec::new()));
        for seconds in [3, 1, 2, 9] {
            let clock = clock.clone();
            let woken = Arc::clone(&woken);
            tokio::spawn(async move {
                let at = clock.now().after(Duration::from_secs(seconds));
                clock.sleep_until(at).await;
                woken.lock().unwrap().push((seconds, clock.now().since_start().as_secs()));
            });
        }
        clock.advance(Duration::from_secs(5)).await;
        assert_eq!(*woken.lock().unwrap(), [(1, 1), (2, 2), (3, 3)]);
        clock.jump(Duration::from_secs(10));
        clock.advance(Duration::ZERO).await;
        assert_eq!(woken.lock().unwrap().last(), Some(&(9, 15)));
    }

    #[tokio::test]
    async fn a_dropped_sleep_leaves_nothing_behind() {
        let clock = ManualClock::new();
        let sleep = tokio::spawn(clock.sleep_until(Moment::NEVER));
        clock.advance(Duration::ZERO).await;
        assert_eq!(clock.next_deadline(), Some(Moment::NEVER));
        sleep.abort();
        assert!(sleep.await.unwrap_err().is_cancelled());
        assert_eq!(clock.next_deadline(), None);
    }
}
