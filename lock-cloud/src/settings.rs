//! The settings that all cloud stores have.

use std::path::PathBuf;
use std::time::Duration;

use lock_core::__transport::Allowance;
use lock_core::backend::{Effect, ProviderInfo, ProviderUrl, UrlOptions, check_prefix};
use lock_core::{Error, ErrorKind, Result};
use lock_register::{HttpClock, Limits};

const HOUR: Duration = Duration::from_hours(1);

tokio::task_local! {
    static CONNECTING: ();
}

/// Returns whether the caller is already under the timeout of [`Settings::connecting`].
pub(crate) fn is_connecting() -> bool {
    CONNECTING.try_with(|()| ()).is_ok()
}

/// The stores' pages in the manual describe each setting.
#[derive(Clone)]
#[allow(missing_debug_implementations, reason = "an invalid endpoint may contain a password")]
#[allow(missing_docs, reason = "the fields are named like the options")]
pub struct Settings {
    pub endpoint: Option<String>,
    pub ca: Option<PathBuf>,
    pub prefix: String,
    pub queue: Option<bool>,
    pub poll_interval: Duration,
    pub skew: Duration,
    pub connect_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            endpoint: None,
            ca: None,
            prefix: String::new(),
            queue: None,
            poll_interval: Duration::from_secs(5),
            skew: HttpClock::DEFAULT_SKEW,
            connect_timeout: Duration::from_secs(10),
        }
    }
}

impl Settings {
    /// Reads the settings from a URL, which may also have the options in `more`.
    pub fn parse(url: &ProviderUrl, more: &[&str]) -> Result<(Self, UrlOptions)> {
        let common = ["endpoint", "ca", "prefix", "queue", "poll_interval", "skew"];
        let options = url.options(&[more, &common, &["connect_timeout"]].concat())?;
        let defaults = Self::default();
        let settings = Self {
            endpoint: options.get("endpoint").map(str::to_owned),
            ca: options.get("ca").map(PathBuf::from),
            prefix: options.get("prefix").unwrap_or_default().to_owned(),
            queue: options.switch("queue")?,
            poll_interval: options.duration("poll_interval")?.unwrap_or(defaults.poll_interval),
            skew: options.duration("skew")?.unwrap_or(defaults.skew),
            connect_timeout: options.connect_timeout()?.unwrap_or(defaults.connect_timeout),
        };
        Ok((settings, options))
    }

    /// Checks each setting.
    pub fn check(&self) -> Result<()> {
        for (name, value) in [("skew", self.skew), ("poll_interval", self.poll_interval)] {
            if value > HOUR {
                let message = format!("`{name}` is out of range; use `0s` to `1h`");
                return Err(Error::misconfigured(message));
            }
        }
        self.check_endpoint(self.endpoint.as_deref())?;
        check_prefix(&self.prefix)
    }

    /// Checks an endpoint, which may have come from the environment. No message repeats it.
    pub fn check_endpoint(&self, endpoint: Option<&str>) -> Result<()> {
        let Some(endpoint) = endpoint else { return Ok(()) };

        // The libraries parse it in both ways, and some panic if either fails.
        let is_valid = url::Url::parse(endpoint).is_ok() && !endpoint.contains(['?', '#', '@']);
        let uri = endpoint.parse::<http::Uri>().ok().filter(|_| is_valid);

        match uri.as_ref().and_then(http::Uri::scheme_str) {
            Some("http") if self.ca.is_some() => {
                Err(Error::misconfigured("`ca` is set, but the endpoint does not use `https://`"))
            }
            Some("http" | "https") => Ok(()),
            _ => Err(Error::misconfigured(
                "invalid `endpoint`; expected a URL without a login or a query, such as \
                 `http://localhost:8000`",
            )),
        }
    }

    /// Describes a store whose requests are billed, and whose clock is the `Date` header.
    pub fn info(&self, name: &str) -> ProviderInfo {
        ProviderInfo::new(name)
            // Each request in flight takes a connection.
            .with_max_requests(64)
            // `HttpClock` extends a lease by the skew, the resolution of `Date`, and the second by
            // which the client's clock may differ from it. The lease then ends on a whole second.
            .with_ttl_granularity(Duration::from_secs(1))
            .with_expiry_delay(self.skew.saturating_add(Duration::from_secs(2)))
            .with_request_timeout(Duration::from_secs(5))
            .with_poll_interval(self.poll_interval)
            .with_early_polls()
            .with_allowances()
    }

    /// Runs the steps of connecting, under the timeout for that.
    pub async fn connecting<T>(&self, steps: impl Future<Output = Result<T>>) -> Result<T> {
        let allowance = Allowance::new(self.connect_timeout);
        let steps = Box::pin(CONNECTING.scope((), allowance.scope(steps)));
        tokio::time::timeout(self.connect_timeout, steps).await.unwrap_or_else(|_| {
            let message = match allowance.explain_timeout() {
                Some(how) => format!("timed out connecting {how}; see `connect_timeout`"),
                None => "timed out connecting; the store is unreachable, or the link is slow and \
                         needs a larger `connect_timeout`"
                    .to_owned(),
            };
            Err(Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied))
        })
    }
}

/// Adds the store's pause to an error from connecting, unless the login's is longer.
///
/// The provider that knows of the pause is dropped, so whoever connects again has to obey it.
pub fn with_pause(error: Error, pause: Duration) -> Error {
    let pause = pause.max(error.store_pause());
    error.with_store_pause(pause)
}

/// Returns the limits of a record. Every operation transfers all of it, and is billed for that.
pub fn limits() -> Limits {
    Limits::default().with_record(128 * 1024)
}

/// Returns the two parts of a URL's login, if it has one. `parts` describes them.
pub fn access_key(url: &ProviderUrl, parts: &str) -> Result<Option<(String, String)>> {
    match (url.username(), url.password()) {
        (Some(name), Some(secret)) => Ok(Some((name, secret))),
        (None, None) => Ok(None),
        _ => Err(Error::misconfigured(format!(
            "a login in the URL needs both {parts}; leave both out to use the cloud's usual \
             credentials"
        ))),
    }
}
