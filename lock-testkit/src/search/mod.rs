//! Searches a service for locking bugs with [proptest](https://docs.rs/proptest).
//!
//! [`incidents`] generates lists of crashes, pauses, outages, expired leases, and lost or late
//! messages. [`simulate_each`] runs three replicas of your service in simulated time, and injects
//! one such list. Your test then checks what the service did. If that fails, proptest shrinks the
//! list and prints it. Passing that list to `simulate_each` replays the failure, and prints a
//! timeline to standard error. Runs print nothing while proptest is trying or shrinking a list from
//! `incidents` on their thread.
//!
//! If an incident or a deadlock names a key, the timeline keeps every line of that key. Of the other
//! keys, it keeps only losses, failed waits and takeovers, and counts the rest. It always leaves out
//! the recipes' probes for their markers, and repeated polls. Set `LOCK_TESTKIT_FULL_TIMELINE=1` to print every line as
//! it happens, among your own output.
//!
//! Use a [`Search`] to change the number of replicas, their clients' options or the timing.
//!
//! # Examples
//!
//! ```
//! use std::cell::Cell;
//!
//! use leasehold::LockClient;
//! use leasehold::testkit::search::{incidents, simulate_each};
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
//!         simulate_each(&incidents, async |_replica, locks| report(locks, &sent).await);
//!         prop_assert!(sent.get() >= 3);
//!     }
//! }
//! # every_replica_gets_its_turn();
//! ```

mod cluster;
mod deadlock;
mod digest;
mod generate;
mod host;
mod incident;
mod join;
mod key_check;
mod keys;
mod link;
mod replica;
mod searching;
mod shrink;
mod timeline;
mod trap;
mod world;

use std::convert::identity;
use std::io::Write as _;
use std::pin::pin;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{ClientBuilder, LockClient, LockKey};
pub use lock_memory::Verb;
use proptest::strategy::Strategy;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

use cluster::Cluster;
use deadlock::History;
pub use incident::{Incident, Trouble};
use key_check::KeyCheck;
use searching::Searching;
use timeline::{Printer, Timeline};
use world::World;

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

/// Runs `service` once for each of three replicas, and injects the incidents meanwhile.
///
/// This is [`Search::simulate_each`] with the default settings.
///
/// # Panics
///
/// Panics if it is called inside a tokio runtime, if an incident names a replica above 2, if the
/// run has had a [deadlock](Search::allow_deadlocks), or if a replica has not returned after an
/// hour of simulated time.
#[track_caller]
pub fn simulate_each<T>(
    incidents: &[Incident],
    service: impl AsyncFn(usize, LockClient) -> T,
) -> [T; 3] {
    <Search>::new().simulate_each(incidents, service)
}

/// Like [`simulate_each`], for a test that directs the three replicas itself. Crashes and pauses
/// only cut a replica off from the store.
///
/// This is [`Search::simulate`] with the default settings.
///
/// # Panics
///
/// As for [`simulate_each`].
#[track_caller]
pub fn simulate<T>(incidents: &[Incident], service: impl AsyncFnOnce([LockClient; 3]) -> T) -> T {
    <Search>::new().simulate(incidents, service)
}

/// The settings of a search: the number of replicas, their clients, and the timing of incidents.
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
/// const SEARCH: Search<2> = Search::new()
///     .client(|client| client.ttl(Duration::from_secs(5)))
///     .longest_delay(Duration::from_secs(10));
///
/// proptest! {
///     # /*
///     #[test]
///     # */
///     fn tokens_differ(incidents in SEARCH.incidents(&["k"])) {
///         let tokens = SEARCH.simulate_each(&incidents, async |_replica, locks| {
///             locks.lock("k").run(async |lease| lease.fencing_token()).await
///         });
///         if let [Ok(first), Ok(second)] = tokens {
///             prop_assert_ne!(first, second);
///         }
///     }
/// }
/// # tokens_differ();
/// ```
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Search<const REPLICAS: usize = 3> {
    client: fn(ClientBuilder) -> ClientBuilder,
    period: Duration,
    longest_delay: Duration,
    limit: Duration,
    history: fn() -> History,
}

impl<const REPLICAS: usize> Search<REPLICAS> {
    /// Creates a search with the default settings.
    pub const fn new() -> Self {
        const { assert!(REPLICAS > 0, "a search needs at least one replica") };
        Self {
            client: identity,
            period: Duration::from_secs(20),
            longest_delay: LockClient::DEFAULT_TTL.saturating_mul(2),
            limit: Duration::from_hours(1),
            history: History::default,
        }
    }

    /// Sets the options of every replica's client, such as its TTL.
    ///
    /// Keep the default wait, because one under 20 seconds hides [deadlocks](Self::allow_deadlocks).
    pub const fn client(mut self, options: fn(ClientBuilder) -> ClientBuilder) -> Self {
        self.client = options;
        self
    }

    /// Sets the period in which incidents start. The default is the first 20 seconds of a run.
    ///
    /// It should be about as long as the service is busy.
    pub const fn period(mut self, period: Duration) -> Self {
        self.period = period;
        self
    }

    /// Sets the longest outage, delay, pause or time until a restart. The default is a minute.
    ///
    /// It should be about twice the service's TTL, so that an incident can cost a replica its lock.
    /// Short incidents are common whatever the setting.
    pub const fn longest_delay(mut self, delay: Duration) -> Self {
        self.longest_delay = delay;
        self
    }

    /// Sets the simulated time within which the service must return. The default is an hour.
    pub const fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Lets a run pass although it has had a deadlock.
    ///
    /// By default, a run fails if holders have waited for each other's keys for 20 seconds, with no
    /// incident in effect, until a wait failed and its holder released its lock at that instant.
    /// Each of the other waits must belong to the work of `run` under the lock in question, or be
    /// followed by that lock's release in the same way. Unrelated tasks, standby candidates and
    /// code that backs off sooner therefore pass.
    ///
    /// To tell a release that follows from the failure from one that coincides with it, the search
    /// delays the failure of such a wait by a few milliseconds. This method turns that off too.
    pub const fn allow_deadlocks(mut self) -> Self {
        self.history = History::allowing_deadlocks;
        self
    }

    /// Generates lists of up to eight incidents for a service that locks these keys.
    ///
    /// Lost responses and delays hit acquisitions, renewals, releases, hand-overs and writes of
    /// fenced values. For a job, an election or a `Once`, give its name as the key. If there are
    /// several keys, most lists concentrate on up to three of them. Most outages cut off all
    /// replicas at once, with an incident for each.
    ///
    /// If no run of a search has locked one of the keys, proptest aborts before the last case, with
    /// a message that lists the keys that were locked. This catches a mistyped key, provided that
    /// the cases are simulated on the test's own thread and one of them had no incidents.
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

        let lists = generate::lists(keys, REPLICAS, self.period, self.longest_delay);
        KeyCheck::new(lists, keys)
    }

    /// Runs `service` once for each replica, and injects the incidents meanwhile. Returns the
    /// replicas' outputs, in order.
    ///
    /// The closure gets the replica's number and its client. After a crash, it is called again with
    /// a new client, so keep whatever survives a crash, such as a fake database, outside it.
    ///
    /// Crashes and pauses stop the closure's future. In tasks that the service has spawned, they
    /// stop every acquisition, and the work of `run`, `Lease::spawn` and the recipes. After a crash,
    /// that work is dropped and the call never returns.
    ///
    /// **The rest of a spawned task keeps running**, and is only cut off from the store. That
    /// includes its code between `acquire` and `release`, and any task that the work starts with
    /// `tokio::spawn`. What a task owns outside the work is not dropped by a crash, so it must not
    /// hold a mutex of your fakes across such a call. The closure of `run_blocking` takes no
    /// simulated time, and is never interrupted. If a guard outlives a crash in this way, the search
    /// prints one notice to standard error, even if the test passes.
    ///
    /// Each call has its own runtime with paused time, and a new memory store that the replicas
    /// share and that claims [`CrossProcess`](lock_core::Capability::CrossProcess). The same
    /// incidents give the same run, within the limits of guarantee D1.
    ///
    /// The clock starts five seconds before midnight UTC on 31 December 2023, a Sunday. A job that
    /// is served every minute, every hour or daily at midnight UTC therefore has an occurrence five
    /// seconds into the run. Give any other job such a schedule for the search.
    ///
    /// # Panics
    ///
    /// Panics if it is called inside a tokio runtime, if an incident names a replica that does not
    /// exist, if the [client's options](Self::client) are invalid, if the run has had a
    /// [deadlock](Self::allow_deadlocks), or if a replica has not returned within the
    /// [limit](Self::limit). In the last case, the message names any replicas that wait for each
    /// other.
    #[track_caller]
    pub fn simulate_each<T>(
        self,
        incidents: &[Incident],
        service: impl AsyncFn(usize, LockClient) -> T,
    ) -> [T; REPLICAS] {
        self.run(incidents, async |cluster| cluster.serve_each(service).await)
    }

    /// Like [`simulate_each`](Self::simulate_each), for a test that directs the replicas itself. It
    /// calls `service` once, with all the clients.
    ///
    /// **Crashes and pauses only cut a replica off from the store**, because this cannot tell which
    /// part of the future belongs to that replica. Its code keeps running, and keeps its client.
    ///
    /// # Panics
    ///
    /// As for [`simulate_each`](Self::simulate_each).
    #[track_caller]
    pub fn simulate<T>(
        self,
        incidents: &[Incident],
        service: impl AsyncFnOnce([LockClient; REPLICAS]) -> T,
    ) -> T {
        self.run(incidents, async |cluster| service(cluster.clients()).await)
    }

    #[track_caller]
    fn run<T>(
        self,
        incidents: &[Incident],
        service: impl AsyncFnOnce(&Cluster<REPLICAS>) -> T,
    ) -> T {
        assert!(
            Handle::try_current().is_err(),
            "a simulation starts its own runtime, so it cannot run inside one; call it from a \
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
            let is_replay = !Searching::is_under_way();
            let timeline = if is_replay { Timeline::printed() } else { Timeline::silent() };
            let cluster = Cluster::start(incidents, self.client, timeline, (self.history)());
            let World { keys, timeline, history, outlived, .. } = &*cluster.world;
            let _printer = Printer(timeline);

            // The service outlives the timeout, so that its waits can be described.
            let mut service = pin!(service(&cluster));
            let finished = timeout(self.limit, &mut service).await;
            key_check::report_run(incidents, &locked(keys));
            if let Some(key) = outlived.get().filter(|_| is_replay || key_check::is_first_notice())
            {
                print_notice(key);
            }

            let history = locked(history);
            match history.deadlock(timeline) {
                Some((cycle, end)) => Err(deadlock_message(&cycle, timeline.seconds_at(end))),
                None => {
                    finished.map_err(|_| limit_message(self.limit, history.current_cycle(timeline)))
                }
            }
        });
        match finished {
            Ok(output) => output,
            Err(message) => panic!("{message}"),
        }
    }
}

impl<const REPLICAS: usize> Default for Search<REPLICAS> {
    fn default() -> Self {
        Self::new()
    }
}

fn print_notice(key: &LockKey) {
    // libtest captures `eprintln!`, and would show nothing if the test passes.
    let _ = writeln!(
        std::io::stderr(),
        "note: a guard of {:?} outlived its replica's crash, because the search cannot stop a \
         spawned task between `acquire` and `release`; to find bugs in that code, pass it to `run` \
         or `LockGuard::run`",
        key.as_str()
    );
}

fn deadlock_message(cycle: &str, end: f64) -> String {
    format!(
        "the service had a deadlock until a wait failed at {end:.3} s: {cycle}; lock the keys in \
         the same order everywhere or with a `LockSet`, or use `Search::allow_deadlocks` if this \
         is intended"
    )
}

fn limit_message(limit: Duration, cycle: Option<String>) -> String {
    let cycle = cycle.map(|cycle| format!("; these waits form a cycle: {cycle}"));
    format!(
        "the service has not returned after {limit:?} of simulated time; stop it with \
         `tokio::time::timeout` if it serves forever, or raise `Search::limit` if it needs longer; \
         otherwise it is stuck, or waiting for real I/O{}",
        cycle.unwrap_or_default()
    )
}
