//! A cache of credentials that refreshes them in the background.
//!
//! The libraries' caches make a request wait for the refresh, and some fail that request if the
//! refresh fails. A renewal could then lose its lock although the old keys are still valid.

use std::error::Error as StdError;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lock_core::__private::{locked, spawn_may_block};
use lock_core::__transport::{delayed_by, report_login, time_left};
use lock_core::backend::Effect;
use lock_core::clock::{Clock, SystemClock};
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::{self, Handle};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::logins::{Cause, Login};

/// The shortest interval between two calls to the source.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// How long requests wait for the replacement of rejected keys, before they try those again.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(2);

/// A call that takes longer is abandoned, so that the next one can start.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Keys are refreshed this long before they expire, or halfway there if that is later.
const REFRESH_AHEAD: Duration = Duration::from_mins(5);

/// How long keys are used that seem to have expired already, as they do if our clock is ahead.
const MIN_LIFETIME: Duration = Duration::from_secs(5);

/// The longest pause after a failed refresh.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// What a source returns: the keys and, if that is known, when they expire.
pub type Loaded<T> = Result<(T, Option<SystemTime>), Box<dyn StdError + Send + Sync>>;

/// The credentials of one provider. Clones share them.
#[derive(Clone)]
pub struct Keys<T>(Arc<Shared<T>>);

struct Shared<T> {
    clock: Box<dyn Clock>,
    /// The message for a source that has never worked.
    advice: &'static str,
    /// How often keys without a known expiry are refreshed.
    refresh_every: Duration,
    created: Instant,
    state: Mutex<State<T>>,
    call_ended: Notify,
}

struct State<T> {
    current: Option<Current<T>>,
    has_loaded: bool,
    last_call: Option<Call>,
    /// Why the last call that has ended failed, if it did.
    error: Option<Error>,
    /// Whether the first login has failed in a way that is worth another call.
    is_retrying: bool,
}

/// The deadlines are on the wall clock, which keeps running while a machine is suspended.
struct Current<T> {
    keys: T,
    loaded: Instant,
    refresh_at: SystemTime,
    expires_at: Option<SystemTime>,
    /// When the store rejected these keys, unless the source has responded since.
    rejected: Option<Instant>,
}

struct Call {
    /// When the next call may begin.
    next_at: Instant,
    runtime: runtime::Id,
    task: AbortHandle,
    has_ended: bool,
}

impl<T: Clone + Send + 'static> Keys<T> {
    /// Creates an empty cache. `advice` is the message if the source never works, and
    /// `refresh_every` applies to keys whose expiry is not known.
    pub fn new(advice: &'static str, refresh_every: Duration) -> Self {
        Self::with_clock(Box::new(SystemClock), advice, refresh_every)
    }

    fn with_clock(clock: Box<dyn Clock>, advice: &'static str, refresh_every: Duration) -> Self {
        let state = State {
            current: None,
            has_loaded: false,
            last_call: None,
            error: None,
            is_retrying: false,
        };
        Self(Arc::new(Shared {
            clock,
            advice,
            refresh_every,
            created: Instant::now(),
            state: Mutex::new(state),
            call_ended: Notify::new(),
        }))
    }

    /// Returns valid keys. It waits for `load` if there are none, and briefly after a rejection.
    ///
    /// A first login that meets passing trouble is repeated for as long as the caller has time.
    pub async fn get<F>(&self, load: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Loaded<T>> + Send + 'static,
    {
        loop {
            let mut call_ended = pin!(self.0.call_ended.notified());
            call_ended.as_mut().enable();
            if let Some(result) = self.try_get(&load) {
                return result;
            }
            // The call may not have been allowed to start yet, or its runtime may have stopped.
            let _ = delayed_by("credentials", timeout(MIN_INTERVAL / 4, call_ended)).await;
        }
    }

    /// Asks for new keys after a request was rejected, unless they have been replaced since it was
    /// `sent`. Returns whether this is the first such rejection.
    ///
    /// The keys stay until new ones arrive, because the request may only have had an old signature.
    pub fn reject(&self, sent: Instant) -> bool {
        let mut state = locked(&self.0.state);
        let is_news =
            |current: &&mut Current<T>| current.loaded <= sent && current.rejected.is_none();
        let Some(current) = state.current.as_mut().filter(is_news) else { return false };
        current.rejected = Some(Instant::now());
        true
    }

    fn try_get<F>(&self, load: &impl Fn() -> F) -> Option<Result<T>>
    where
        F: Future<Output = Loaded<T>> + Send + 'static,
    {
        let now = self.0.clock.wall_time();
        let mut state = locked(&self.0.state);
        state.current.take_if(|current| current.expires_at.is_some_and(|at| at <= now));

        // The refresh runs in the background, so keys that are still valid stay in use.
        let is_due = |current: &Current<T>| current.refresh_at <= now || current.rejected.is_some();
        if state.current.as_ref().is_none_or(is_due)
            && state.last_call.as_ref().is_none_or(Call::allows_another)
        {
            state.last_call = Some(self.call(load()));
        }

        // Until the first call has ended, the error of an earlier connection attempt still stands.
        if state.current.is_some() || state.error.is_some() {
            report_login(state.error.as_ref().filter(|_| state.current.is_none()));
        }

        let has_ended = state.last_call.as_ref().is_some_and(|call| call.has_ended);
        match &state.current {
            Some(current) if current.awaits_replacement() => None,
            Some(current) => Some(Ok(current.keys.clone())),
            None if state.is_retrying && time_left().is_some() => {
                // A caller that runs out of time during a retry gets the last error, not a timeout.
                let has_time = state.last_call.as_ref().is_some_and(Call::next_fits);
                if has_time { None } else { state.error.clone().map(Err) }
            }
            None => state.error.clone().filter(|_| has_ended).map(Err),
        }
    }

    fn call(&self, loading: impl Future<Output = Loaded<T>> + Send + 'static) -> Call {
        let shared = Arc::clone(&self.0);
        let task = spawn_may_block(async move {
            let login = Login::default();
            let loaded = timeout(CALL_TIMEOUT, login.observe(loading)).await;
            let loaded = loaded.unwrap_or_else(|_| {
                Err(Error::new(ErrorKind::Unavailable, "the source did not respond").into())
            });
            shared.record(loaded.map_err(|error| login.cause_of(&*error)));
            shared.call_ended.notify_waiters();
        });
        let task = task.abort_handle();
        Call {
            next_at: Instant::now() + MIN_INTERVAL,
            runtime: Handle::current().id(),
            task,
            has_ended: false,
        }
    }
}

impl<T> Current<T> {
    /// Returns whether the caller should wait for new keys. It must have time left to try these.
    fn awaits_replacement(&self) -> bool {
        let has_time = time_left().is_none_or(|left| left > MIN_INTERVAL);
        has_time && self.rejected.is_some_and(|at| at.elapsed() < REPLACEMENT_WAIT)
    }
}

impl Call {
    /// A call on another runtime is not waited for, because that runtime may be idle.
    fn allows_another(&self) -> bool {
        let is_running = !self.has_ended && !self.task.is_finished();
        let is_ours = self.runtime == Handle::current().id();
        self.next_at <= Instant::now() && !(is_running && is_ours)
    }

    /// Returns whether the caller has time to wait for another result, and then to use the keys.
    fn next_fits(&self) -> bool {
        let wait = if self.has_ended { self.next_at - Instant::now() } else { Duration::ZERO };
        time_left().is_some_and(|left| left > wait + MIN_INTERVAL)
    }
}

impl<T> Shared<T> {
    /// Records the result of the call that the current task has made.
    fn record(&self, loaded: Result<(T, Option<SystemTime>), Cause>) {
        let now = self.clock.wall_time();
        let time_until = |expiry: SystemTime| expiry.duration_since(now).unwrap_or_default();
        let state = &mut *locked(&self.state);

        // A refresh ignores the login service's `Retry-After`, because renewals depend on it.
        let pause = match &loaded {
            Err(cause) if !state.has_loaded => cause.pause.max(MIN_INTERVAL),
            _ => MIN_INTERVAL,
        };
        state.is_retrying = !state.has_loaded
            && loaded.as_ref().is_err_and(|cause| self.created.elapsed() < cause.patience);

        let is_this_call = |call: &&mut Call| call.task.id() == tokio::task::id();
        if let Some(call) = state.last_call.as_mut().filter(is_this_call) {
            call.has_ended = true;
            // Callers that waited for a slow call must see its error before the next call starts.
            if loaded.is_err() {
                call.next_at = Instant::now() + pause;
            }
        }

        match loaded {
            Ok((keys, expiry)) => {
                let lifetime = expiry.map(|expiry| time_until(expiry).max(MIN_LIFETIME));
                let fresh_for = lifetime.map(|lifetime| lifetime - REFRESH_AHEAD.min(lifetime / 2));
                state.current = Some(Current {
                    keys,
                    loaded: Instant::now(),
                    refresh_at: now + fresh_for.unwrap_or(self.refresh_every),
                    expires_at: lifetime.map(|lifetime| now + lifetime),
                    rejected: None,
                });
                state.has_loaded = true;
                state.error = None;
            }
            Err(cause) => {
                // Whoever connects again gets a new cache, so the error has to carry the pause.
                let error = self.failure(cause, state.has_loaded).with_store_pause(pause);
                if let Some(current) = &mut state.current {
                    // Keep the current keys, and retry more often as their expiry approaches.
                    let pause =
                        current.expires_at.map_or(MAX_PAUSE, |expiry| time_until(expiry) / 4);
                    current.refresh_at = now + pause.min(MAX_PAUSE);
                    current.rejected = None;
                    if state.error.is_none() {
                        let error = format!("{error:#}");
                        tracing::warn!(%error, "using the last credentials that worked");
                    }
                }
                state.error = Some(error);
            }
        }
    }

    /// Translates a source's failure. One that has worked before is probably just unreachable.
    fn failure(&self, cause: Cause, has_loaded: bool) -> Error {
        let error = if has_loaded {
            Error::new(ErrorKind::Unavailable, "failed to refresh the credentials")
        } else if cause.is_passing {
            Error::new(ErrorKind::Unavailable, "the source of the credentials is unavailable")
        } else {
            Error::new(ErrorKind::Denied, self.advice)
        };
        error.with_effect(Effect::NotApplied).with_source(cause.text)
    }
}

impl<T> fmt::Debug for Keys<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use lock_core::__transport::Allowance;
    use lock_core::clock::TokioClock;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns how long a call takes and whether it succeeds, given how many came before it.
    type Script = fn(u32) -> (Duration, bool);

    /// A source whose keys last for 20 seconds. They are the call's number and their expiry.
    struct Source {
        clock: TokioClock,
        keys: Keys<(u32, SystemTime)>,
        script: Script,
        calls: AtomicU32,
    }

    impl Source {
        fn new(script: Script) -> Self {
            let clock = TokioClock::starting_at(SystemTime::UNIX_EPOCH);
            let keys = Keys::with_clock(Box::new(clock), "no keys", Duration::MAX);
            Self { clock, keys, script, calls: AtomicU32::new(0) }
        }

        async fn get(&self) -> Result<(u32, SystemTime)> {
            let load = || {
                let number = self.calls.fetch_add(1, SeqCst);
                let (delay, succeeds) = (self.script)(number);
                let clock = self.clock;
                async move {
                    sleep(delay).await;
                    let expiry = clock.wall_time() + 20 * SECOND;
                    let keys = ((number, expiry), Some(expiry));
                    if succeeds { Ok(keys) } else { Err("the source is down".into()) }
                }
            };
            self.keys.get(load).await
        }

        /// Asks for keys ten times a second, and asserts that no caller waits or fails.
        async fn use_for(&self, seconds: u32) {
            for _ in 0..10 * seconds {
                let began = Instant::now();
                let (_, expiry) = self.get().await.unwrap();
                assert_eq!(began.elapsed(), Duration::ZERO);
                assert!(expiry > self.clock.wall_time());
                sleep(SECOND / 10).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_source_delays_no_request() {
        let source = Source::new(|_| (9 * SECOND, true));
        source.get().await.unwrap();
        source.use_for(100).await;
        assert_eq!(source.calls.load(SeqCst), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_source_is_an_outage_once_the_keys_have_expired() {
        let source = Source::new(|call| (Duration::ZERO, call == 0));
        source.get().await.unwrap();
        source.use_for(20).await;
        for _ in 0..100 {
            let error = source.get().await.unwrap_err();
            assert!(error.is_unavailable() && format!("{error:#}").contains("is down"), "{error}");
            sleep(SECOND / 10).await;
        }
        assert!((10..=20).contains(&source.calls.load(SeqCst)), "{:?}", source.calls);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_hangs_is_abandoned() {
        let source = Source::new(|call| (if call == 0 { Duration::MAX } else { SECOND }, true));
        let began = Instant::now();
        assert!(source.get().await.unwrap_err().is_unavailable());
        sleep(MIN_INTERVAL).await;
        assert_eq!(source.get().await.unwrap().0, 1);
        assert_eq!(began.elapsed(), CALL_TIMEOUT + MIN_INTERVAL + SECOND);
    }

    /// Logs in within ten seconds, while the service at `uri` gives `responses` and then keys.
    /// A status of zero is a failure to connect, and 401 has the code `InvalidIdentityToken`.
    /// Returns the result, and the seconds of the calls.
    async fn first_login(uri: &'static str, responses: &[u16]) -> (Result<()>, Vec<u64>) {
        let began = Instant::now();
        let calls = Mutex::new(Vec::new());
        let load = || {
            let mut calls = locked(&calls);
            let status = responses.get(calls.len()).copied().unwrap_or(200);
            calls.push(began.elapsed().as_secs());

            let response = http::Response::builder().status(status);
            let response =
                if status == 503 { response.header("retry-after", "4") } else { response };
            let refused = |_| Error::new(ErrorKind::Unavailable, "connection refused");
            let body = if status == 401 { "<Code>InvalidIdentityToken</Code>" } else { "" };
            let response = response.body(bytes::Bytes::from(body)).map_err(refused);
            async move {
                crate::logins::screen(http::Uri::from_static(uri), async { response }).await?;
                if status == 200 { Ok(((), None)) } else { Err("no keys".into()) }
            }
        };

        let keys = Keys::new("advice", 60 * SECOND);
        let result = Allowance::new(10 * SECOND).scope(keys.get(load)).await;
        assert!(began.elapsed() < 10 * SECOND);
        (result, calls.into_inner().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_first_login_is_repeated_once_a_second_while_it_can_pass() {
        use ErrorKind::{Denied, Unavailable};
        let agent = "http://agent.example/v2/credentials";
        let sts = "https://sts.example/";
        let azure = "http://metadata.example/metadata/identity/oauth2/token?api-version=1";
        let google = "http://metadata.example/computeMetadata/v1";
        let in_google = "http://metadata.google.internal/computeMetadata/v1";
        let aws = "http://metadata.example/latest/api/token";
        for (uri, responses, failure, seconds) in [
            (agent, &[429, 500][..], None, &[0, 1, 2][..]),
            (agent, &[429; 20], Some(Unavailable), &[0, 1, 2, 3, 4, 5, 6, 7, 8]),
            (agent, &[503; 20], Some(Unavailable), &[0, 4, 8]),
            (agent, &[429, 403], Some(Denied), &[0, 1]),
            (sts, &[401, 401], None, &[0, 1, 2]),
            (sts, &[401; 20], Some(Denied), &[0, 1, 2, 3]),
            (sts, &[400], Some(Denied), &[0]),
            (azure, &[404], None, &[0, 1]),
            (azure, &[404; 20], Some(Denied), &[0, 1, 2, 3]),
            (azure, &[400], Some(Denied), &[0]),
            (google, &[0; 20], Some(Denied), &[0, 1, 2, 3]),
            (google, &[404], Some(Denied), &[0]),
            (in_google, &[0; 6], None, &[0, 1, 2, 3, 4, 5, 6]),
            (aws, &[0], Some(Denied), &[0]),
        ] {
            let (result, calls) = first_login(uri, responses).await;
            assert_eq!(result.err().map(|error| error.kind()), failure, "{uri} {responses:?}");
            assert_eq!(calls, seconds, "{uri} {responses:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_denial_is_reported() {
        let source = Source::new(|_| (2 * SECOND, false));
        let error = timeout(3 * SECOND, source.get()).await.unwrap().unwrap_err();
        assert!(error.is_denied(), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_keys_are_kept_while_the_source_fails_or_hangs() {
        let hangs: Script = |call| (if call == 0 { Duration::ZERO } else { Duration::MAX }, true);
        for script in [hangs, |call| (Duration::ZERO, call == 0)] {
            let source = Source::new(script);
            source.get().await.unwrap();
            source.keys.reject(Instant::now());
            assert_eq!(timeout(3 * SECOND, source.get()).await.unwrap().unwrap().0, 0);
            source.use_for(15).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_keys_are_replaced_once_and_at_most_every_second() {
        let source = Source::new(|_| (Duration::ZERO, true));
        let began = Instant::now();
        source.get().await.unwrap();
        for _ in 0..3 {
            source.keys.reject(began);
            assert_eq!(source.get().await.unwrap().0, 1);
        }
        assert_eq!(began.elapsed(), MIN_INTERVAL);
    }
}
