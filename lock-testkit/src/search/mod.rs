//! Searches a service for locking bugs with [proptest](https://docs.rs/proptest).
//!
//! [`incidents`] generates lists of outages, expired leases, lost and late responses, and late
//! requests. [`simulate`] runs three replicas of your service in simulated time, and injects one
//! such list. Your test then checks what the service did. If that fails, proptest shrinks the list
//! and prints it, and passing it to `simulate` replays the failure.
//!
//! Use a [`Search`] to change the number of replicas or the timing.
//!
//! # Examples
//!
//! ```
//! use std::cell::Cell;
//!
//! use leasehold::LockClient;
//! use leasehold::testkit::search::{incidents, simulate};
//! use proptest::prelude::*;
//!
//! async fn report(locks: LockClient, sent: &Cell<u32>) {
//!     while locks.lock("report").run(async |_lease| sent.set(sent.get() + 1)).await.is_err() {
//!         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
//!     }
//! }
//!
//! proptest! {
//!     # /*
//!     #[test]
//!     # */
//!     fn every_replica_gets_its_turn(incidents in incidents(&["report"])) {
//!         let sent = Cell::new(0);
//!         simulate(&incidents, async |[a, b, c]| {
//!             tokio::join!(report(a, &sent), report(b, &sent), report(c, &sent))
//!         });
//!         prop_assert!(sent.get() >= 3);
//!     }
//! }
//! # every_replica_gets_its_turn();
//! ```

mod incident;

use std::iter::zip;
use std::time::{Duration, SystemTime};

use lock_core::LockClient;
use lock_core::clock::TokioClock;
use lock_memory::{Faults, MemoryProvider, Verb};
use proptest::prelude::*;
use proptest::sample::select;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

pub use incident::{Incident, Trouble};

const MAX_INCIDENTS: usize = 8;

/// The requests that change the store.
const VERBS: &[Verb] =
    &[Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::HandOver, Verb::WriteValue];

/// Five seconds before Monday, 1 January 2024, in UTC. Most schedules then have an occurrence while
/// incidents are happening. Users' saved failures depend on this date.
const START: Duration = Duration::from_secs(1_704_067_200 - 5);

/// Generates lists of incidents for a service that locks these keys.
///
/// This is [`Search::incidents`] with the default settings.
///
/// # Panics
///
/// Panics if `keys` is empty.
#[track_caller]
pub fn incidents(keys: &'static [&'static str]) -> impl Strategy<Value = Vec<Incident>> {
    <Search>::new().incidents(keys)
}

/// Calls `service` with a client for each of three replicas, and injects the incidents while it
/// runs.
///
/// This is [`Search::simulate`] with the default settings.
///
/// # Panics
///
/// Panics if it is called inside a tokio runtime, if an incident names a replica above 2, or if the
/// service has not returned after an hour of simulated time.
#[track_caller]
pub fn simulate<T>(incidents: &[Incident], service: impl AsyncFnOnce([LockClient; 3]) -> T) -> T {
    <Search>::new().simulate(incidents, service)
}

/// The settings of a search: the number of replicas, and the timing of incidents.
///
/// Keep it in a constant, so that generating and simulating use the same settings. The constant's
/// type is plain `Search` for three replicas.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::testkit::search::Search;
/// use proptest::prelude::*;
///
/// const SEARCH: Search<2> = Search::new().longest_delay(Duration::from_secs(45));
///
/// proptest! {
///     # /*
///     #[test]
///     # */
///     fn tokens_differ(incidents in SEARCH.incidents(&["k"])) {
///         let tokens = SEARCH.simulate(&incidents, async |[a, b]| {
///             let token = async |lease: leasehold::Lease| lease.fencing_token();
///             tokio::join!(a.lock("k").run(token), b.lock("k").run(token))
///         });
///         if let (Ok(first), Ok(second)) = tokens {
///             prop_assert_ne!(first, second);
///         }
///     }
/// }
/// # tokens_differ();
/// ```
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Search<const REPLICAS: usize = 3> {
    period: Duration,
    longest_delay: Duration,
    limit: Duration,
}

impl<const REPLICAS: usize> Search<REPLICAS> {
    /// Creates a search with the default timing.
    pub const fn new() -> Self {
        const { assert!(REPLICAS > 0, "a search needs at least one replica") };
        Self {
            period: Duration::from_secs(20),
            longest_delay: Duration::from_secs(10),
            limit: Duration::from_secs(3_600),
        }
    }

    /// Sets the period in which incidents start. The default is the first 20 seconds of a run.
    ///
    /// It should be about as long as the service is busy.
    pub const fn period(mut self, period: Duration) -> Self {
        self.period = period;
        self
    }

    /// Sets the longest outage or delay. The default is 10 seconds.
    ///
    /// It should exceed the service's TTL, so that an outage can cost a replica its lock.
    pub const fn longest_delay(mut self, delay: Duration) -> Self {
        self.longest_delay = delay;
        self
    }

    /// Sets the simulated time within which the service must return. The default is an hour.
    pub const fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Generates lists of up to eight incidents for a service that locks these keys.
    ///
    /// Lost responses and delays hit acquisitions, renewals, releases, hand-overs and writes of
    /// fenced values. A job's key is its name.
    ///
    /// # Panics
    ///
    /// Panics if `keys` is empty.
    #[track_caller]
    pub fn incidents(
        self,
        keys: &'static [&'static str],
    ) -> impl Strategy<Value = Vec<Incident>> + use<REPLICAS> {
        assert!(
            !keys.is_empty(),
            "the list of keys is empty; name at least one key that the service locks, so that its \
             leases can expire"
        );

        let up_to = |time: Duration| 0..=u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let parts = (select(keys), 0..REPLICAS, select(VERBS), up_to(self.longest_delay));
        let trouble = (0..5, parts).prop_map(|(kind, (key, replica, verb, ms))| match kind {
            0 => Trouble::Expiry { key },
            1 => Trouble::Outage { replica, ms },
            2 => Trouble::LostResponse { replica, verb },
            3 => Trouble::LateResponse { replica, verb, ms },
            _ => Trouble::LateRequest { replica, verb, ms },
        });

        let incident =
            (up_to(self.period), trouble).prop_map(|(at_ms, trouble)| Incident { at_ms, trouble });
        let incidents = prop::collection::vec(incident, 0..=MAX_INCIDENTS);

        // proptest removes incidents first, and then simplifies the rest, which can make more of
        // them needless. These flags start out true, and give it a second chance to remove those.
        let flags = [prop::bool::weighted(1.0); MAX_INCIDENTS];
        (incidents, flags).prop_map(|(incidents, flags)| {
            zip(incidents, flags).filter_map(|(incident, keep)| keep.then_some(incident)).collect()
        })
    }

    /// Calls `service` with a client for each replica, and injects the incidents while it runs.
    ///
    /// Each call has its own runtime with paused time, and a new memory store that the replicas
    /// share. The same incidents give the same run, within the limits of guarantee D1.
    ///
    /// The clock starts five seconds before midnight UTC on 31 December 2023, a Sunday. A job that
    /// is served every minute, hour or day therefore has an occurrence five seconds into the run.
    ///
    /// # Panics
    ///
    /// Panics if it is called inside a tokio runtime, if an incident names a replica that does not
    /// exist, or if the service has not returned within the [limit](Self::limit).
    #[track_caller]
    pub fn simulate<T>(
        self,
        incidents: &[Incident],
        service: impl AsyncFnOnce([LockClient; REPLICAS]) -> T,
    ) -> T {
        assert!(
            Handle::try_current().is_err(),
            "`simulate` starts its own runtime, so it cannot be called inside one; call it from a \
             plain `#[test]` instead of a `#[tokio::test]`"
        );
        if let Some(replica) = incidents.iter().filter_map(Incident::replica).max() {
            assert!(
                replica < REPLICAS,
                "an incident names replica {replica}, but the replicas are numbered from 0 to {}; \
                 correct the incident, or use a `Search<{}>`",
                REPLICAS - 1,
                replica.saturating_add(1)
            );
        }

        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        let finished = runtime.expect("a runtime should start").block_on(async {
            let clock = TokioClock::starting_at(SystemTime::UNIX_EPOCH + START);
            let store = MemoryProvider::builder().clock(clock).build();
            let links: [Faults; REPLICAS] = std::array::from_fn(|_| Faults::new());
            for incident in incidents {
                tokio::spawn(incident.inject(store.clone(), links.to_vec()));
            }

            let clients = links.map(|link| LockClient::new(link.around(store.clone())));
            timeout(self.limit, service(clients)).await
        });

        let Ok(output) = finished else {
            panic!(
                "the service has not returned after {:?} of simulated time; stop it with \
                 `tokio::time::timeout` if it serves forever, or raise `Search::limit` if it needs \
                 longer; otherwise it is stuck, or waiting for real I/O",
                self.limit
            );
        };
        output
    }
}

impl<const REPLICAS: usize> Default for Search<REPLICAS> {
    fn default() -> Self {
        Self::new()
    }
}
