//! One run: a store, the replicas that share it, and the injection of incidents.

use std::array;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use lock_core::__client::{Hosting, with_host};
use lock_core::__private::{locked, spawn};
use lock_core::backend::Inspect as _;
use lock_core::clock::TokioClock;
use lock_core::{ClientBuilder, LockClient};
use lock_memory::{Fault, MemoryProvider};
use tokio::time::sleep;

use super::deadlock::History;
use super::incident::{Incident, Trouble};
use super::join::join;
use super::keys::stands_for;
use super::link::Link;
use super::replica::{Process, Replica, Stop};
use super::timeline::Timeline;
use super::trap::Trap;
use super::world::World;

/// Five seconds before Monday, 1 January 2024, in UTC. Most schedules then have an occurrence while
/// incidents are happening. Users' saved failures depend on this date.
const START: Duration = Duration::from_secs(1_704_067_200 - 5);

#[derive(Clone)]
pub(super) struct Cluster<const REPLICAS: usize> {
    pub(super) world: Arc<World>,
    replicas: [Arc<Replica>; REPLICAS],
    options: fn(ClientBuilder) -> ClientBuilder,
}

impl<const REPLICAS: usize> Cluster<REPLICAS> {
    /// Creates the store, and schedules the incidents on the current runtime.
    pub(super) fn start(
        incidents: &[Incident],
        options: fn(ClientBuilder) -> ClientBuilder,
        timeline: Timeline,
        history: History,
    ) -> Self {
        let clock = TokioClock::starting_at(SystemTime::UNIX_EPOCH + START);
        let world = Arc::new(World {
            store: MemoryProvider::builder().clock(clock).as_stand_in().build(),
            keys: Mutex::default(),
            traps: Mutex::new(incidents.iter().filter_map(trap).collect()),
            timeline: Arc::new(timeline),
            history: Mutex::new(history),
            outlived: OnceLock::new(),
        });
        let replica = |number| Arc::new(Replica::new(number, Arc::clone(&world.timeline)));

        let cluster = Self { replicas: array::from_fn(replica), world, options };
        for &incident in incidents {
            spawn(cluster.clone().inject(incident));
        }
        cluster
    }

    /// Returns a client for each replica, which crashes and pauses only cut off.
    pub(super) fn clients(&self) -> [LockClient; REPLICAS] {
        self.replicas.each_ref().map(|replica| self.client(replica.immortal()))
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
            let process = self.replicas[replica].start().await;
            let locks = self.client(process.clone());
            tokio::select! {
                biased;
                output = Hosting::of(&locks).run(service(replica, locks.clone())) => return output,
                () = process.crash() => {}
            }
        }
    }

    fn client(&self, process: Process) -> LockClient {
        let network = process.replica.network.clone();
        let link = Link { world: Arc::clone(&self.world), process };
        let builder = (self.options)(LockClient::builder(network.around(link.clone())));
        with_host(builder, Arc::new(link))
            .build()
            .unwrap_or_else(|error| panic!("the options of `Search::client` are invalid: {error}"))
    }

    /// Waits for the incident's time, and makes it happen.
    async fn inject(self, incident: Incident) {
        let millis = Duration::from_millis;
        let stop = |replica: usize, stop| self.replicas[replica].stop(stop, format_args!(""));
        let spoil =
            |replica: usize, verb, fault| self.replicas[replica].network.next(verb, 1, fault);
        sleep(millis(incident.at_ms)).await;

        match incident.trouble {
            Trouble::Expiry { key } => self.expire(key).await,
            Trouble::Outage { replica, ms } => self.cut_off(replica, millis(ms)).await,
            Trouble::LostResponse { replica, verb } => spoil(replica, verb, Fault::LoseAnswer),
            Trouble::LateResponse { replica, verb, ms } => {
                spoil(replica, verb, Fault::DelayAnswer(millis(ms)));
            }
            Trouble::LateRequest { replica, verb, ms } => {
                spoil(replica, verb, Fault::Late(millis(ms)));
            }
            Trouble::Crash { replica, ms } => stop(replica, Stop::Crash(millis(ms))),
            Trouble::Pause { replica, ms } => stop(replica, Stop::Pause(millis(ms))),
            // Their traps exist from the start, so that they can catch the very first grant.
            Trouble::HolderCrash { key, .. } | Trouble::HolderPause { key, .. } => {
                self.world.timeline.name(key);
            }
        }
    }

    /// Ends the leases on the keys for which this name stands.
    async fn expire(&self, name: &str) {
        let World { store, keys, timeline, .. } = &*self.world;
        timeline.name(name);
        let keys = locked(keys).clone();
        for key in keys.iter().filter(|key| stands_for(name, key.as_str())) {
            let occupancy = store.inspect(key).await.expect("the memory store does not fail");
            occupancy.holders().iter().for_each(|holder| timeline.expiry(holder.owner()));
            store.expire_now(key);
        }
    }

    async fn cut_off(&self, replica: usize, time: Duration) {
        let network = &self.replicas[replica].network;
        let timeline = &self.world.timeline;

        network.set_down(true);
        timeline.incident(replica, time, format_args!("is cut off from the store for {time:?}"));
        sleep(time).await;
        network.set_down(false);
        timeline.note(replica, None, format_args!("can reach the store again"));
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
