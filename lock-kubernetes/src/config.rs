//! Provider configuration, and its URL form.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use lock_core::backend::{ProviderUrl, check_prefix};
use lock_core::connection::CredentialSource;
use lock_core::{Error, Result};
use lock_register::HttpClock;

use crate::name::is_label;

const OPTIONS: [&str; 5] = ["prefix", "skew", "kubeconfig", "context", "connect_timeout"];

/// Configuration for a [`KubernetesProvider`](crate::KubernetesProvider).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_kubernetes as kubernetes; }
/// use leasehold::kubernetes::KubernetesConfig;
///
/// let config = KubernetesConfig::new().namespace("billing").prefix("worker-");
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until it is passed to `connect`"]
pub struct KubernetesConfig {
    pub(crate) client: Option<kube::Client>,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) context: Option<String>,
    pub(crate) namespace: Option<String>,
    pub(crate) prefix: String,
    pub(crate) skew: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) credentials: Option<CredentialSource>,
}

impl Default for KubernetesConfig {
    fn default() -> Self {
        Self::new()
    }
}

impl KubernetesConfig {
    /// Creates a configuration that finds the cluster in `KUBECONFIG` or `~/.kube/config`,
    /// and otherwise through the pod's service account.
    pub fn new() -> Self {
        Self {
            client: None,
            kubeconfig: None,
            context: None,
            namespace: None,
            prefix: String::new(),
            skew: HttpClock::DEFAULT_SKEW,
            connect_timeout: Duration::from_secs(10),
            credentials: None,
        }
    }

    /// Creates a configuration that uses your application's client.
    ///
    /// A client is tied to the Tokio runtime that created it. Build it with `default_retry` set to
    /// `false` if you can. Its retries are safe, but can use up a renewal's timeout.
    ///
    /// Because it may resend a release, a release that finds the lock gone does not report a loss,
    /// unless the lease has run out by the client's clock (guarantee G4).
    pub fn client(client: kube::Client) -> Self {
        Self { client: Some(client), ..Self::new() }
    }

    /// Sets the namespace of the Leases. The default is that of the pod, or of the kubeconfig's
    /// context.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets a prefix for all keys. The default is none.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Sets how far apart the clocks of the API servers may be, up to an hour. The default is two
    /// seconds. A crashed holder's lock is freed this much later.
    pub fn skew(mut self, skew: Duration) -> Self {
        self.skew = skew;
        self
    }

    /// Reads the cluster and the credentials from this kubeconfig file only.
    pub fn kubeconfig(mut self, path: impl Into<PathBuf>) -> Self {
        self.kubeconfig = Some(path.into());
        self
    }

    /// Selects a context of the kubeconfig instead of the current one.
    pub fn context(mut self, name: impl Into<String>) -> Self {
        self.context = Some(name.into());
        self
    }

    /// Sets the timeout for connecting, including any credential plugin. The default is ten
    /// seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets a source whose password is a bearer token. It replaces the credentials of the
    /// kubeconfig or service account, and has no effect on [your own client](Self::client).
    pub fn credentials(mut self, source: CredentialSource) -> Self {
        self.credentials = Some(source);
        self
    }

    /// Parses a URL of the form `kubernetes://[namespace][?option=value&…]`.
    ///
    /// The options are [`prefix`](Self::prefix), [`skew`](Self::skew),
    /// [`kubeconfig`](Self::kubeconfig), [`context`](Self::context) and
    /// [`connect_timeout`](Self::connect_timeout).
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let options = url.options(&OPTIONS)?;
        let defaults = Self::new();

        // The namespace takes the place of the URL's host.
        let has_login = url.username().is_some() || url.password().is_some();
        let namespace = match url.hosts() {
            [] | [(_, None)] if !has_login && url.path().trim_matches('/').is_empty() => {
                url.hosts().first().map(|(namespace, _)| namespace.clone())
            }
            _ => {
                return Err(Error::misconfigured(
                    "expected one namespace and no host, as in `kubernetes://billing`; the server \
                     and the credentials come from the pod or from a kubeconfig file",
                ));
            }
        };

        let config = Self {
            client: None,
            kubeconfig: options.get("kubeconfig").map(PathBuf::from),
            context: options.get("context").map(str::to_owned),
            namespace,
            prefix: options.get("prefix").unwrap_or_default().to_owned(),
            skew: options.duration("skew")?.unwrap_or(defaults.skew),
            connect_timeout: options.connect_timeout()?.unwrap_or(defaults.connect_timeout),
            // A URL file has no token.
            credentials: url.credential_source().filter(|source| source.is_callback()).cloned(),
        };
        config.check().map(|()| config)
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.namespace.as_deref().map_or(Ok(()), check_namespace)?;
        if self.skew > Duration::from_hours(1) {
            return Err(Error::misconfigured("`skew` is out of range; use `0s` to `1h`"));
        }
        if self.client.is_some() && (self.kubeconfig.is_some() || self.context.is_some()) {
            let message =
                "`kubeconfig` and `context` have no effect on your own client; remove them";
            return Err(Error::misconfigured(message));
        }
        check_prefix(&self.prefix)
    }
}

/// Checks a namespace, which becomes part of each request's path.
pub(crate) fn check_namespace(namespace: &str) -> Result<()> {
    if namespace.len() <= 63 && is_label(namespace) {
        return Ok(());
    }
    Err(Error::misconfigured(
        "invalid namespace; expected up to 63 lower-case letters, digits and `-`, as in \
         `kubernetes://billing`",
    ))
}

impl fmt::Debug for KubernetesConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KubernetesConfig")
            .field("namespace", &self.namespace)
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}
