//! The stores: each node's data, and the provider through which a process reaches it.

mod memory;
mod register;
mod tap;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::backend::ProviderInfo;
use lock_core::{LockKey, LockProvider, Result};
use lock_quorum::Quorum;

use crate::history::{Stored, Time};
use crate::network::Link;
use crate::process::Process;
use crate::scenario::{FaultKind, Features, Setup, Store, ms};
use crate::world::World;

#[derive(Debug)]
pub(crate) struct Node {
    data: Data,
    /// When a throttled node has worked off its backlog.
    busy_until: Mutex<Time>,
}

#[derive(Debug)]
enum Data {
    Memory(memory::Server),
    Register(Arc<register::Server>),
}

impl Node {
    pub(crate) fn all(setup: &Setup) -> Vec<Self> {
        let memory = |skew| Data::Memory(memory::Server::new(ms(skew)));
        let data = match &setup.store {
            Store::Memory(_) => vec![memory(0)],
            Store::Quorum { skews, .. } => skews.iter().copied().map(memory).collect(),
            Store::Register(setup) => vec![Data::Register(register::Server::new(*setup))],
        };
        data.into_iter().map(|data| Self { data, busy_until: Mutex::default() }).collect()
    }

    /// Returns when a throttled node will have handled every request that it has received.
    pub(crate) fn busy_until(&self) -> Time {
        *self.busy_until.lock().unwrap()
    }

    /// Returns when a throttled node handles a request that arrives at a time.
    pub(crate) fn queue_up(&self, arrival: Time, takes: Duration) -> Time {
        let mut busy_until = self.busy_until.lock().unwrap();
        *busy_until = busy_until.max(arrival) + takes;
        *busy_until
    }

    pub(crate) fn wipe(&self) {
        match &self.data {
            Data::Memory(server) => server.wipe(),
            Data::Register(server) => server.restore(register::Records::new()),
        }
    }

    /// Takes a snapshot, and returns a function that restores it. Only a register has snapshots.
    pub(crate) fn snapshot(&self) -> impl FnOnce() {
        let records = self.register().snapshot();
        move || self.register().restore(records)
    }

    fn memory(&self) -> &memory::Server {
        let Data::Memory(server) = &self.data else { panic!("this is no memory store") };
        server
    }

    fn register(&self) -> &Arc<register::Server> {
        let Data::Register(server) = &self.data else { panic!("this is no register") };
        server
    }
}

/// Creates a process's provider.
pub(crate) fn provider(process: &Process) -> impl LockProvider {
    tap::Tap::new(process, backend(process))
}

fn backend(process: &Process) -> Arc<dyn LockProvider> {
    let setup = &process.world.scenario.setup;
    let faults = &process.world.scenario.faults;
    let info = || {
        let resends = faults.iter().any(|fault| fault.kind == FaultKind::Duplicate);
        let info = ProviderInfo::new("simulated").with_clock(Arc::new(process.clone()));
        let info = info.with_resending(resends);
        let info = info.with_current_reads(setup.processes[process.id].current_reads);
        setup.max_requests.into_iter().fold(info, ProviderInfo::with_max_requests)
    };
    let remote = |node, features| memory::Remote::new(Link::new(process, node), features, info());
    match setup.store {
        Store::Memory(features) => Arc::new(remote(0, features)),
        Store::Quorum { batches, .. } => {
            let features = Features { renew_batch: batches, batch: batches, ..Features::default() };
            let nodes = (0..setup.nodes()).map(|node| remote(node, features));
            Arc::new(if batches { Quorum::coalescing(nodes) } else { Quorum::new(nodes) }.unwrap())
        }
        Store::Register(setup) => {
            Arc::new(register::provider(Link::new(process, 0), setup, info()))
        }
    }
}

/// Looks up a key's leases on every node, bypassing the network. Also returns whether the
/// nodes have listed all of them.
pub(crate) fn stored(world: &World, key: &str) -> (Vec<Stored>, bool) {
    let key = LockKey::new(key).unwrap();
    let mut leases = Vec::new();
    let mut is_complete = true;
    for (node, Node { data, .. }) in world.nodes.iter().enumerate() {
        let occupancy = match data {
            Data::Memory(server) => server.inspect(&key),
            Data::Register(server) => server.inspect(&key),
        };
        is_complete &= occupancy.live() == occupancy.holders().len();
        leases.extend(occupancy.holders().iter().map(|holder| Stored {
            node,
            owner: holder.owner(),
            token: holder.fencing(),
            is_permit: holder.mode().limit().is_some(),
            until: world.now() + holder.remaining().unwrap(),
        }));
    }
    (leases, is_complete)
}

/// Runs an operation on a node, where nothing waits or fails.
fn at_once<T>(operation: impl Future<Output = Result<T>>) -> T {
    tokio::task::unconstrained(operation).now_or_never().expect("the operation waited").unwrap()
}

/// A response that the timeline leaves out, because it is long or contains random nonces.
struct Quiet<T>(T);

impl<T> std::fmt::Debug for Quiet<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ok")
    }
}
