//! A request takes a lock, and passes it to a background worker with a ticket.
//!
//! The key stays locked while the message is queued, so a second request is refused at once.

use std::io;
use std::time::Duration;

use leasehold::{LockClient, Ticket};

/// Nothing renews a ticket, so this should cover the time in the queue.
const TTL: Duration = Duration::from_secs(600);

/// What goes into the queue. With the `serde` feature, you can derive `Serialize` for it.
#[derive(Debug)]
pub struct Message {
    /// The report to export.
    pub report: u64,
    /// The lock on that report.
    pub ticket: Ticket,
}

/// The work, and the record of what has been done.
pub trait Exports {
    /// Returns whether the report has been exported.
    fn is_done(&self, report: u64) -> impl Future<Output = io::Result<bool>> + Send;
    /// Exports the report, and then records that it is done.
    fn export(&self, report: u64) -> impl Future<Output = io::Result<()>> + Send;
}

/// Returns the message to queue, or `None` if the export is already queued or running.
pub async fn request(locks: &LockClient, report: u64) -> leasehold::Result<Option<Message>> {
    match locks.lock(key(report)).ttl(TTL).try_acquire().await {
        Ok(guard) => Ok(Some(Message { report, ticket: guard.pass_on().await? })),
        Err(error) if error.is_held_by_another() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Handles one delivery. Acknowledge it on `Ok`, and otherwise let the queue deliver it again.
pub async fn handle(
    locks: &LockClient,
    exports: &impl Exports,
    message: &Message,
) -> io::Result<()> {
    let guard = match locks.redeem(&message.ticket).await {
        // The ticket has expired, or was used by a worker that may be running, done or dead.
        // Only the lock and the record can tell, so wait long enough for a dead worker's lease.
        Err(error) if error.is_lost() => {
            locks.lock(key(message.report)).wait_at_most(TTL * 2).acquire().await?
        }
        result => result?,
    };

    let export_once = |_lease| async {
        if !exports.is_done(message.report).await? {
            exports.export(message.report).await?;
        }
        Ok(())
    };
    guard.run(export_once).await?
}

fn key(report: u64) -> String {
    format!("export/{report}")
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use leasehold::memory::MemoryProvider;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Longer than the TTL, so that the export depends on renewal.
    const EXPORT_TIME: Duration = Duration::from_secs(900);

    #[derive(Default)]
    struct Exported(Mutex<Vec<u64>>);

    impl Exports for Exported {
        async fn is_done(&self, report: u64) -> io::Result<bool> {
            Ok(self.0.lock().unwrap().contains(&report))
        }

        async fn export(&self, report: u64) -> io::Result<()> {
            sleep(EXPORT_TIME).await;
            self.0.lock().unwrap().push(report);
            Ok(())
        }
    }

    async fn deliver(store: &MemoryProvider, exports: &Exported, message: &Message) {
        handle(&LockClient::new(store.clone()), exports, message).await.unwrap();
    }

    async fn send(store: &MemoryProvider) -> Option<Message> {
        request(&LockClient::new(store.clone()), 7).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn key_stays_locked_until_the_worker_is_done() {
        let store = MemoryProvider::new();
        let message = send(&store).await.unwrap();
        sleep(TTL / 2).await;
        assert!(send(&store).await.is_none());

        let start = Instant::now();
        deliver(&store, &Exported::default(), &message).await;
        assert_eq!(start.elapsed(), EXPORT_TIME, "the worker waited for the lock");
        assert!(send(&store).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn duplicate_deliveries_export_once() {
        let store = MemoryProvider::new();
        let exports = Exported::default();
        let message = send(&store).await.unwrap();
        tokio::join!(deliver(&store, &exports, &message), deliver(&store, &exports, &message));
        deliver(&store, &exports, &message).await;
        assert_eq!(*exports.0.lock().unwrap(), [7]);
    }

    #[tokio::test(start_paused = true)]
    async fn redelivery_does_the_work_of_a_dead_worker() {
        let store = MemoryProvider::new();
        let exports = Exported::default();
        let message = send(&store).await.unwrap();
        // Like a crash, `forget` neither renews nor releases.
        LockClient::new(store.clone()).redeem(&message.ticket).await.unwrap().forget();
        deliver(&store, &exports, &message).await;
        assert_eq!(*exports.0.lock().unwrap(), [7]);
    }

    #[tokio::test(start_paused = true)]
    async fn expired_ticket_still_leads_to_an_export() {
        let store = MemoryProvider::new();
        let exports = Exported::default();
        let message = send(&store).await.unwrap();
        sleep(TTL * 2).await;
        deliver(&store, &exports, &message).await;
        assert_eq!(*exports.0.lock().unwrap(), [7]);
    }
}
