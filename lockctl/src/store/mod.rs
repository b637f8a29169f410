//! Selecting the store, and connecting to it.

mod config;
mod env;
mod fallback;
mod local;
mod url;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold::backend::Finding;
use leasehold::memory::MemoryProvider;
use leasehold::registry::{LocksConfig, ProviderConfig, ProviderRegistry};
use leasehold::{ClientBuilder, LockClient, LockProvider, OwnerToken};
use lock_core::__client::url_file;
use lock_core::__private::percent_decode_str;

pub(crate) use self::fallback::{IS_LOCAL, Purpose};
use self::url::Url;
use crate::args::{Database, StoreArgs};
use crate::end::{Failure, Result};

/// The label of the local file. Token files contain it, so it cannot be reworded.
const LOCAL_LABEL: &str = "the file of this user";

/// A selected store. Its `Display` output has no credentials.
#[derive(Clone)]
pub(crate) struct Store {
    source: Source,
    label: String,
    request_timeout: Option<Duration>,
}

#[derive(Clone)]
enum Source {
    Url(Url),
    Provider { name: String, url: Url, config: Box<ProviderConfig> },
    Local { path: PathBuf },
}

impl Store {
    /// Selects the store given by the arguments, or else by `LOCK_DEFAULT`, or else the local file.
    ///
    /// Fails instead of falling back if the environment suggests that another store was meant.
    pub(crate) fn select(args: &StoreArgs) -> Result<Self> {
        Self::select_for(args, Purpose::Other)
    }

    /// Like [`select`](Self::select), but also fails if the local file cannot serve the purpose.
    pub(crate) fn select_for(args: &StoreArgs, purpose: Purpose<'_>) -> Result<Self> {
        if let Some(store) = Self::from_args(args, None)? {
            return Ok(store.with_args(args));
        }
        if let Some(store) = Self::from_default()? {
            return Ok(store.with_args(args));
        }

        fallback::check(purpose)?;
        let path = local::path()?;
        local::warn_if_cron_differs(&path);
        Ok(Self::local(path).with_args(args))
    }

    /// Selects the store that a token file was written for, given its label and location.
    ///
    /// `LOCK_DEFAULT` is ignored, since it may have changed in the meantime. Returns `None` if the
    /// arguments select another store, or if the store can only be found through `--url`.
    pub(crate) fn recall(
        args: &StoreArgs,
        label: &str,
        location: Option<&str>,
    ) -> Result<Option<Self>> {
        let name = label.strip_prefix("provider ");
        let store = if label == LOCAL_LABEL && !args.names_a_store() {
            let recorded = location.map(PathBuf::from).filter(|path| path.is_file());
            Some(Self::local(recorded.map_or_else(local::path, Ok)?))
        } else if let Some(store) = Self::from_args(args, name)? {
            // A URL's label changes with its password, but its location does not.
            (store.has_label(label) || location.is_some_and(|it| store.is_at(it))).then_some(store)
        } else {
            name.map(|name| Self::provider(name, "the token file")).transpose()?
        };
        Ok(store.map(|store| store.with_args(args)))
    }

    fn with_args(self, args: &StoreArgs) -> Self {
        tracing::debug!("using {self}");
        Self { request_timeout: args.request_timeout, ..self }
    }

    /// Selects the provider that `LOCK_DEFAULT` names, if it is set.
    pub(crate) fn from_default() -> Result<Option<Self>> {
        env::default_name().map(|name| Self::provider(&name, "LOCK_DEFAULT")).transpose()
    }

    /// `recalled` is the provider of a token file, which replaces a configuration's default.
    fn from_args(args: &StoreArgs, recalled: Option<&str>) -> Result<Option<Self>> {
        if let Some(path) = &args.config {
            return Self::from_config(path, args, recalled).map(Some);
        }

        // clap would miss a conflict between options before and after the subcommand.
        Ok(Some(match (&args.url, &args.provider, args.local) {
            (None, None, false) => return Ok(None),
            (Some(url), None, false) => Self {
                source: Source::Url(Url::parse(url, "`--url`")?),
                label: format!("url {}", OwnerToken::from_text(url).fingerprint()),
                request_timeout: None,
            },
            (None, Some(name), false) => Self::provider(name, "`--provider`")?,
            (None, None, true) => Self::local(local::path()?),
            _ => return Err(Failure::usage("use only one of `--url`, `--provider` and `--local`")),
        }))
    }

    fn from_config(path: &Path, args: &StoreArgs, recalled: Option<&str>) -> Result<Self> {
        if args.url.is_some() || args.local {
            return Err(Failure::usage("use only one of `--url`, `--config` and `--local`"));
        }

        let (name, config) = match &args.provider {
            Some(given) => config::provider(path, Some(given), "`--provider`")?,
            None => config::provider(path, recalled, "the token file")?,
        };
        let source = match env::has_url(&format!("{name}_")) {
            true => env::url_variable(&name),
            false => url_file(&config).unwrap_or(path).display().to_string(),
        };
        Self::configured(&name, name.clone(), config, &source)
    }

    fn provider(given: &str, origin: &str) -> Result<Self> {
        let (name, config) = env::provider(given, origin)?;
        let source = env::url_variable(&name);
        Self::configured(given, name, config, &source)
    }

    /// `given` is the name as the user wrote it, and `source` is where the URL came from.
    fn configured(given: &str, name: String, config: ProviderConfig, source: &str) -> Result<Self> {
        let url = Url::parse(config.url(), &format!("the provider `{name}` (from {source})"))?;
        let label = format!("provider {}", given.to_lowercase());
        let config = Box::new(config);
        Ok(Self { source: Source::Provider { name, url, config }, label, request_timeout: None })
    }

    fn local(path: PathBuf) -> Self {
        Self {
            source: Source::Local { path },
            label: LOCAL_LABEL.to_owned(),
            request_timeout: None,
        }
    }

    /// Returns how the store was selected, in the form that token files record.
    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    pub(crate) fn has_label(&self, label: &str) -> bool {
        self.label.replace('-', "_") == label.replace('-', "_")
    }

    /// Returns where the locks are kept: a URL without credentials, or the local file's path.
    pub(crate) fn location(&self) -> String {
        match &self.source {
            Source::Url(url) | Source::Provider { url, .. } => url.location(),
            Source::Local { path } => path.display().to_string(),
        }
    }

    /// Returns whether this is the store's location, however a URL's characters are escaped.
    pub(crate) fn is_at(&self, location: &str) -> bool {
        let own = self.location();
        own == location
            || self.url().is_some() && percent_decode_str(&own).eq(percent_decode_str(location))
    }

    /// Returns whether the store is the local file, even if a URL names it.
    pub(crate) fn is_local(&self) -> bool {
        let is_local = |file| local::path().is_ok_and(|local| local == file);
        self.url().is_none_or(|url| url.file().is_some_and(is_local))
    }

    fn url(&self) -> Option<&Url> {
        match &self.source {
            Source::Url(url) | Source::Provider { url, .. } => Some(url),
            Source::Local { .. } => None,
        }
    }

    /// Returns the kind of SQL server, if the store is one.
    pub(crate) fn database(&self) -> Option<Database> {
        self.url()?.database()
    }

    /// Returns whether the store is a Redis Cluster, whose masters share out the keys.
    pub(crate) fn is_cluster(&self) -> bool {
        self.url().is_some_and(Url::is_cluster)
    }

    /// Returns what is probably wrong with the URL.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.url().map(Url::findings).unwrap_or_default()
    }

    /// Returns the value of one of the URL's options.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.url()?.option(name)
    }

    /// Sets or removes one of the URL's options.
    pub(crate) fn with_option(&self, name: &str, value: Option<&str>) -> Self {
        let mut store = self.clone();
        if let Source::Url(url) | Source::Provider { url, .. } = &mut store.source {
            url.set_option(name, value);
        }
        store
    }

    /// Removes `connect=lazy`, so that connecting succeeds only if the store is reachable.
    pub(crate) fn eager(&self) -> Self {
        match self.option("connect") {
            Some("lazy") => self.with_option("connect", None),
            _ => self.clone(),
        }
    }

    /// Returns whether the store is a SQLite file that does not exist yet.
    pub(crate) fn is_missing(&self) -> bool {
        let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
        match &self.source {
            Source::Local { path } => is_missing(path),
            _ => self.url().and_then(Url::file).is_some_and(|path| is_missing(&path)),
        }
    }

    /// Connects to the store, creating its file if it is SQLite.
    pub(crate) async fn connect(&self) -> Result<LockClient> {
        self.connect_with(|client| client).await
    }

    /// Like [`connect`](Self::connect), with further settings for the client.
    pub(crate) async fn connect_with(
        &self,
        customize: fn(ClientBuilder) -> ClientBuilder,
    ) -> Result<LockClient> {
        let customize = |client| match self.request_timeout {
            Some(timeout) => customize(client).request_timeout(timeout),
            None => customize(client),
        };

        Ok(match &self.source {
            Source::Provider { name, url, config } => {
                let own = config.clone().with_url(url.expose());
                let config = LocksConfig::new().with(name, own);
                let clients = registry().connect_all_with(&config, |_, one| customize(one)).await?;
                clients.get(name)?.clone()
            }
            _ => customize(LockClient::builder(self.connect_provider().await?)).build()?,
        })
    }

    /// Connects without creating a SQLite file, for subcommands that only deal with existing locks.
    ///
    /// A local file that has never been used is an empty store. A missing file in a URL is an
    /// error, because it is probably a typo.
    pub(crate) async fn connect_existing(&self) -> Result<LockClient> {
        if !self.is_missing() {
            return self.connect().await;
        }
        if self.url().is_some() {
            return Err(Failure::config(format!(
                "the file of {self} does not exist; check the path, or create the file with \
                 `lockctl migrate`"
            )));
        }
        Ok(LockClient::new(MemoryProvider::new()))
    }

    /// Connects to the store without wrapping it in a client.
    pub(crate) async fn connect_provider(&self) -> Result<Arc<dyn LockProvider>> {
        match &self.source {
            Source::Url(url) => Ok(registry().provider(&url.expose()).await?),
            Source::Provider { url, config, .. } => {
                Ok(registry().provider_for(&config.clone().with_url(url.expose())).await?)
            }
            Source::Local { path } => local::open(path).await,
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.url().map_or_else(|| self.location(), Url::describe);
        match &self.source {
            Source::Url(_) => f.write_str(&location),
            Source::Provider { name, .. } => write!(f, "provider `{name}` ({location})"),
            Source::Local { .. } => write!(f, "the local file {location}"),
        }
    }
}

/// The stores that this program knows.
static REGISTRY: OnceLock<ProviderRegistry> = OnceLock::new();

pub(crate) fn set_registry(registry: ProviderRegistry) {
    let mut reason = "its locks would not exclude any other process".to_owned();
    if registry.schemes().any(|scheme| scheme == "sqlite") {
        reason += "; use `sqlite:///path` on one host";
    }
    let _ = REGISTRY.set(registry.disable(&["memory"], &reason));
}

pub(crate) fn registry() -> &'static ProviderRegistry {
    REGISTRY.get_or_init(ProviderRegistry::new)
}
