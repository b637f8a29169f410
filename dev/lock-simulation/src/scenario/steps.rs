//! What the applications of a scenario do.

use serde::{Deserialize, Serialize};

use super::{Millis, is_default};

/// Something that a process starts to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) at: Millis,
    pub(crate) process: usize,
    pub(crate) action: Action,
    /// Drops the action's future at its n-th await. Odd numbers drop it as it suspends, and even
    /// ones as it is woken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancel: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    Lock(LockUse),
    /// The same use of the keys `key`, `key + 1` and so on, all at once.
    Burst {
        keys: u32,
        each: LockUse,
    },
    Set(SetUse),
    /// Calls `until_free`, with the settings that concern the wait.
    UntilFree(LockUse),
    Run(RunUse),
    Revoke {
        key: u32,
    },
    /// Campaigns, and steps down after `lasts`.
    Elect {
        lasts: Millis,
        /// How long the leader's work goes on once its term is over.
        #[serde(default, skip_serializing_if = "is_default")]
        lingers: Millis,
        /// Whether it does that in a task from `Lease::spawn`.
        #[serde(default, skip_serializing_if = "is_default")]
        spawns: bool,
    },
    /// Serves the job, and shuts down after `lasts`.
    Serve {
        lasts: Millis,
        work: Work,
        #[serde(default)]
        times: Times,
        #[serde(default)]
        listens: bool,
    },
    /// Acquires an exclusive lock, and turns it into the ticket with this number.
    PassOn {
        ticket: u32,
        usage: LockUse,
    },
    /// Waits for a ticket, redeems it `after` a time, and works under its lock.
    Redeem {
        ticket: u32,
        after: Millis,
        work: Millis,
    },
    /// Pauses the served job, and resumes it after `lasts`.
    PauseJob {
        lasts: Millis,
        /// How much longer than twice that the pause would last by itself.
        #[serde(default, skip_serializing_if = "is_default")]
        margin: Millis,
    },
    /// Asks for a retry of the served job, or else for a run.
    AskJob {
        retry: bool,
        /// Whether the retry is for the oldest failure in the history, rather than the latest.
        #[serde(default, skip_serializing_if = "is_default")]
        chooses: bool,
        /// When the operator withdraws the request, if it has not ended.
        #[serde(default, skip_serializing_if = "is_default")]
        withdraws: Option<Millis>,
        /// Makes the operator withdraw it earlier.
        #[serde(default, skip_serializing_if = "is_default")]
        races: Option<Race>,
    },
    /// Runs an occurrence of another job, or else calls `run_now`.
    RunJob {
        occurrence: Option<u32>,
        work: Work,
        #[serde(default, skip_serializing_if = "is_default")]
        shutdown: Option<Shutdown>,
    },
    Once {
        key: u32,
        work: Work,
    },
    Request {
        key: u32,
        payload: u8,
        work: Work,
    },
}

/// The request of a replica that an operator tries to overtake.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Race {
    /// It asks for the job's lock.
    Turn,
    /// It asks for the lock under which it marks a request as taken.
    Taking,
}

/// The schedule with which a replica serves the job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Times {
    #[default]
    Usual,
    /// The same times, as another schedule.
    Respelled,
    /// Every second one of them.
    Halved,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LockUse {
    pub(crate) key: u32,
    pub(crate) mode: Mode,
    pub(crate) ttl: Millis,
    pub(crate) wait: Wait,
    pub(crate) order: Order,
    pub(crate) renews: bool,
    pub(crate) work: Millis,
    pub(crate) extra: Extra,
    pub(crate) ending: Ending,
    /// How often the whole cycle is repeated.
    pub(crate) times: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) attention: Attention,
    /// Whether a failed renewal brings the extra forward.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_nervous: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_hold: Option<Millis>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) renewals: Renewals,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) retry: Retry,
}

/// What a holder does about losing its lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Attention {
    #[default]
    Stops,
    /// It is told, and goes on working.
    Ignores,
    /// Nothing waits for a loss, so no task of the application checks the stop time.
    Blind,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Renewals {
    #[default]
    Default,
    /// After this percentage of the TTL.
    Every(u8),
    Timeout(Millis),
    MaxFailures(u32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Retry {
    #[default]
    Default,
    Fixed(Millis),
    /// This many delays of 50 ms.
    Few(u32),
}

/// A call to `LockSet::run`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SetUse {
    pub(crate) keys: Vec<u32>,
    pub(crate) work: Millis,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wait: Option<Millis>,
    /// Makes the first key a semaphore.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) permits: Option<Permits>,
    /// Whether the work on the first lease is done by a task from `Lease::spawn`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) spawns: bool,
    /// When the call's token is cancelled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) shutdown: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Permits {
    pub(crate) limit: u32,
    pub(crate) count: u32,
}

/// A call to `run`, followed by `drain`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunUse {
    pub(crate) key: u32,
    pub(crate) ttl: Millis,
    pub(crate) work: Millis,
    pub(crate) attention: Attention,
    /// The length of a task that the work spawns when it starts, and awaits before it returns.
    pub(crate) task: Option<Millis>,
    pub(crate) exit: Exit,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Exit {
    Return,
    Panic,
    Shutdown(Shutdown),
    /// The call is dropped after this time.
    Drop(Millis),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Shutdown {
    pub(crate) after: Millis,
    pub(crate) grace: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Permit(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Wait {
    No,
    AtMost(Millis),
    Forever,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Order {
    Default,
    Race,
    Fifo,
}

/// What a holder does halfway through its work.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Extra {
    Nothing,
    RenewTo(Millis),
    /// Increments a counter in the key's fenced value.
    Count,
    DetachAndResume,
    /// Detaches the lock, and resumes it with this TTL.
    ResumeWith(Millis),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Release,
    Drop,
    /// Drops the release at its n-th await.
    CancelRelease(u32),
    /// Calls `release_or_keep`, and releases again if that returns the guard.
    ReleaseTwice,
    Forget,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) takes: Millis,
    /// The percentage of runs that fail.
    pub(crate) fails: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) attention: Attention,
    /// Whether a task from `Lease::spawn` runs beside the work, and for as long.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) spawns: bool,
    /// Whether a job's runs fail by panicking halfway through.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) panics: bool,
}
