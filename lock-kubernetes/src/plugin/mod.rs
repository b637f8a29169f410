//! Keeps the credentials from a kubeconfig's plugin, and refreshes them in the background.
//!
//! The client library would run the plugin three times for each client, and inside a request's
//! timeout during a token's last minute.

mod run;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use http::HeaderValue;
use kube::config::ExecConfig;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::sync::watch;

/// How long before their expiry credentials are refreshed, unless that is over half their lifetime.
const REFRESH_LEAD: Duration = Duration::from_secs(120);

/// The shortest pause between two runs.
const MIN_PAUSE: Duration = Duration::from_secs(2);

/// The shortest time after which a refresh counts as hung.
const MIN_REFRESH_TIMEOUT: Duration = Duration::from_secs(10);

/// What a plugin has returned.
pub(crate) struct Issued {
    /// The `Authorization` header.
    pub(crate) token: Option<HeaderValue>,
    /// A client certificate and its key, in PEM.
    pub(crate) certificate: Option<(String, String)>,
    expires: Option<SystemTime>,
}

/// Runs a plugin when its credentials are needed, one run at a time. Dropping it ends that run.
#[derive(Default)]
pub(crate) struct Plugin(Arc<watch::Sender<State>>);

#[derive(Default)]
struct State {
    issued: Option<Arc<Issued>>,
    /// Whether the server has rejected `issued`.
    is_rejected: bool,
    is_running: bool,
    /// When the last run ended, by the wall clock, since that is what tokens expire by.
    ended: Option<SystemTime>,
    /// How long the last successful run took.
    took: Duration,
    failure: Option<Error>,
}

impl State {
    fn valid(&self, now: SystemTime) -> Option<Arc<Issued>> {
        let is_valid = |issued: &Arc<Issued>| issued.expires.is_none_or(|expires| now < expires);
        self.issued.clone().filter(|issued| !self.is_rejected && is_valid(issued))
    }

    fn is_run_due(&self, now: SystemTime) -> bool {
        let Some(ended) = self.ended else { return !self.is_running };
        if self.is_running || now.duration_since(ended).is_ok_and(|pause| pause < MIN_PAUSE) {
            return false;
        }
        // A plugin that fails or returns its cached token is asked again halfway to the expiry.
        let is_expiring = |expires: SystemTime| {
            let lead = (expires.duration_since(ended).unwrap_or_default() / 2).min(REFRESH_LEAD);
            now + lead >= expires
        };
        self.valid(now).is_none_or(|issued| issued.expires.is_some_and(is_expiring))
    }

    /// Returns the timeout for a refresh that starts now, which leaves time for another if it
    /// hangs.
    fn refresh_timeout(&self, now: SystemTime) -> Option<Duration> {
        let left = self.valid(now)?.expires?.duration_since(now).ok()?;
        Some((left / 2).max(self.took * 3).max(MIN_REFRESH_TIMEOUT))
    }

    fn finish(&mut self, result: Result<Issued>, took: Duration) {
        let now = SystemTime::now();
        self.is_running = false;
        self.ended = Some(now);

        match result {
            Ok(mut issued) => {
                // This machine's clock may be ahead, so the server decides.
                issued.expires.take_if(|expires| *expires <= now);
                self.issued = Some(Arc::new(issued));
                self.is_rejected = false;
                self.failure = None;
                self.took = took;
            }
            Err(error) => {
                if self.failure.is_none() && self.valid(now).is_some() {
                    tracing::warn!(%error, "keeping the current Kubernetes credentials");
                }
                self.failure = Some(error);
            }
        }
    }
}

impl Plugin {
    /// Returns the credentials. This waits for the plugin only if there are no valid ones.
    pub(crate) async fn credentials(&self, command: ExecConfig) -> Result<Arc<Issued>> {
        let now = SystemTime::now();
        let start = |state: &mut State| {
            state.is_run_due(now) && !std::mem::replace(&mut state.is_running, true)
        };
        if self.0.send_if_modified(start) {
            self.start(command);
        }

        let mut states = self.0.subscribe();
        let state = states.wait_for(|state| !state.is_running || state.valid(now).is_some()).await;
        let state = state.map_err(|_| failed("was interrupted"))?;
        match (state.valid(now), &state.failure) {
            (Some(issued), _) => Ok(issued),
            (None, Some(failure)) => Err(failure.clone()),
            // It is too early for another run.
            (None, None) => state.issued.clone().ok_or_else(|| failed("was interrupted")),
        }
    }

    /// Uses a thread of its own, because a runtime cannot shut down while a blocking task runs.
    fn start(&self, command: ExecConfig) {
        let states = Arc::downgrade(&self.0);
        let timeout = self.0.borrow().refresh_timeout(SystemTime::now());
        let started = std::thread::Builder::new().name("lock-plugin".into()).spawn(move || {
            let began = Instant::now();
            let result = run::run(&command, timeout, || states.strong_count() > 0);
            if let Some(states) = states.upgrade() {
                states.send_modify(|state| state.finish(result, began.elapsed()));
            }
        });

        if let Err(error) = started {
            self.0.send_modify(|state| {
                state
                    .finish(Err(failed("could not be started").with_source(error)), Duration::ZERO);
            });
        }
    }

    /// Notes that the server has rejected these credentials.
    pub(crate) fn reject(&self, used: &Arc<Issued>) {
        self.0.send_modify(|state| {
            state.is_rejected |=
                state.issued.as_ref().is_some_and(|issued| Arc::ptr_eq(issued, used));
        });
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.borrow().is_running
    }
}

/// A plugin's environment and output are left out of errors, because both can hold secrets.
fn failed(how: &str) -> Error {
    let message = format!("the kubeconfig's credential plugin {how}; try it with `kubectl`");
    Error::new(ErrorKind::Denied, message).with_effect(Effect::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_starts_before_the_expiry_and_slows_down_while_it_brings_nothing() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let issued = Issued { token: None, certificate: None, expires: Some(at(3_600)) };
        let mut state =
            State { issued: Some(Arc::new(issued)), ended: Some(at(0)), ..State::default() };
        let mut runs = Vec::new();
        for second in 0..3_600 {
            assert!(state.valid(at(second)).is_some());
            if state.is_run_due(at(second)) {
                state.ended = Some(at(second));
                runs.push(3_600 - second);
            }
        }
        assert_eq!(runs, [120, 60, 30, 15, 7, 3, 1]);
        assert!(state.valid(at(3_600)).is_none());
    }
}
