//! Observing the current leader of an election.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lock_core::clock::Moment;
use lock_core::{
    Capability, Error, FencingToken, Holder, Lease, LockClient, LockKey, Occupancy, Result,
};
use tokio::sync::watch;

/// The state of an election, as seen by one process.
///
/// This may be out of date. Only [`Lease::is_held`] tells a leader whether it still leads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Leadership {
    /// The store has not responded yet, or is unavailable. There may be a leader.
    #[default]
    Unknown,
    /// There is no leader.
    Nobody,
    /// Another candidate leads. Its [metadata](Holder::metadata) is its name, and its
    /// [fencing token](Holder::fencing) its term.
    Following(Holder),
    /// This candidate leads.
    Leading(Lease),
}

impl Leadership {
    /// Returns the leader's term, which is larger than all earlier terms.
    pub fn term(&self) -> Option<FencingToken> {
        match self {
            Self::Following(leader) => leader.fencing(),
            Self::Leading(lease) => lease.fencing_token(),
            Self::Unknown | Self::Nobody => None,
        }
    }

    /// Returns the leader's name, if it has one.
    pub fn leader(&self) -> Option<String> {
        let name = match self {
            Self::Following(leader) => Some(leader.metadata()),
            Self::Leading(lease) => lease.metadata(),
            Self::Unknown | Self::Nobody => None,
        };
        name.filter(|name| !name.is_empty()).map(ToString::to_string)
    }

    /// Returns whether two states differ, ignoring the time left on the lease.
    fn differs(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Unknown, Self::Unknown) | (Self::Nobody, Self::Nobody) => false,
            (Self::Following(one), Self::Following(other)) => {
                // A store may know the leader before its name.
                let facts =
                    |leader: &Holder| (leader.owner(), leader.fencing(), leader.metadata().clone());
                facts(one) != facts(other)
            }
            (Self::Leading(one), Self::Leading(other)) => one.owner() != other.owner(),
            _ => true,
        }
    }
}

/// Watches an election without taking part in it.
///
/// This spawns a task that polls the store once per `interval`, until all receivers are dropped.
/// It needs [`Capability::Inspect`].
///
/// # Errors
///
/// [`ErrorKind::Unsupported`](lock_core::ErrorKind::Unsupported) if the store cannot tell who holds
/// a key, and [`ErrorKind::Misconfigured`](lock_core::ErrorKind::Misconfigured) without a tokio
/// runtime.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::LockClient;
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::observe;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let leader = locks.lock("scheduler").metadata("host-3").acquire().await?;
///
/// let mut seen = observe(&locks, "scheduler", Duration::from_secs(1))?;
/// seen.changed().await.expect("the task lives as long as the receiver");
/// assert_eq!(seen.borrow().leader().as_deref(), Some("host-3"));
/// # drop(leader);
/// # Ok(())
/// # }
/// ```
pub fn observe(
    locks: &LockClient,
    key: impl AsRef<str>,
    interval: Duration,
) -> Result<watch::Receiver<Leadership>> {
    lock_core::backend::require_runtime()?;
    let view = View::new(locks, LockKey::new(key)?)?;
    let locks = locks.clone();
    let receiver = view.states.subscribe();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = view.states.closed() => {}
            never = view.follow(&locks, interval) => match never {},
        }
    });
    Ok(receiver)
}

/// What one process knows about an election.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) key: LockKey,
    pub(crate) states: watch::Sender<Leadership>,
    /// When the store last reported the leader.
    known: watch::Sender<Moment>,
    /// The largest term seen so far, including this candidate's own.
    latest: AtomicU64,
}

impl View {
    pub(crate) fn new(locks: &LockClient, key: LockKey) -> Result<Self> {
        locks.require([Capability::Inspect])?;
        locks.info().check_key(&key)?;
        Ok(Self {
            key,
            states: watch::Sender::default(),
            known: watch::Sender::new(locks.clock().now()),
            latest: AtomicU64::new(0),
        })
    }

    /// Polls the store for the leader, except while this candidate leads.
    pub(crate) async fn follow(&self, locks: &LockClient, interval: Duration) -> Infallible {
        loop {
            if self.leads() {
                self.known.send_replace(locks.clock().now());
            } else {
                let response = locks.inspect(self.key.clone()).await;
                // It may have become the leader in the meantime.
                if !self.leads() {
                    self.see(locks, response);
                }
            }
            let next = locks.clock().now().after(interval.max(Duration::from_millis(1)));
            locks.clock().sleep_until(next).await;
        }
    }

    /// Returns whether this candidate leads.
    pub(crate) fn leads(&self) -> bool {
        matches!(&*self.states.borrow(), Leadership::Leading(lease) if lease.is_held())
    }

    /// Processes a response. If its term is smaller than an earlier one, the response is stale or
    /// the store has lost data, so the leader is unknown.
    fn see(&self, locks: &LockClient, response: Result<Occupancy, Error>) {
        let now = match response {
            Ok(occupancy) => {
                occupancy.holder().cloned().map_or(Leadership::Nobody, Leadership::Following)
            }
            Err(_) => Leadership::Unknown,
        };
        let term = now.term().map(FencingToken::as_u64);
        let now = match term {
            Some(term) if self.latest.load(Ordering::Relaxed) > term => Leadership::Unknown,
            _ => now,
        };
        if !matches!(now, Leadership::Unknown) {
            self.known.send_replace(locks.clock().now());
        }
        self.change(now);
    }

    /// Sets the state, and notifies watchers if it has changed.
    pub(crate) fn change(&self, now: Leadership) {
        if let Some(term) = now.term() {
            self.latest.fetch_max(term.as_u64(), Ordering::Relaxed);
        }
        self.states.send_if_modified(|before| {
            let differs = before.differs(&now);
            *before = now;
            differs
        });
    }

    /// Returns the time since the leader was last known.
    pub(crate) fn unknown_for(&self, locks: &LockClient) -> Duration {
        if self.leads() {
            return Duration::ZERO;
        }
        locks.clock().now().since(*self.known.borrow())
    }
}

#[cfg(test)]
mod tests {
    use lock_core::OwnerFingerprint;
    use lock_memory::MemoryProvider;

    use super::*;

    /// Covers L1.
    #[test]
    fn watchers_are_notified_when_the_leaders_name_becomes_known() {
        let locks = LockClient::new(MemoryProvider::new());
        let view = View::new(&locks, LockKey::new("leader").unwrap()).unwrap();
        let mut watcher = view.states.subscribe();
        let leader = Holder::new(OwnerFingerprint::from_u64(1));
        view.see(&locks, Ok(Occupancy::held_by(leader.clone()))); // a grant from the queue has no name yet
        assert_eq!(watcher.borrow_and_update().leader(), None);
        let named = leader.with_metadata(lock_core::Metadata::new("host-3").unwrap());
        view.see(&locks, Ok(Occupancy::held_by(named)));
        assert!(watcher.has_changed().unwrap());
    }

    /// Covers L2.
    #[test]
    fn observed_term_never_decreases() {
        let locks = LockClient::new(MemoryProvider::new());
        let view = View::new(&locks, LockKey::new("leader").unwrap()).unwrap();
        let see = |term: u64| {
            let leader = Holder::new(OwnerFingerprint::from_u64(term));
            let leader = leader.with_fencing(FencingToken::new(term));
            view.see(&locks, Ok(Occupancy::held_by(leader)));
            view.states.borrow().term().map(FencingToken::as_u64)
        };
        assert_eq!([see(5), see(4), see(5), see(6)], [Some(5), None, Some(5), Some(6)]);
    }
}
