//! Runs the replicas of a service under generated faults, in simulated time.
//!
//! This file knows nothing about the service, so you can copy it as it is. It needs `proptest`, and
//! tokio's `macros` and `test-util` features.

use std::iter::zip;
use std::time::Duration;

use leasehold::LockClient;
use leasehold::memory::{Fault, Faults, MemoryProvider, Verb};
use proptest::prelude::*;
use proptest::sample::select;
use tokio::time::{sleep, timeout};

const REPLICAS: usize = 3;
const MAX_INCIDENTS: usize = 8;

/// Incidents start within this time, so it should be about as long as the service is busy.
const PERIOD_MS: u64 = 20_000;

/// The longest outage or delay. It should exceed the service's TTL.
const LONGEST_MS: u64 = 10_000;

/// Something that goes wrong, and when.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Incident {
    pub(crate) at_ms: u64,
    pub(crate) trouble: Trouble,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Trouble {
    /// The lease ends without its holder noticing, as it does when a process is paused.
    Expiry { key: &'static str },
    /// A replica cannot reach the store.
    Outage { replica: usize, ms: u64 },
    /// The store applies a replica's next request of this kind, but the response is lost.
    LostResponse { replica: usize, verb: Verb },
    /// The store applies the request at once, but the response is late.
    LateResponse { replica: usize, verb: Verb, ms: u64 },
    /// The request itself is late, and may arrive after the replica has given up on it.
    LateRequest { replica: usize, verb: Verb, ms: u64 },
}

/// Generates lists of incidents for a service that locks these keys.
pub(crate) fn incidents(keys: &'static [&'static str]) -> impl Strategy<Value = Vec<Incident>> {
    let verbs = select(&[Verb::TryAcquire, Verb::Renew, Verb::Release]);
    let parts = (select(keys), 0..REPLICAS, verbs, 0..LONGEST_MS);
    let trouble = (0..5, parts).prop_map(|(kind, (key, replica, verb, ms))| match kind {
        0 => Trouble::Expiry { key },
        1 => Trouble::Outage { replica, ms },
        2 => Trouble::LostResponse { replica, verb },
        3 => Trouble::LateResponse { replica, verb, ms },
        _ => Trouble::LateRequest { replica, verb, ms },
    });

    let incident = (0..PERIOD_MS, trouble).prop_map(|(at_ms, trouble)| Incident { at_ms, trouble });
    let incidents = prop::collection::vec(incident, 0..=MAX_INCIDENTS);

    // proptest removes incidents first, and then simplifies the rest, which can make more of them
    // needless. These flags start out true, and give it a second chance to remove those.
    let flags = [prop::bool::weighted(1.0); MAX_INCIDENTS];
    (incidents, flags).prop_map(|(incidents, flags)| {
        zip(incidents, flags).filter_map(|(incident, keep)| keep.then_some(incident)).collect()
    })
}

/// Calls `service` with one client per replica, and makes the incidents happen while it runs.
///
/// The attribute gives each call its own runtime, and makes this function synchronous, as proptest
/// requires.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(crate) async fn simulate<T>(
    incidents: &[Incident],
    service: impl AsyncFnOnce([LockClient; REPLICAS]) -> T,
) -> T {
    let store = MemoryProvider::new();
    let links: [Faults; REPLICAS] = Default::default();
    for &incident in incidents {
        tokio::spawn(inject(incident, store.clone(), links.clone()));
    }

    let clients = links.map(|link| LockClient::new(link.around(store.clone())));
    let hour = Duration::from_secs(3600);
    timeout(hour, service(clients)).await.expect("the service should finish within an hour")
}

async fn inject(incident: Incident, store: MemoryProvider, links: [Faults; REPLICAS]) {
    let millis = Duration::from_millis;
    sleep(millis(incident.at_ms)).await;

    match incident.trouble {
        Trouble::Expiry { key } => store.expire_now(key),
        Trouble::Outage { replica, ms } => {
            links[replica].set_down(true);
            sleep(millis(ms)).await;
            links[replica].set_down(false);
        }
        Trouble::LostResponse { replica, verb } => links[replica].next(verb, 1, Fault::LoseAnswer),
        Trouble::LateResponse { replica, verb, ms } => {
            links[replica].next(verb, 1, Fault::DelayAnswer(millis(ms)));
        }
        Trouble::LateRequest { replica, verb, ms } => {
            links[replica].next(verb, 1, Fault::Late(millis(ms)));
        }
    }
}
