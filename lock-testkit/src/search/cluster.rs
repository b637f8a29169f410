//! One run: a store, the replicas that share it, and the injection of incidents.

use std::array;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lock_core::__client::{run_on_host, set_host};
use lock_core::__private::spawn;
use lock_core::clock::TokioClock;
use lock_core::{ClientBuilder, LockClient};
use lock_memory::{Fault, MemoryProvider};
use tokio::time::sleep;

use super::incident::{Incident, Trouble};
use super::join::join;
use super::keys::{Keys, stands_for};
use super::link::Link;
use super::replica::{Process, Replica, Stop};
use super::trap::Trap;

/// Five seconds before Monday, 1 January 2024, in UTC. Most schedules then have an occurrence while
/// incidents are happening. Users' saved failures depend on this date.
const START: Duration = Duration::from_secs(1_704_067_200 - 5);

#[derive(Clone)]
pub(super) struct Cluster<const REPLICAS: usize> {
    store: MemoryProvider,
    replicas: [Arc<Replica>; REPLICAS],
    options: fn(ClientBuilder) -> ClientBuilder,
    keys: Keys,
    traps: Arc<[Trap]>,
}

impl<const REPLICAS: usize> Cluster<REPLICAS> {
    /// Creates the store, and schedules the incidents on the current runtime.
    pub(super) fn start(
        incidents: &[Incident],
        options: fn(ClientBuilder) -> ClientBuilder,
    ) -> Self {
        let clock = TokioClock::starting_at(SystemTime::UNIX_EPOCH + START);
        let cluster = Self {
            store: MemoryProvider::builder().clock(clock).as_stand_in().build(),
            replicas: array::from_fn(|_| Arc::default()),
            options,
            keys: Keys::default(),
            traps: incidents.iter().filter_map(trap).collect(),
        };
        for &incident in incidents {
            spawn(cluster.clone().inject(incident));
        }
        cluster
    }

    pub(super) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns a client for each replica, which crashes and pauses only cut off.
    pub(super) fn clients(&self) -> [LockClient; REPLICAS] {
        self.replicas.each_ref().map(|replica| self.client(self.link(replica.immortal())))
    }

    /// Runs the service on every replica, until each has returned.
    pub(super) async fn serve_each<T>(
        &self,
        service: impl AsyncFn(usize, LockClient) -> T,
    ) -> [T; REPLICAS] {
        join(array::from_fn(|replica| self.serve(replica, &service))).await
    }

    /// Runs the service on one replica, and again after each crash.
    async fn serve<T>(&self, replica: usize, service: &impl AsyncFn(usize, LockClient) -> T) -> T {
        loop {
            let link = self.link(self.replicas[replica].start().await);
            let mut locks = self.client(link.clone());
            set_host(&mut locks, Arc::new(link));
            if let Some(output) = run_on_host(&locks, service(replica, locks.clone())).await {
                return output;
            }
        }
    }

    fn link(&self, process: Process) -> Link {
        Link {
            store: self.store.clone(),
            process,
            keys: self.keys.clone(),
            traps: Arc::clone(&self.traps),
        }
    }

    fn client(&self, link: Link) -> LockClient {
        let network = link.process.replica.network.clone();
        let client = (self.options)(LockClient::builder(network.around(link))).build();
        client
            .unwrap_or_else(|error| panic!("the options of `Search::client` are invalid: {error}"))
    }

    /// Waits for the incident's time, and makes it happen.
    async fn inject(self, incident: Incident) {
        let millis = Duration::from_millis;
        let network = |replica: usize| &self.replicas[replica].network;
        sleep(millis(incident.at_ms)).await;

        match incident.trouble {
            Trouble::Expiry { key: name } => {
                let keys = self.keys.all().into_iter().filter(|key| stands_for(name, key));
                keys.for_each(|key| self.store.expire_now(key));
            }
            Trouble::Outage { replica, ms } => {
                network(replica).set_down(true);
                sleep(millis(ms)).await;
                network(replica).set_down(false);
            }
            Trouble::LostResponse { replica, verb } => {
                network(replica).next(verb, 1, Fault::LoseAnswer);
            }
            Trouble::LateResponse { replica, verb, ms } => {
                network(replica).next(verb, 1, Fault::DelayAnswer(millis(ms)));
            }
            Trouble::LateRequest { replica, verb, ms } => {
                network(replica).next(verb, 1, Fault::Late(millis(ms)));
            }
            Trouble::Crash { replica, ms } => self.replicas[replica].stop(Stop::Crash(millis(ms))),
            Trouble::Pause { replica, ms } => self.replicas[replica].stop(Stop::Pause(millis(ms))),
            // Their traps exist from the start, so that they can catch the very first grant.
            Trouble::HolderCrash { .. } | Trouble::HolderPause { .. } => {}
        }
    }
}

/// Returns the trap for an incident that is tied to a key's holder.
fn trap(incident: &Incident) -> Option<Trap> {
    let millis = Duration::from_millis;
    let (key, steps, stop) = match incident.trouble {
        Trouble::HolderCrash { key, steps, ms } => (key, steps, Stop::Crash(millis(ms))),
        Trouble::HolderPause { key, steps, ms } => (key, steps, Stop::Pause(millis(ms))),
        _ => return None,
    };
    Some(Trap::new(key, millis(incident.at_ms), steps, stop))
}
