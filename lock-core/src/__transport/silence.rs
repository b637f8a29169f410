//! The rule that tells a slow connection from a silent one.
//!
//! Waiting alone cannot tell them apart, and replacing a slow connection only adds the cost of
//! connecting. A connection that keeps requests waiting is therefore only *suspect*, and stays in
//! use. The next request opens another one as a *probe*. If that succeeds while there is still no
//! response, the route is fine and the old connection is not.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::Split;
use crate::__private::spawn;
use crate::error::Result;
use crate::mutex::lock;

/// A connection is suspect after this long without a response, or after twice as long as its last
/// response took.
const SUSPECT_AFTER: Duration = Duration::from_millis(250);

/// The bounds on how long a request waits for a probe, before it uses the suspect connection.
const MIN_HEAD_START: Duration = Duration::from_millis(100);
const MAX_HEAD_START: Duration = Duration::from_secs(1);

/// How often that request looks at the suspect connection. Even the first look comes before the
/// probe, because the response may have arrived while this process was not running.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Requests that follow a response more closely than this skip the check for a closed connection.
const IDLE_AFTER: Duration = Duration::from_micros(500);

/// How a connection is responding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// It has kept no request waiting for unusually long.
    Responsive,
    /// It is either slow or dead.
    Suspect,
    /// It has not responded for [`Silence::LONGEST_RESPONSE`].
    Silent,
}

/// Measures for how long a connection, or a pool of them, has not responded.
///
/// Only time in which a request was waiting counts. A cancelled request therefore adds little, but
/// callers that all give up early still reveal a dead connection.
#[derive(Debug, Default)]
pub struct Silence(Mutex<SilenceState>);

#[derive(Debug, Default)]
struct SilenceState {
    /// Advances with each response. Requests from before the last one no longer count.
    round: u64,
    /// How many of this round's requests are waiting, and since when at least one has been.
    waiting: Option<(usize, Instant)>,
    /// The time that was spent waiting earlier in this round.
    waited: Duration,
    last_response_took: Duration,
    answered_at: Option<Instant>,
}

impl Silence {
    /// The longest time for which a single response is awaited (guarantee G6).
    pub const LONGEST_RESPONSE: Duration = Duration::from_secs(5);

    /// Counts a request as waiting, until the result is answered or dropped.
    pub fn begin(&self) -> Waiting<'_> {
        let now = Instant::now();
        let mut state = lock(&self.0);
        state.waiting.get_or_insert((0, now)).0 += 1;
        Waiting { silence: self, round: state.round, since: now, is_answered: false }
    }

    /// Returns for how long requests have waited since the last response.
    pub fn duration(&self) -> Duration {
        lock(&self.0).duration()
    }

    /// Returns how long the last response took.
    pub fn latency(&self) -> Duration {
        lock(&self.0).last_response_took
    }

    /// Judges the connection by that time.
    pub fn health(&self) -> Health {
        let state = lock(&self.0);
        match state.duration() {
            time if time >= Self::LONGEST_RESPONSE => Health::Silent,
            time if time >= SUSPECT_AFTER.max(2 * state.last_response_took) => Health::Suspect,
            _ => Health::Responsive,
        }
    }

    /// Lets the driver notice whether the server has closed an idle connection. Returns whether the
    /// connection was idle.
    ///
    /// A driver's task finds that out only while its runtime runs. A request that is written to
    /// such a connection may have arrived for all the client knows, and a release could then no
    /// longer report a loss (guarantee G4).
    pub async fn notice_closure(&self) -> bool {
        let answered_at = lock(&self.0).answered_at;
        let is_idle = answered_at.is_none_or(|at| at.elapsed() >= IDLE_AFTER);
        if is_idle {
            // The runtime first polls its sockets, and then runs the tasks that they have woken.
            yield_now().await;
            yield_now().await;
        }
        is_idle
    }

    /// Forgets the requests so far, because their connections have been replaced.
    pub fn reset(&self) {
        lock(&self.0).next_round();
    }
}

impl SilenceState {
    fn duration(&self) -> Duration {
        self.waited + self.waiting.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn next_round(&mut self) {
        self.round += 1;
        self.waiting = None;
        self.waited = Duration::ZERO;
    }
}

/// Opens an extra connection, for a request that also waits for an open one to become free.
///
/// The server may be full, or the link too slow to connect, while the open connections work. A
/// failure is therefore held back for as long as `has_others` is true.
///
/// # Errors
///
/// Returns the error from `opening`.
pub async fn open_patiently<T>(
    opening: impl Future<Output = Result<T>>,
    has_others: impl Fn() -> bool,
) -> Result<T> {
    let opened = opening.await;
    // After a pending login the client resends the request, and may have a new password by then.
    if opened.as_ref().is_err_and(|error| !error.is_login_pending()) {
        let give_up = Instant::now() + 2 * Silence::LONGEST_RESPONSE;
        while has_others() && Instant::now() < give_up {
            sleep(CHECK_EVERY).await;
        }
    }
    opened
}

/// A request that waits for its response.
#[derive(Debug)]
#[must_use = "the request counts only until this is dropped"]
pub struct Waiting<'a> {
    silence: &'a Silence,
    round: u64,
    since: Instant,
    is_answered: bool,
}

impl Waiting<'_> {
    /// Records that the server has responded, even if with an error.
    pub fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.silence.0);
        if self.is_answered {
            let now = Instant::now();
            state.last_response_took = now - self.since;
            state.answered_at = Some(now);
            state.next_round();
        } else if state.round == self.round {
            match &mut state.waiting {
                Some((count @ 2.., _)) => *count -= 1,
                _ => {
                    state.waited = state.duration();
                    state.waiting = None;
                }
            }
        }
    }
}

/// Runs the probes for one connection or pool, one at a time. The background runtime runs its own,
/// because a probe on a blocked runtime never ends.
#[derive(Debug, Default)]
pub struct Probes {
    states: Split<Arc<Mutex<ProbeState>>>,
    opening_took: Mutex<Duration>,
}

#[derive(Debug, Default)]
struct ProbeState {
    running_since: Option<Instant>,
    /// When the last probe ended without replacing anything.
    failed_at: Option<Instant>,
}

impl Probes {
    /// Records how long it took to open a connection, from which a probe's head start follows.
    pub fn record_opening(&self, took: Duration) {
        *lock(&self.opening_took) = took;
    }

    /// Gives a probe a head start over a suspect connection, and starts one if none is running.
    ///
    /// The future from `probe` opens a connection. If `health` is still not responsive by then, it
    /// replaces the old one and returns `true`. It runs in a task, and so outlives this call.
    pub async fn run<F: Future<Output = bool> + Send + 'static>(
        &self,
        health: impl Fn() -> Health,
        probe: impl FnOnce() -> F,
    ) {
        sleep(CHECK_EVERY).await;
        if health() == Health::Responsive {
            return;
        }
        if let Some(running) = self.begin() {
            let probe = probe();
            spawn(async move { running.end(probe.await) });
        }
        while health() != Health::Responsive && self.has_head_start() {
            sleep(CHECK_EVERY).await;
        }
    }

    fn begin(&self) -> Option<RunningProbe> {
        let mut state = lock(self.states.current());
        let has_just_failed = state.failed_at.is_some_and(|at| at.elapsed() < SUSPECT_AFTER);
        (state.running_since.is_none() && !has_just_failed).then(|| {
            state.running_since = Some(Instant::now());
            RunningProbe(Arc::clone(self.states.current()))
        })
    }

    fn has_head_start(&self) -> bool {
        let head_start = (2 * *lock(&self.opening_took)).clamp(MIN_HEAD_START, MAX_HEAD_START);
        lock(self.states.current()).running_since.is_some_and(|since| since.elapsed() < head_start)
    }
}

/// A running probe. It ends when dropped, even by the shutdown of its runtime.
struct RunningProbe(Arc<Mutex<ProbeState>>);

impl RunningProbe {
    fn end(self, has_replaced: bool) {
        lock(&self.0).failed_at = (!has_replaced).then(Instant::now);
    }
}

impl Drop for RunningProbe {
    fn drop(&mut self) {
        lock(&self.0).running_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[tokio::test(start_paused = true)]
    async fn only_time_spent_waiting_counts() {
        let silence = Silence::default();
        for health in [Health::Responsive, Health::Responsive, Health::Suspect] {
            let cancelled = silence.begin();
            sleep(ms(100)).await;
            drop(cancelled);
            sleep(ms(60_000)).await;
            assert_eq!(silence.health(), health);
        }
        silence.begin().answered();
        assert_eq!(silence.health(), Health::Responsive);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_responses_raise_the_threshold_up_to_a_limit() {
        let silence = Silence::default();
        let slow = silence.begin();
        sleep(ms(3_000)).await;
        slow.answered();
        let _next = silence.begin();
        sleep(ms(4_900)).await;
        assert_eq!(silence.health(), Health::Responsive);
        sleep(ms(100)).await;
        assert_eq!(silence.health(), Health::Silent);
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_a_probe_only_during_its_head_start() {
        for (opening, waits, health) in [(55, 70, Health::Responsive), (500, 110, Health::Suspect)]
        {
            let silence = Arc::new(Silence::default());
            let _unanswered = silence.begin();
            sleep(SUSPECT_AFTER).await;

            let replaced = Arc::clone(&silence);
            let probe = async move || {
                sleep(ms(opening)).await;
                replaced.reset();
                true
            };

            let began = Instant::now();
            Probes::default().run(|| silence.health(), probe).await;
            assert_eq!((began.elapsed(), silence.health()), (ms(waits), health));

            // A late probe still replaces the connection, for the next request.
            sleep(ms(opening)).await;
            assert_eq!(silence.health(), Health::Responsive);
        }
    }

    /// Covers G3.
    #[tokio::test]
    async fn probe_of_a_blocked_runtime_delays_only_the_application() {
        let probes = Arc::new(Probes::default());
        let _never_ends = probes.begin().unwrap();
        assert!(probes.begin().is_none());

        let background = crate::__private::background().unwrap();
        assert!(background.spawn(async move { probes.begin().is_some() }).await.unwrap());
    }

    /// A statement that is blocked on one connection says nothing about the rest of its pool.
    #[tokio::test(start_paused = true)]
    async fn request_that_has_been_overtaken_no_longer_counts() {
        let silence = Silence::default();
        let _blocked = silence.begin();
        silence.begin().answered();
        sleep(ms(60_000)).await;
        assert_eq!(silence.health(), Health::Responsive);
    }
}
