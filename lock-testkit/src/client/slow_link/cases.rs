//! The cases of the slow-link suite.

use std::time::Duration;

use lock_core::{LockClient, LockGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::base::skip::Skip;
use crate::client::store::{SOON, Store, Verdict, builder, ms, needs, ttl};
use crate::relay::{Relay, Shape};

/// The shortest TTL that a case uses, which leaves room for a busy machine.
const MIN_TTL: Duration = Duration::from_secs(10);

const BEYOND_THE_TIMEOUT: Duration = ms(2_500);

/// A client behind a relay, and its renewed locks.
struct Holder<'a> {
    store: &'a Store,
    relay: Relay,
    locks: LockClient,
    guards: Vec<LockGuard>,
    ttl: Duration,
    /// What to do if a lock is lost.
    advice: String,
}

impl<'a> Holder<'a> {
    /// Acquires locks while the link is still fast. Their TTL is a little over three renewals, if
    /// each round trip takes `round_trip`.
    async fn new(store: &'a Store, round_trip: Duration, keys: &[&str]) -> Result<Self, Skip> {
        let servers =
            store.server.addresses().ok_or_else(|| needs("`ClientSubject::relayed_with`"))?;
        let relay = Relay::start(servers);
        let provider = store.prefixed(store.server.connect_through(relay.addresses()).await);
        let locks = builder(provider).build().unwrap();

        let round_trips = store.server.renewal_round_trips();
        let ttl = ttl(&locks, MIN_TTL.max(round_trip * round_trips * 13 / 4));
        let advice = format!(
            "that TTL assumes `ClientSubject::renewal_round_trips({round_trips})`; raise the \
             number if a renewal takes more, as it does on a compare-and-swap store, which needs \
             at least two"
        );

        let mut guards = Vec::new();
        store.stalls();
        for key in keys {
            let lock = locks.lock(*key).ttl(ttl).wait_at_most(SOON);
            guards.push(lock.acquire().await.unwrap());
        }
        Ok(Self { store, relay, locks, guards, ttl, advice })
    }

    /// Replaces the advice, for a case whose TTL does not depend on the number of round trips.
    fn advising(self, advice: &str) -> Self {
        Self { advice: advice.to_owned(), ..self }
    }

    /// Checks that the locks outlast their first lease.
    async fn keeps_its_locks(&self) -> Verdict {
        tokio::time::sleep(self.ttl + self.ttl / 4).await;
        for guard in &self.guards {
            if let Err(error) = guard.check(Duration::ZERO) {
                // The slow link leaves a lease little slack.
                self.store.stalls.excuse(self.ttl / 4)?;
                panic!(
                    "guarantee G6: a lock with a TTL of {:?} was lost: {error:#}\n{}",
                    self.ttl, self.advice
                );
            }
        }
        Ok(())
    }
}

async fn survives(store: &Store, round_trip: Duration, shape: Shape) -> Verdict {
    let holder = Holder::new(store, round_trip, &["one"]).await?;
    holder.relay.shape(shape);
    holder.keeps_its_locks().await
}

fn late_responses(response_delay: Duration) -> Shape {
    Shape { response_delay, ..Shape::default() }
}

/// Every renewal times out, and every one succeeds.
///
/// Covers G6.
pub(super) async fn responses_slower_than_the_request_timeout_cost_no_lock(
    store: &Store,
) -> Verdict {
    survives(store, BEYOND_THE_TIMEOUT, late_responses(BEYOND_THE_TIMEOUT)).await
}

/// Covers G6, Q1.
pub(super) async fn responses_slower_than_a_node_timeout_cost_no_lock(store: &Store) -> Verdict {
    survives(store, ms(300), late_responses(ms(300))).await
}

/// Covers G6.
pub(super) async fn slow_requests_cost_no_lock(store: &Store) -> Verdict {
    survives(store, ms(1_200), Shape { request_delay: ms(1_200), ..Shape::default() }).await
}

/// Covers G6.
pub(super) async fn latency_spikes_cost_no_lock(store: &Store) -> Verdict {
    let shape = Shape { spike: Some(BEYOND_THE_TIMEOUT), ..late_responses(ms(20)) };
    survives(store, BEYOND_THE_TIMEOUT, shape).await
}

/// The link may be too slow to open another connection, so the locks have to share one.
///
/// Covers G6, T3.
pub(super) async fn staggered_locks_survive_a_slow_link(store: &Store) -> Verdict {
    let mut holder = Holder::new(store, BEYOND_THE_TIMEOUT, &[]).await?;
    for number in 0..12 {
        let lock = holder.locks.lock(format!("k{number}")).ttl(holder.ttl).wait_at_most(SOON);
        holder.guards.push(lock.acquire().await.unwrap());
        tokio::time::sleep(holder.ttl / 36).await;
    }
    holder.relay.shape(late_responses(ms(1_250)));
    holder.keeps_its_locks().await
}

/// Waiting for a slow response must not keep a dead connection in use.
///
/// Covers G3, R-10.
pub(super) async fn a_renewed_lock_survives_silent_connections(store: &Store) -> Verdict {
    let holder = Holder::new(store, Duration::ZERO, &["one", "other"]).await?.advising(
        "the open connections went silent, but new ones would work; use \
         `backend::Connections`, which replaces a connection if only a new one responds",
    );
    holder.relay.blackhole();
    holder.keeps_its_locks().await
}

/// A call that is dropped before its response says nothing about its connection.
///
/// Covers G6.
pub(super) async fn cancellations_on_a_slow_link_cost_no_lock(store: &Store) -> Verdict {
    let holder = Holder::new(store, BEYOND_THE_TIMEOUT, &["one"]).await?;
    holder.relay.shape(late_responses(ms(1_500)));
    let cancel = async {
        for number in 0..u64::MAX {
            let _ =
                timeout(ms(1_100), holder.locks.lock(format!("job/{number}")).try_acquire()).await;
            sleep(ms(2_000)).await;
        }
    };
    tokio::select! {
        verdict = holder.keeps_its_locks() => verdict,
        () = cancel => unreachable!("the loop has no end"),
    }
}

/// The attempts and their undos compete with the renewal for a connection, and the link may be too
/// slow to open another.
///
/// Covers G2, G6.
pub(super) async fn other_attempts_on_a_slow_link_cost_no_lock(store: &Store) -> Verdict {
    let holder = Holder::new(store, BEYOND_THE_TIMEOUT, &["one"]).await?;
    holder.relay.shape(late_responses(ms(1_500)));
    let attempt = async {
        let mut attempts = JoinSet::new();
        for number in 0..u64::MAX {
            let lock = holder.locks.lock(format!("job/{number}"));
            attempts.spawn(async { drop(lock.try_acquire().await) });
            sleep(ms(250)).await;
        }
    };
    tokio::select! {
        verdict = holder.keeps_its_locks() => verdict,
        () = attempt => unreachable!("the loop has no end"),
    }
}

/// On a store with compare-and-swap, each write by a waiter can cost the holder a race.
///
/// Covers G4, G6.
pub(super) async fn impatient_waiters_cannot_depose_a_distant_holder(store: &Store) -> Verdict {
    let mut holder = Holder::new(store, ms(150), &["key"]).await?;
    holder.relay.shape(late_responses(ms(150)));

    let mut waiters = JoinSet::new();
    for _ in 0..4 {
        let near = store.client(&[]).await?;
        waiters.spawn(async move {
            while near.lock("key").wait_at_most(ms(300)).acquire().await.is_err() {
                sleep(ms(10)).await;
            }
        });
    }

    holder.keeps_its_locks().await?;
    assert!(
        waiters.try_join_next().is_none(),
        "guarantee E1: a waiter got the key while it was held"
    );

    // A slow server may be unable to grant even a free key within the wait of an impatient waiter.
    let patient = store.client(&[]).await?;
    holder.guards.clear();
    let succession = async {
        holder.locks.drain().await;
        waiters.shutdown().await;
        patient.lock("key").wait_at_most(SOON).acquire().await.unwrap()
    };

    // The lease has more than half of its TTL left.
    if timeout(holder.ttl / 2, succession).await.is_err() {
        store.stalls.excuse(holder.ttl / 2)?;
        panic!("guarantee G5: the holder's release did not get through");
    }
    Ok(())
}

/// A burst must queue in the client, rather than in the network and in front of the renewals.
///
/// Covers G6, T4.
pub(super) async fn a_burst_on_a_narrow_link_costs_no_lock(store: &Store) -> Verdict {
    let holder = Holder::new(store, Duration::ZERO, &["one"]).await?.advising(
        "renewals may have waited behind the burst; limit the requests in flight with \
         `ProviderInfo::with_max_requests`",
    );
    holder.relay.shape(Shape { bytes_per_second: Some(500_000), ..Shape::default() });
    let padding = "x".repeat(holder.locks.info().max_key_len().min(200).saturating_sub(20));

    let burst = async {
        let lock = |number| {
            holder.locks.lock(format!("{number}{padding}")).ttl(ttl(&holder.locks, 2 * SOON))
        };
        let acquisitions = (0..store.scaled(3_000)).map(|number| lock(number).no_wait().acquire());
        let results = acquisitions.collect::<JoinSet<_>>().join_all().await;

        let count = results.len();
        let mut errors = results.iter().filter_map(|one| one.as_ref().err());
        if let Some(first) = errors.next() {
            store.stalls.excuse(LockClient::DEFAULT_REQUEST_TIMEOUT)?;
            panic!(
                "{} of {count} acquisitions failed, the first with: {first:#}",
                errors.count() + 1
            );
        }

        drop(results);
        holder.locks.drain().await;
        Ok(())
    };

    tokio::try_join!(burst, holder.keeps_its_locks())?;
    holder.keeps_its_locks().await
}
