//! The verbs of a lock: read the record, take one step, and write it if it is unchanged.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_core::backend::{
    Attempt, Claim, Effect, FencingFloor, Release, Renewal, Ttl, check_raise,
};
use lock_core::{Error, ErrorKind, FencingToken, Lock, LockKey, Result};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::course::{Course, Next, Swap};
use crate::name::name;
use crate::record::Record;
use crate::register::{Change, Found, NewRecord, Register};
use crate::sweeper::Sweeper;
use crate::time::Time;
use crate::transition::Step;
use crate::turns::{Lines, Turns};

/// How long a verb lets others go first. A lock depends on renewals and releases, so acquisitions
/// wait longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Haste {
    Renewing,
    Releasing,
    Acquiring,
}

impl Haste {
    /// How long a verb pauses after another process was faster, `tries` times before. A try took
    /// `took`.
    fn pause(self, tries: u32, took: Duration) -> Duration {
        let factor = 2_u32.saturating_pow(tries).min(LONGEST_PAUSE);
        let longest = took.max(Duration::from_millis(1)) * factor;
        match self {
            Self::Acquiring => longest.mul_f64(fastrand::f64()),
            _ if tries == 0 => Duration::ZERO,
            _ => (longest / 4).mul_f64(fastrand::f64()),
        }
    }
}

/// The longest pause between two tries, as a multiple of what one takes.
const LONGEST_PAUSE: u32 = 32;

/// How many races an acquisition loses before it locks the record. It usually finds the key held
/// after the first, but a reader of a busy key could lose them all.
const ACQUIRE_RACES: u32 = 3;

/// The state that all locks of one provider share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    turns: Turns,
    sweeper: Sweeper,
}

/// A claim that is bound to a register.
pub(crate) struct RegisterLock<R> {
    register: Arc<R>,
    shared: Arc<Shared>,
    claim: Claim,
    name: String,
    lines: Arc<Lines>,
}

impl<R: Register> RegisterLock<R> {
    pub(crate) fn new(register: Arc<R>, shared: &Arc<Shared>, claim: Claim) -> Self {
        let name = name(claim.key().as_str(), register.limits().name());
        Self { lines: shared.turns.of(&name), register, shared: Arc::clone(shared), claim, name }
    }

    /// Takes a step on the present record, and again while other writers are faster.
    async fn step<T: Clone + Send + 'static>(
        &self,
        haste: Haste,
        step: impl Fn(&Claim, &mut Record, &Time) -> Result<Step<T>> + Clone + Send + 'static,
    ) -> Result<T> {
        let line = match haste {
            Haste::Renewing => &self.lines.renewing,
            Haste::Releasing => &self.lines.releasing,
            Haste::Acquiring => &self.lines.acquiring,
        };
        let _turn = line.wait().await;
        // What acquires leaves room for what renews and releases.
        let most = self.register.limits().record();
        let most = if haste == Haste::Acquiring { most - most / 8 } else { most };
        let mut exclusive = haste != Haste::Acquiring && self.lines.take_exclusive_write();
        let mut course = Course::new();
        let mut tries = 0;
        loop {
            let began = Instant::now();
            let (tell, mut told) = oneshot::channel();
            let (claim, step, so_far) = (self.claim.clone(), step.clone(), course.clone());
            let change = Change::new(move |found| {
                // A store can be late. Nobody needs what a caller wanted that has left.
                if tell.is_closed() {
                    return None;
                }
                let planned = plan(so_far, &claim, most, found, step);
                let (plan, new) = planned.unwrap_or_else(|error| (Plan::Answer(Err(error)), None));
                tell.send(plan).ok().and(new)
            });
            let updated = if exclusive {
                self.register.update_exclusive(&self.name, change).await
            } else {
                self.register.update(&self.name, change).await
            };
            told.close(); // a store that is late must not write any more
            match (told.try_recv(), updated) {
                (Ok(Plan::Answer(answer)), _) => return answer,
                (Ok(Plan::Write { nonce, answer, creates }), updated) => {
                    let swap = match updated {
                        Ok(true) => Swap::Written,
                        Ok(false) => Swap::Changed,
                        Err(error) if error.effect() == Effect::NotApplied => return Err(error),
                        Err(error) => Swap::Unknown(error.with_effect(Effect::Unknown)),
                    };
                    let is_unknown = matches!(swap, Swap::Unknown(_));
                    course = Course::new();
                    if let Some(answer) = course.swapped(nonce, answer, swap) {
                        if creates {
                            self.shared.sweeper.record_created(&self.register, &self.name);
                        }
                        return Ok(answer);
                    }
                    if is_unknown {
                        continue;
                    }
                }
                // The store hit a conflict while locking the record, before it could read it.
                (Err(_), Ok(false)) if exclusive => {}
                // The record could not be read.
                (Err(_), updated) => {
                    let effect =
                        if course.has_sent() { Effect::Unknown } else { Effect::NotApplied };
                    let error = updated.err().unwrap_or_else(|| {
                        Error::new(ErrorKind::Unavailable, "the store has not read the record")
                    });
                    return Err(error.with_effect(effect));
                }
            }
            if haste != Haste::Acquiring {
                self.lines.mark_contended();
            }
            sleep(haste.pause(tries, began.elapsed())).await;
            tries += 1;
            exclusive = haste != Haste::Acquiring || tries >= ACQUIRE_RACES;
        }
    }

    /// Ends the grant of the key with this fencing token, whoever has it.
    pub(crate) async fn revoke(&self, fencing: FencingToken) -> Result<Release> {
        self.step(Haste::Releasing, move |_, record, time| Ok(record.revoke(fencing, time))).await
    }

    async fn attempt(&self, floor: u64) -> Result<Attempt> {
        let most = self.register.limits().holders();
        self.step(Haste::Acquiring, move |claim, record, time| {
            record.attempt(claim, floor, most, time)
        })
        .await
    }
}

/// What a verb does with the record that was read.
enum Plan<T> {
    Answer(Result<T>),
    /// It writes a record with this nonce, and gives this answer if that takes effect.
    Write {
        nonce: u64,
        answer: T,
        creates: bool,
    },
}

/// Takes a step on the record that was read, unless the course of the verb ends with it.
fn plan<V, T: Clone>(
    mut course: Course<T, Error>,
    claim: &Claim,
    most: usize,
    found: Found<V>,
    step: impl Fn(&Claim, &mut Record, &Time) -> Result<Step<T>>,
) -> Result<(Plan<T>, Option<NewRecord>)> {
    let has_sent = course.has_sent();
    let (version, mut record, time) = match understand(claim.key(), found) {
        Err(error) if has_sent => return Err(error.with_effect(Effect::Unknown)),
        known => known?,
    };
    match course.read(version.as_ref().map(|_| record.nonce)) {
        Next::Answer(answer) => return Ok((Plan::Answer(Ok(answer)), None)),
        Next::Unknown(error) => return Err(error),
        Next::Step => {}
    }
    let Step { answer, writes } = step(claim, &mut record, &time)?;
    if !writes {
        return Ok((Plan::Answer(Ok(answer)), None));
    }
    let new = seal(record, most, &time)?;
    Ok((Plan::Write { nonce: new.as_write().nonce, answer, creates: version.is_none() }, Some(new)))
}

/// Gives a changed record a fresh nonce, and encodes it in at most `most` bytes.
pub(crate) fn seal(mut record: Record, most: usize, time: &Time) -> Result<NewRecord> {
    record.nonce = getrandom::u64().map_err(|source| {
        Error::new(ErrorKind::Unavailable, "the system has no random numbers")
            .with_effect(Effect::NotApplied)
            .with_source(source)
    })?;
    Ok(NewRecord::new(record.write(most)?, record.nonce, record.keep(time)))
}

/// What is known of a key: the version of its record, the record, and the time.
type Known<V> = (Option<V>, Record, Time);

/// Reads the record of a key. A key without a record gets an empty one.
pub(crate) async fn read<R: Register>(
    register: &R,
    name: &str,
    key: &LockKey,
) -> Result<Known<R::Version>> {
    let found = register.read(name).await.map_err(|error| error.with_effect(Effect::NotApplied))?;
    understand(key, found)
}

fn understand<V>(key: &LockKey, found: Found<V>) -> Result<Known<V>> {
    Ok(match found.record {
        Some((version, bytes)) => (Some(version), Record::read(key, &bytes)?, found.time),
        None => (None, Record::new(key, &found.time), found.time),
    })
}

#[async_trait]
impl<R: Register> Lock for RegisterLock<R> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.attempt(0).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.step(Haste::Renewing, move |claim, record, time| Ok(record.renew(claim, ttl, time)))
            .await
    }

    async fn release(&self) -> Result<Release> {
        self.step(Haste::Releasing, |claim, record, time| Ok(record.release(claim, time))).await
    }

    fn as_fencing_floor(&self) -> Option<&dyn FencingFloor> {
        Some(self)
    }
}

#[async_trait]
impl<R: Register> FencingFloor for RegisterLock<R> {
    async fn try_acquire_above(&self, floor: FencingToken) -> Result<Attempt> {
        self.attempt(floor.as_u64()).await
    }

    async fn raise(&self, to: FencingToken) -> Result<Option<FencingToken>> {
        check_raise(to)?;
        self.step(Haste::Releasing, move |claim, record, time| Ok(record.raise(claim, to, time)))
            .await
    }
}

impl<R> fmt::Debug for RegisterLock<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RegisterLock").field(&self.claim).finish()
    }
}
