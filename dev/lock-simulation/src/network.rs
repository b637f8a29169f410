//! The link between one process and one node, where latency and most faults take effect.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use lock_core::backend::Effect;
use lock_core::connection::{CredentialSource, Credentials, Login};
use lock_core::{Error, ErrorKind, Result};
use tokio::sync::{Semaphore, oneshot};

use crate::history::Time;
use crate::keys::{Keys, key_name};
use crate::process::Process;
use crate::scenario::{Fault, FaultKind, ms};
use crate::stores::Node;
use crate::world::World;

/// The payload of an injected panic.
pub(crate) struct Injected;

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) process: Process,
    node: usize,
    rng: Mutex<Rng>,
    login: Login,
    /// The [generation](Self::generation) of the open connection. Locked while connecting.
    connection: tokio::sync::Mutex<usize>,
    pool: Semaphore,
}

/// Records how long a request kept its caller waiting, for the hits with these indices.
struct Felt<'a>(&'a World, Range<usize>);

impl Drop for Felt<'_> {
    fn drop(&mut self) {
        let now = self.0.now();
        for hit in self.0.history().hits.get_mut(self.1.clone()).unwrap_or_default() {
            hit.felt_until = hit.felt_until.max(now);
        }
    }
}

/// What the network does with one request.
struct Fate {
    /// When each copy arrives. The last one is answered.
    arrivals: Vec<Time>,
    /// How long the response takes, unless it is lost.
    response: Option<Duration>,
    panics: bool,
}

impl Link {
    /// Creates a link that is already connected.
    pub(crate) fn new(process: &Process, node: usize) -> Arc<Self> {
        let world = Arc::clone(&process.world);
        let source = CredentialSource::from_fn(move |_| {
            let known = password(&world, Fault::end);
            std::future::ready(Ok::<_, ()>(Credentials::from_password(known)))
        });
        let login = Login::new("store", Credentials::default()).with_source(Some(source));
        login.observe(Ok(())).unwrap();
        let rng = Mutex::new(process.rng(node));
        let process = process.clone();
        let setup = &process.world.scenario.setup;
        let size = setup.max_requests.filter(|_| setup.has_pool);
        let pool = Semaphore::new(size.unwrap_or(Semaphore::MAX_PERMITS));
        let mut link = Self { process, node, rng, login, connection: 0.into(), pool };
        link.connection = link.generation().into();
        Arc::new(link)
    }

    pub(crate) fn world(&self) -> &World {
        &self.process.world
    }

    pub(crate) fn node(&self) -> &Node {
        &self.world().nodes[self.node]
    }

    fn faults(&self) -> impl Iterator<Item = Fault> {
        let faults = self.world().faults(self.process.id);
        faults.filter(|fault| fault.node.is_none_or(|node| node == self.node))
    }

    fn active(&self) -> impl Iterator<Item = FaultKind> {
        let now = self.world().now();
        self.faults().filter(move |fault| fault.is_active(now)).map(|fault| fault.kind)
    }

    /// Counts the events that have closed the connection.
    pub(crate) fn generation(&self) -> usize {
        let closes = |kind: FaultKind| {
            kind.loses_data()
                || matches!(kind, FaultKind::Reset | FaultKind::Cut | FaultKind::Rotation)
        };
        let now = self.world().now();
        self.faults().filter(|fault| closes(fault.kind) && fault.start() <= now).count()
    }

    /// Records that a closed connection has ended a subscription.
    pub(crate) fn record_closing(&self, keys: Keys) {
        let now = self.world().now();
        self.hit(FaultKind::Reset, keys, now, now);
    }

    fn hit(&self, kind: FaultKind, keys: Keys, from: Time, until: Time) {
        self.world().hit(kind, self.process.id, Some(self.node), keys, from..=until);
    }

    fn latency(&self) -> Duration {
        let longest = self.world().scenario.setup.processes[self.process.id].latency[self.node];
        ms(self.rng.lock().unwrap().u64(longest.div_ceil(2)..=longest))
    }

    fn chance(&self, percent: u8) -> bool {
        self.rng.lock().unwrap().u8(..100) < percent
    }

    /// Sends a request, which `apply` executes on the node. Once sent, it outlives its caller.
    pub(crate) async fn call<T: Debug + Send + 'static>(
        self: &Arc<Self>,
        keys: Keys,
        label: impl FnOnce() -> String,
        apply: impl FnMut(&Self) -> T + Send + 'static,
    ) -> Result<T> {
        self.world().aim_at(self.process.id, None);
        let _connection = self.pool.acquire().await;
        self.send(keys, label, apply).await
    }

    /// Like [`call`](Self::call), for a subscription, which must not use the pool.
    pub(crate) async fn subscribe<T: Debug + Send + 'static>(
        self: &Arc<Self>,
        keys: Keys,
        label: impl FnOnce() -> String,
        apply: impl FnMut(&Self) -> T + Send + 'static,
    ) -> Result<T> {
        self.world().aim_at(self.process.id, None);
        self.send(keys, label, apply).await
    }

    async fn send<T: Debug + Send + 'static>(
        self: &Arc<Self>,
        keys: Keys,
        label: impl FnOnce() -> String,
        apply: impl FnMut(&Self) -> T + Send + 'static,
    ) -> Result<T> {
        let label = if self.world().is_traced { label() } else { String::new() };
        self.process.resumed().await;
        let is_stalled =
            |one: &Fault| one.kind == FaultKind::Stall && one.is_active(self.world().now());
        while let Some(stall) = self.faults().find(is_stalled) {
            self.hit(stall.kind, keys, self.world().now(), stall.end());
            self.process.sleep_true(stall.end()).await;
        }
        if self.process.is_dead() {
            return Err(unavailable("the process has crashed").with_effect(Effect::NotApplied));
        }
        let result = match self.connect(keys).await {
            Ok(generation) => self.exchange(generation, keys, label.clone(), apply).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            self.log(&label, format_args!("failed: {error}"));
        }
        result
    }

    async fn exchange<T: Debug + Send + 'static>(
        self: &Arc<Self>,
        generation: usize,
        keys: Keys,
        label: String,
        mut apply: impl FnMut(&Self) -> T + Send + 'static,
    ) -> Result<T> {
        let world = self.world();
        let this = Arc::clone(self);
        let sent = world.now();
        let first_hit = world.history().hits.len();
        let Fate { arrivals, response, panics } = self.fate(keys);
        let _felt = Felt(world, first_hit..world.history().hits.len());
        world.count("requests");
        if arrivals.is_empty() {
            self.log(&label, format_args!("is lost"));
        }
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let world = this.world();
            let mut result = None;
            for arrival in arrivals {
                world.until(arrival).await;
                // A node that restarted has no trace of the requests that were on their way.
                let mut faults = this.faults().filter(|fault| fault.kind.loses_data());
                if faults.any(|fault| (sent..=arrival).contains(&fault.start())) {
                    result = Some(None);
                    break;
                }
                let applied = apply(&this);
                let note = if response.is_none() { ", but the response is lost" } else { "" };
                this.log(&label, format_args!("(sent at {sent:.3?}): {applied:?}{note}"));
                result = Some(Some(applied));
            }
            if let Some((result, delay)) = result.zip(response) {
                world.until(world.now() + delay).await;
                let _ = sender.send(result);
            }
        });
        if panics {
            std::panic::resume_unwind(Box::new(Injected));
        }
        let Ok(result) = receiver.await else { return std::future::pending().await };
        self.process.resumed().await;
        result.filter(|_| generation == self.generation()).ok_or_else(|| {
            self.hit(FaultKind::Reset, keys, sent, world.now());
            unavailable("the connection was closed").with_disconnected(true)
        })
    }

    fn fate(&self, keys: Keys) -> Fate {
        let now = self.world().now();
        let mut arrival = now + self.latency();
        let mut back = self.latency();
        let mut copies = 1;
        let mut is_answered = true;
        let mut panics = false;
        let mut hits = Vec::new();
        for fault in self.faults().filter(|fault| fault.is_active(now)) {
            match fault.kind {
                FaultKind::Slow(by) => back += ms(by),
                FaultKind::Throttle(each) => arrival = self.node().queue_up(arrival, ms(each)),
                FaultKind::Late(most) if self.chance(50) => {
                    arrival += ms(self.rng.lock().unwrap().u64(..=most));
                }
                FaultKind::Delay(by) => arrival += ms(by),
                FaultKind::Block(key) if keys.meets(Keys::of(&key_name(key))) => {
                    arrival = arrival.max(fault.end());
                }
                FaultKind::Duplicate if copies == 1 && self.chance(50) => copies = 2,
                FaultKind::LoseRequests(percent) if self.chance(percent) => copies = 0,
                FaultKind::Partition => copies = 0,
                FaultKind::LoseResponses(percent) if self.chance(percent) => is_answered = false,
                FaultKind::Panic if self.chance(33) => panics = true,
                _ => continue,
            }
            hits.push(fault);
        }
        let copy = |n| if n == 0 { arrival } else { arrival + self.latency() * 2 };
        let arrivals: Vec<_> = (0..copies).map(copy).collect();
        // A request without a response holds its slot, so the outage counts until the fault ends.
        let answered = arrivals.last().filter(|_| is_answered).map(|last| *last + back);
        for fault in hits {
            self.hit(fault.kind, keys, now, answered.unwrap_or(fault.end()));
        }
        Fate { arrivals, response: is_answered.then_some(back), panics }
    }

    /// Logs in again if the connection was closed, and returns its generation.
    async fn connect(&self, keys: Keys) -> Result<usize> {
        let world = self.world();
        let began = self.world().now();
        let is_down = |kind: &FaultKind| {
            matches!(kind, FaultKind::Down | FaultKind::Cut) || kind.loses_data()
        };
        if self.active().any(|kind| is_down(&kind)) {
            let end = began + self.latency() + ms(1);
            self.hit(FaultKind::Down, keys, began, end);
            self.process.sleep_true(end).await;
            return Err(unavailable("the store is down").with_effect(Effect::NotApplied));
        }
        let mut connection = self.connection.lock().await;
        while *connection != self.generation() {
            let now = world.now();
            let generation = self.generation();
            let end = now + self.latency() * 2;
            self.hit(FaultKind::Reset, Keys::ALL, began, end);
            let handshake = |secrets: lock_core::connection::Secrets| async move {
                self.process.sleep_true(end).await;
                if secrets.password() == Some(&password(world, Fault::start)) {
                    return Ok(());
                }
                // The request keeps its slot between logins, and none works until the fault ends.
                let rotations = self.faults().filter(|fault| fault.kind == FaultKind::Rotation);
                let ends = rotations.filter(|fault| fault.is_active(end)).map(|fault| fault.end());
                self.hit(FaultKind::Rotation, Keys::ALL, now, ends.max().unwrap_or(end));
                Err(Error::new(ErrorKind::Denied, "wrong password"))
            };
            self.login.open(handshake).await?;
            *connection = generation;
        }
        Ok(*connection)
    }

    /// Delivers a message that the node sends unasked, and returns whether it arrived.
    pub(crate) async fn push(&self, keys: Keys) -> bool {
        let now = self.world().now();
        let mut delay = self.latency();
        for kind in self.active() {
            match kind {
                FaultKind::Slow(by) => delay += ms(by),
                FaultKind::LoseResponses(percent) if !self.chance(percent) => continue,
                FaultKind::Partition
                | FaultKind::Down
                | FaultKind::Cut
                | FaultKind::LoseResponses(_) => {
                    self.hit(kind, keys, now, now);
                    return false;
                }
                _ => continue,
            }
            self.hit(kind, keys, now, now + delay);
        }
        self.process.sleep_true(now + delay).await;
        !self.process.is_dead()
    }

    pub(crate) fn log(&self, label: &str, what: std::fmt::Arguments<'_>) {
        self.world().log(format_args!("  p{} > n{} {label} {what}", self.process.id, self.node));
    }
}

/// Returns the password after the rotations that have reached their `time`.
fn password(world: &World, time: fn(&Fault) -> Time) -> String {
    let rotations = world.scenario.faults.iter().filter(|fault| fault.kind == FaultKind::Rotation);
    rotations.filter(|fault| time(fault) <= world.now()).count().to_string()
}

fn unavailable(message: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::Unknown)
}
