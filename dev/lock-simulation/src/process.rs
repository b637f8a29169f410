//! One life of a process: its clock, which drifts and stops waking it during a pause, and its end.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use lock_core::clock::{Clock, Moment, Sleep};
use lock_core::{LockClient, OwnerToken};

use crate::history::Time;
use crate::scenario::{FaultKind, ms};
use crate::stores;
use crate::world::{World, date};

const MILLION: u128 = 1_000_000;

/// No run lasts this long.
const NEVER: Duration = Duration::from_hours(365 * 24);

/// The tasks of a crashed process cannot be found and aborted. Instead, its clock jumps past every
/// deadline at these times after the crash, so that they and the tasks that they spawn give up.
const JUMPS: [Duration; 3] = [ms(100_000), ms(140_000), ms(180_000)];

#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) world: Arc<World>,
    pub(crate) id: usize,
    /// How often the process had crashed before.
    pub(crate) life: usize,
    /// When it crashes next.
    pub(crate) death: Time,
}

impl Process {
    /// Returns the life of a process that is current at a time, unless it is down.
    pub(crate) fn at(world: &Arc<World>, id: usize, time: Time) -> Option<Self> {
        let crashes = || world.faults(id).filter(|fault| fault.kind == FaultKind::Crash);
        let starts = || crashes().map(|crash| crash.start());
        let life = starts().filter(|start| *start <= time).count();
        let death = starts().filter(|start| *start > time).min().unwrap_or(NEVER);
        let is_up = !crashes().any(|crash| crash.is_active(time));
        is_up.then(|| Self { world: Arc::clone(world), id, life, death })
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.world.now() >= self.death
    }

    /// Returns a random generator that does not depend on the other processes.
    pub(crate) fn rng(&self, purpose: usize) -> Rng {
        let mix = |seed, part: usize| Rng::with_seed(seed ^ part as u64).u64(..);
        let seed = self.world.scenario.setup.seed;
        Rng::with_seed([0, self.id, self.life, purpose].into_iter().fold(seed, mix))
    }

    /// Creates the process's client.
    pub(crate) fn connect(&self) -> LockClient {
        let this = self.clone();
        let rng = Mutex::new(self.rng(usize::MAX));
        let mint = move || {
            let token = OwnerToken::from_bits(rng.lock().unwrap().u128(..).to_le_bytes());
            this.world.history().owners.insert(token.fingerprint(), (this.id, this.world.now()));
            Ok(token)
        };
        let builder = LockClient::builder(stores::provider(self)).clock(self.clone());
        let setup = &self.world.scenario.setup;
        let builder = match setup.processes[self.id].timeout {
            Some(timeout) => builder.request_timeout(ms(timeout)),
            None => builder,
        };
        builder.owner_tokens(mint).ttl(ms(setup.ttl)).build().unwrap()
    }

    /// Waits while the process is paused.
    pub(crate) async fn resumed(&self) {
        let pauses = || self.world.faults(self.id).filter(|fault| fault.kind == FaultKind::Pause);
        while let Some(pause) = pauses().find(|pause| pause.is_active(self.world.now())) {
            self.world.until(pause.end()).await;
        }
    }

    /// Waits for a true time, and then for the end of any pause.
    pub(crate) async fn sleep_true(&self, time: Time) {
        self.world.until(time).await;
        self.resumed().await;
    }

    /// Returns the true time at which this clock reaches a moment.
    pub(crate) fn true_time(&self, moment: Moment) -> Time {
        let nanos = (moment.since_start().as_nanos() * MILLION).div_ceil(self.rate());
        let time = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let after =
            |(jump, n): (Duration, u32)| (self.death + jump).max(time.saturating_sub(NEVER * n));
        JUMPS.into_iter().zip(1..).map(after).fold(time.min(NEVER), Time::min)
    }

    fn rate(&self) -> u128 {
        let drift = self.world.scenario.setup.processes[self.id].drift;
        MILLION.saturating_add_signed(drift.into())
    }
}

impl Clock for Process {
    fn now(&self) -> Moment {
        let now = self.world.now();
        let jumped = JUMPS.iter().filter(|jump| now >= self.death + **jump).map(|_| NEVER);
        let now = now + jumped.sum::<Duration>();
        let nanos = now.as_nanos() * self.rate() / MILLION;
        Moment::from_start(Duration::from_nanos(nanos.try_into().unwrap()))
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        let this = self.clone();
        Box::pin(async move { this.sleep_true(this.true_time(moment)).await })
    }

    fn wall_time(&self) -> SystemTime {
        date(self.world.now())
    }
}
