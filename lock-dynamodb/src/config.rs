//! Provider configuration, and its URL form.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use aws_config::{BehaviorVersion, SdkConfig};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::Builder;
use lock_cloud::Settings;
use lock_cloud::aws::Account;
use lock_core::backend::ProviderUrl;
use lock_core::{Error, Result};

use crate::table::{RECORD, VERSION};

const OPTIONS: [&str; 5] = ["region", "profile", "ttl_attribute", "allow_replicas", "list"];

/// Configuration for a [`DynamoDbProvider`](crate::DynamoDbProvider).
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_dynamodb as dynamodb; }
/// use leasehold::dynamodb::DynamoDbConfig;
///
/// let config = DynamoDbConfig::new("locks").region("eu-west-1").prefix("billing/");
/// ```
#[derive(Clone)]
#[must_use = "a configuration does nothing until it is passed to `connect`"]
pub struct DynamoDbConfig {
    pub(crate) table: String,
    pub(crate) client: Option<Client>,
    pub(crate) account: Account,
    pub(crate) settings: Settings,
    pub(crate) ttl_attribute: String,
    pub(crate) allows_replicas: bool,
    pub(crate) can_list: bool,
}

impl DynamoDbConfig {
    /// Creates a configuration for an existing table, given its name or its ARN.
    ///
    /// The region and the credentials come from AWS's usual variables and files.
    pub fn new(table: impl Into<String>) -> Self {
        Self {
            table: table.into(),
            client: None,
            account: Account::default(),
            settings: Settings::default(),
            ttl_attribute: "expires_at".to_owned(),
            allows_replicas: false,
            can_list: true,
        }
    }

    /// Sends the requests through your application's client.
    ///
    /// They use its connections, credentials, endpoint, timeouts and interceptors, but not its
    /// retries. Its connections are tied to the Tokio runtime that opened them, so use it on one
    /// runtime only.
    pub fn client(mut self, client: Client) -> Self {
        self.client = Some(client);
        self
    }

    /// Like [`client`](Self::client), with a client that is built from your application's settings.
    pub fn sdk_config(self, settings: &SdkConfig) -> Self {
        let version = settings.behavior_version().unwrap_or_else(BehaviorVersion::latest);
        self.client(Client::from_conf(Builder::from(settings).behavior_version(version).build()))
    }

    /// Sets the table's region, such as `eu-west-1`.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.account.region = Some(region.into());
        self
    }

    /// Selects a profile in AWS's files. The credentials then come from that profile only.
    pub fn profile(mut self, name: impl Into<String>) -> Self {
        self.account.profile = Some(name.into());
        self
    }

    /// Sets the URL of an emulator or a private endpoint.
    ///
    /// If no region is configured, it is taken from the endpoint's host name. Otherwise it is
    /// `us-east-1`, which suits only an emulator.
    pub fn endpoint(mut self, url: impl Into<String>) -> Self {
        self.settings.endpoint = Some(url.into());
        self
    }

    /// Sets a PEM file with the certificates to trust, instead of those in `AWS_CA_BUNDLE` or the
    /// system's.
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.ca = Some(path.into());
        self
    }

    /// Sets a prefix for all keys. The default is none.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.settings.prefix = prefix.into();
        self
    }

    /// Names the attribute by which the table's time to live deletes idle items. The default is
    /// `expires_at`. Leases do not depend on it.
    pub fn ttl_attribute(mut self, name: impl Into<String>) -> Self {
        self.ttl_attribute = name.into();
        self
    }

    /// Accepts an eventually consistent global table, if the [`region`](Self::region) is set too.
    ///
    /// **Clients in different regions do not exclude each other**, so give all of them the same.
    pub fn allow_replicas(mut self, allow: bool) -> Self {
        self.allows_replicas = allow;
        self
    }

    /// Sets whether locks can be listed, which scans the whole table. The default is `true`.
    pub fn list(mut self, list: bool) -> Self {
        self.can_list = list;
        self
    }

    /// Sets whether waiters are served in arrival order. The default is `true`.
    ///
    /// Without the queue, a long wait costs a tenth as much. Use the same setting in all clients of
    /// a key, because those without the queue can starve.
    pub fn queue(mut self, queue: bool) -> Self {
        self.settings.queue = Some(queue);
        self
    }

    /// Sets how often a waiter polls once it has waited for a long time. The default is five
    /// seconds. A waiter in the queue reads the item at least twice a second.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.settings.poll_interval = interval;
        self
    }

    /// Sets how far apart the clocks of DynamoDB's servers may be, up to an hour. The default is
    /// two seconds. A crashed holder's lock is freed this much later.
    pub fn skew(mut self, skew: Duration) -> Self {
        self.settings.skew = skew;
        self
    }

    /// Sets the timeout for connecting, including getting credentials. The default is ten seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// Parses a URL of the form `dynamodb://[key:secret@]table[?option=value&…]`.
    ///
    /// Each setting of this type is an option, except for your own client. Switches are `on` or
    /// `off`. An access key in the URL replaces all other credentials, which suits emulators.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](lock_core::ErrorKind::Misconfigured) if the URL is invalid.
    pub fn from_url(url: &ProviderUrl) -> Result<Self> {
        let (settings, options) = Settings::parse(url, &OPTIONS)?;
        let ([(table, None)], "" | "/") = (url.hosts(), &*url.path()) else {
            return Err(Error::misconfigured(
                "expected the name of one table and no host, as in `dynamodb://locks`; for an \
                 emulator, add `?endpoint=http://localhost:8000`",
            ));
        };

        let defaults = Self::new(table);
        let config = Self {
            account: Account::parse(url, &options)?,
            settings,
            ttl_attribute: options.get("ttl_attribute").unwrap_or(&defaults.ttl_attribute).into(),
            allows_replicas: options.switch("allow_replicas")?.unwrap_or(defaults.allows_replicas),
            can_list: options.switch("list")?.unwrap_or(defaults.can_list),
            ..defaults
        };
        config.check().map(|()| config)
    }

    pub(crate) fn check(&self) -> Result<()> {
        let Account { region, profile, key } = &self.account;
        let Settings { endpoint, ca, .. } = &self.settings;
        let has_login = profile.is_some() || endpoint.is_some() || ca.is_some() || key.is_some();

        let problem = if !is_table(&self.table) {
            "invalid table name; expected 3 to 255 letters, digits, `_`, `-` and `.`"
        } else if self.client.is_some() && has_login {
            "`profile`, `endpoint`, `ca` and keys have no effect on your own client; remove them"
        } else if self.allows_replicas && region.is_none() {
            "`allow_replicas` needs `region`, which must be the same for every client"
        } else if matches!(&*self.ttl_attribute, "" | RECORD | VERSION) {
            "invalid `ttl_attribute`; use the name of the table's time-to-live attribute"
        } else {
            self.account.check()?;
            return self.settings.check();
        };
        Err(Error::misconfigured(problem))
    }
}

fn is_table(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let arn = name.strip_prefix("arn:").and_then(|rest| rest.split_once(":table/"));
    let name = arn.map_or(name, |(_, name)| name);
    (3..=255).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl fmt::Debug for DynamoDbConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynamoDbConfig")
            .field("table", &self.table)
            .field("region", &self.account.region)
            .field("prefix", &self.settings.prefix)
            .finish_non_exhaustive()
    }
}
