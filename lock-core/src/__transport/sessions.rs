//! Counts the sessions of a SQL server that are busy with this client's requests.
//!
//! The request limiter stops counting a request when it times out, but the server keeps working on
//! it. A session stays busy until the server responds, or until it must have ended the statement.
//! Neither a silent connection nor a task that is no longer polled can therefore keep its place.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, timeout_at};

use crate::mutex::lock;

/// How long a server is given to end the session of a closed connection, which makes room for
/// another.
pub const NOTICE_CLOSURE: Duration = Duration::from_millis(50);

/// Limits the busy sessions in total, and for each row that they write and so may be blocked on.
#[derive(Debug)]
pub struct Sessions {
    max: usize,
    state: Mutex<SessionTable>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct SessionTable {
    busy: Vec<Session>,
    last_id: u64,
}

#[derive(Debug)]
struct Session {
    id: u64,
    row: Option<Arc<str>>,
    expires: Instant,
}

impl Sessions {
    /// Allows `max` sessions in total.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, state: Mutex::default(), freed: Notify::new() })
    }

    /// Returns how many more sessions are allowed.
    pub fn available(&self) -> usize {
        self.max.saturating_sub(lock(&self.state).busy.len())
    }

    /// Waits until a session is no longer busy.
    pub fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// Waits for room, and then counts a session for at most `limit`.
    pub async fn take(self: &Arc<Self>, row: Option<&str>, limit: Duration) -> SessionSlot {
        loop {
            if let Some(busy) = self.try_take(row, limit) {
                return busy;
            }
            self.wait_for_room(row).await;
        }
    }

    /// Counts a session for at most `limit`, if there is room.
    pub fn try_take(self: &Arc<Self>, row: Option<&str>, limit: Duration) -> Option<SessionSlot> {
        let mut state = lock(&self.state);
        state.full_until(self.max, row).is_none().then(|| self.add(&mut state, row, limit))
    }

    /// Counts a session that is busy already, even if there is no room.
    pub fn count(self: &Arc<Self>, row: Option<&str>, limit: Duration) -> SessionSlot {
        self.add(&mut lock(&self.state), row, limit)
    }

    /// Waits until there is room for a request that writes `row`, or no particular row.
    pub async fn wait_for_room(&self, row: Option<&str>) {
        loop {
            // Created first, so that it sees a session that ends right after the check.
            let freed = self.freed.notified();
            let Some(expiry) = lock(&self.state).full_until(self.max, row) else { return };
            let _ = timeout_at(expiry, freed).await;
        }
    }

    fn add(
        self: &Arc<Self>,
        state: &mut SessionTable,
        row: Option<&str>,
        limit: Duration,
    ) -> SessionSlot {
        state.last_id += 1;
        let busy =
            SessionSlot { sessions: Arc::clone(self), id: state.last_id, row: row.map(Arc::from) };
        state.busy.push(busy.entry(limit));
        busy
    }
}

impl SessionTable {
    /// Returns when the next entry expires, unless there is room.
    fn full_until(&mut self, max: usize, row: Option<&str>) -> Option<Instant> {
        self.busy.retain(|entry| entry.expires > Instant::now());
        let is_full = self.busy.len() >= max || self.is_row_full(max, row);
        self.busy.iter().filter(|_| is_full).map(|entry| entry.expires).min()
    }

    fn is_row_full(&self, max: usize, row: Option<&str>) -> bool {
        let writers = self.busy.iter().filter(|entry| row.is_some() && entry.row.as_deref() == row);
        // Only one write to a row can win. A second session lets a retry overtake a silent request.
        writers.count() >= (max / 2).clamp(1, 2)
    }
}

/// A session that counts as busy until this is dropped.
#[derive(Debug)]
pub struct SessionSlot {
    sessions: Arc<Sessions>,
    id: u64,
    row: Option<Arc<str>>,
}

impl SessionSlot {
    /// Restarts the expiry, after time was spent on connecting.
    pub fn restart(&self, limit: Duration) {
        let mut state = lock(&self.sessions.state);
        state.busy.retain(|entry| entry.id != self.id);
        state.busy.push(self.entry(limit));
    }

    /// Counts this session for its next request, unless that one's `row` has no room. The caller
    /// must then drop `self`.
    pub fn pass_on(&self, row: Option<&str>, limit: Duration) -> Option<Self> {
        let sessions = &self.sessions;
        let mut state = lock(&self.sessions.state);
        state.busy.retain(|entry| entry.expires > Instant::now());
        (!state.is_row_full(sessions.max, row)).then(|| sessions.add(&mut state, row, limit))
    }

    fn entry(&self, limit: Duration) -> Session {
        Session { id: self.id, row: self.row.clone(), expires: Instant::now() + limit }
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        lock(&self.sessions.state).busy.retain(|entry| entry.id != self.id);
        self.sessions.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn writers_of_one_row_leave_room_for_others() {
        for (max, per_row) in [(2, 1), (3, 1), (4, 2), (10, 2)] {
            let sessions = Sessions::new(max);
            let take_all = |row| -> Vec<_> {
                std::iter::from_fn(|| sessions.try_take(row, LIMIT)).take(100).collect()
            };
            let writers = take_all(Some("blocked"));
            let others = take_all(None);
            assert_eq!((writers.len(), others.len()), (per_row, max - per_row));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_proceeds_when_a_session_is_freed_or_expires() {
        let sessions = Sessions::new(1);
        let start = Instant::now();
        let first = sessions.take(None, LIMIT).await;
        let (_stuck, ()) = tokio::join!(sessions.take(None, LIMIT), async { drop(first) });
        assert_eq!(start.elapsed(), Duration::ZERO);
        sessions.take(None, LIMIT).await;
        assert_eq!(start.elapsed(), LIMIT);
    }
}
