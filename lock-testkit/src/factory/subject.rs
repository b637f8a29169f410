//! A factory under test, with what the suite needs to know about it.

use std::any::Any;
use std::fmt;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::backend::ProviderFactory;
use lock_core::registry::ProviderRegistry;

use super::rotation::{Pending, Rotation};
use super::text;
use crate::base::pins::Pins;
use crate::base::skip::{SkipKind, SkipSlot};
use crate::running::CaseReport;

/// Builds the URL for another address.
type UrlBuilder = Box<dyn Fn(&str) -> String + Send + Sync>;

/// Prepares the user for the rotation case.
type RotationBuilder = Box<dyn Fn() -> Pending<Rotation> + Send + Sync>;

/// The default timeout for a connection attempt.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The factory that a case tests, with a working URL and optional hooks.
///
/// A case that needs a missing hook is reported as skipped.
///
/// | hook | what the cases check with it |
/// |---|---|
/// | [`at`](Self::at) | a server that is down or silent, closes connections or sends garbage |
/// | [`secret`](Self::secret) | secrets appear neither in errors nor in `Debug` output |
/// | [`wrong_password`](Self::wrong_password) | a wrong password is denied |
/// | [`several_hosts`](Self::several_hosts) | several hosts work, or are rejected with a reason |
/// | [`option`](Self::option) | duplicates are rejected, and unusual values work or fail cleanly |
/// | [`common_options`](Self::common_options) | the common URL options and credential callbacks work |
/// | [`tls`](Self::tls) | the common TLS options work, and certificates are verified |
/// | [`rotation`](Self::rotation) | a password change costs no lock and fails no request |
///
/// The cases for the last three hooks are opt-in, so [`pin_skips`](Self::pin_skips) need not list
/// them.
///
/// # Examples
///
/// ```no_run
/// use lock_testkit::{FactorySubject, factory_conformance};
/// # use lock_memory::factory;
///
/// factory_conformance!(mine, || async {
///     FactorySubject::new(factory(), "mine://app:s3cret@localhost:7000")
///         .at(|address| format!("mine://app:s3cret@{address}?connect_timeout=500ms"))
///         .secret("s3cret")
///         .wrong_password("mine://app:hunter2@localhost:7000")
///         .secret("hunter2")
///         .several_hosts("mine://app:s3cret@localhost:7000,localhost:7001")
///         .option("connect_timeout", "500ms")
/// });
/// # fn main() {}
/// ```
pub struct FactorySubject {
    registry: ProviderRegistry,
    url: String,
    at: Option<UrlBuilder>,
    secrets: Vec<String>,
    wrong_password: Option<String>,
    several_hosts: Option<String>,
    options: Vec<(String, String)>,
    common_options: bool,
    tls: Option<(String, String)>,
    rotation: Option<RotationBuilder>,
    limit: Duration,
    skip: SkipSlot,
    pins: Pins,
    reruns: Mutex<Vec<String>>,
    /// Included in every key, so that cases sharing a server never collide.
    salt: u64,
    _guard: Box<dyn Any + Send + Sync>,
}

impl FactorySubject {
    /// Creates a subject from a factory and a working URL.
    ///
    /// Two connections to the URL must see the same locks.
    ///
    /// # Panics
    ///
    /// Panics if the factory lists a scheme twice and so cannot be registered.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_testkit::FactorySubject;
    ///
    /// // `memory://` without a name would create a new store for every connection.
    /// let subject = FactorySubject::new(lock_memory::factory(), "memory://shared");
    /// ```
    pub fn new(factory: impl ProviderFactory, url: impl Into<String>) -> Self {
        let registry = ProviderRegistry::new().register(factory);
        Self {
            registry: registry.expect("the factory should list each of its schemes only once"),
            url: url.into(),
            at: None,
            secrets: Vec::new(),
            wrong_password: None,
            several_hosts: None,
            options: Vec::new(),
            common_options: false,
            tls: None,
            rotation: None,
            limit: DEFAULT_TIMEOUT,
            skip: SkipSlot::default(),
            pins: Pins::default(),
            reruns: Mutex::default(),
            salt: fastrand::u64(..),
            _guard: Box::new(()),
        }
    }

    /// Sets a hook that builds the URL for another `host:port` address.
    ///
    /// Use the working URL's credentials, and set any timeouts well below
    /// [`time_limit`](Self::time_limit).
    #[must_use]
    pub fn at(mut self, url: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        self.at = Some(Box::new(url));
        self
    }

    /// Adds a string that must never appear in any output, such as a password in one of the URLs.
    ///
    /// Choose a string that no message could contain by chance, and write it as it appears in the
    /// URL. If it has percent-escapes, add the decoded form too.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_testkit::FactorySubject;
    ///
    /// # let factory = lock_memory::factory();
    /// let subject = FactorySubject::new(factory, "mine://app:s%2Fcret@localhost:7000")
    ///     .secret("s%2Fcret")
    ///     .secret("s/cret");
    /// ```
    #[must_use]
    pub fn secret(mut self, text: impl Into<String>) -> Self {
        self.secrets.push(text.into());
        self
    }

    /// Sets a variant of the working URL that has a wrong password. Pass that password to
    /// [`secret`](Self::secret) as well.
    #[must_use]
    pub fn wrong_password(mut self, url: impl Into<String>) -> Self {
        self.wrong_password = Some(url.into());
        self
    }

    /// Sets a URL that lists several hosts.
    ///
    /// If the store supports several hosts, use working ones. Otherwise a case checks that the
    /// factory rejects the URL and says why.
    #[must_use]
    pub fn several_hosts(mut self, url: impl Into<String>) -> Self {
        self.several_hosts = Some(url.into());
        self
    }

    /// Adds an option that the factory supports, with a valid value. Call this once per option.
    ///
    /// If the working URL already has the option, the cases replace it.
    #[must_use]
    pub fn option(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.push((name.into(), value.into()));
        self
    }

    /// Declares that the factory uses [`lock_core::connection`] or behaves as if it did.
    ///
    /// The working URL must have the form `scheme://user:password@…`, and its server must not have
    /// a publicly trusted certificate.
    #[must_use]
    pub fn common_options(mut self) -> Self {
        self.common_options = true;
        self
    }

    /// Sets the URL of a server whose certificate is signed by the CA in the file `ca`.
    ///
    /// Leave TLS out of the URL's scheme and options, since the case enables it in various ways.
    #[must_use]
    pub fn tls(mut self, url: impl Into<String>, ca: impl AsRef<Path>) -> Self {
        self.tls = Some((url.into(), ca.as_ref().display().to_string()));
        self
    }

    /// Sets a hook that prepares a user or server which no other case uses, so that its password
    /// can be changed. Only the rotation case calls it.
    #[must_use]
    pub fn rotation<F>(mut self, prepare: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Rotation> + 'static,
    {
        self.rotation = Some(Box::new(move || Box::pin(prepare())));
        self
    }

    /// Keeps a value, such as a server or temporary directory, alive until the case finishes.
    #[must_use]
    pub fn guarded_by(mut self, guard: impl Any + Send + Sync) -> Self {
        self._guard = Box::new(guard);
        self
    }

    /// Sets the timeout for a connection attempt. The default is 10 seconds.
    ///
    /// A case fails if an attempt takes longer. Leave a margin for a loaded machine.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Pins the cases that are skipped for lack of a hook, like
    /// [`Subject::pin_skips`](crate::Subject::pin_skips).
    #[must_use]
    pub fn pin_skips(mut self, list: &str) -> Self {
        self.pins = Pins::parse(list);
        self
    }

    /// Records that a step is being retried after a timeout.
    pub(super) fn record_rerun(&self, error: &str) {
        locked(&self.reruns).push(self.redacted(error));
    }

    /// Returns the report of a case that has not failed, checked against the pinned skips.
    pub(super) fn report(&self, case: &str, all: &[&str]) -> CaseReport {
        let reruns = locked(&self.reruns).clone();
        CaseReport { reruns, ..CaseReport::new(Ok(self.skip.get())) }.pinned(&self.pins, case, all)
    }

    pub(super) fn registry(&self) -> &ProviderRegistry {
        &self.registry
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn options(&self) -> &[(String, String)] {
        &self.options
    }

    pub(super) fn timeout(&self) -> Duration {
        self.limit
    }

    /// Returns a key that only this case uses.
    pub(super) fn key(&self) -> String {
        format!("lock-testkit/{:016x}", self.salt)
    }

    /// Returns the `at` hook, for a case that can also run without it.
    pub(super) fn at_if_given(&self) -> Option<&UrlBuilder> {
        self.at.as_ref()
    }

    /// Returns the `at` hook, or skips the case if it is missing.
    pub(super) fn needs_at(&self) -> Option<&UrlBuilder> {
        self.needs("at", self.at_if_given())
    }

    pub(super) fn needs_wrong_password(&self) -> Option<&str> {
        self.needs("wrong_password", self.wrong_password.as_deref())
    }

    pub(super) fn needs_several_hosts(&self) -> Option<&str> {
        self.needs("several_hosts", self.several_hosts.as_deref())
    }

    pub(super) fn needs_options(&self) -> Option<&[(String, String)]> {
        self.needs("option", (!self.options.is_empty()).then_some(&*self.options))
    }

    pub(super) fn needs_secrets(&self) -> Option<&[String]> {
        self.needs("secret", (!self.secrets.is_empty()).then_some(&*self.secrets))
    }

    pub(super) fn wrong_password_if_given(&self) -> Option<&str> {
        self.wrong_password.as_deref()
    }

    pub(super) fn needs_common_options(&self) -> bool {
        self.opt_in("common_options", self.common_options.then_some(())).is_some()
    }

    pub(super) fn needs_tls(&self) -> Option<&(String, String)> {
        self.opt_in("tls", self.tls.as_ref())
    }

    pub(super) fn needs_rotation(&self) -> Option<&RotationBuilder> {
        self.opt_in("rotation", self.rotation.as_ref())
    }

    /// Like [`needs`](Self::needs), for hooks that existing lists of pinned skips do not know.
    fn opt_in<T>(&self, hook: &str, given: Option<T>) -> Option<T> {
        if given.is_none() {
            self.skip.set(SkipKind::OptIn, format!("it needs `FactorySubject::{hook}`"));
        }
        given
    }

    fn needs<T>(&self, hook: &str, given: Option<T>) -> Option<T> {
        if given.is_none() {
            self.skip.set(SkipKind::Unsupported, format!("it needs `FactorySubject::{hook}`"));
        }
        given
    }

    /// Returns whether `text` contains a secret.
    pub(super) fn contains_secret(&self, text: &str) -> bool {
        text::contains_secret(text, &self.secrets)
    }

    /// Returns `text` with its secrets hidden, for use in an assertion message.
    pub(super) fn redacted(&self, text: &str) -> String {
        text::redact(text, &self.secrets)
    }
}

impl fmt::Debug for FactorySubject {
    /// Omits the secrets and the closures.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FactorySubject")
            .field("registry", &self.registry)
            .field("url", &self.redacted(&self.url))
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}
