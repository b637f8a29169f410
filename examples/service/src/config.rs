//! Configuration from a file, with environment variable overrides.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold::registry::LocksConfig;
use leasehold::{Capability, LockClient};
use serde::Deserialize;

use crate::metrics::Metrics;

/// The service's settings.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) address: String,
    pub(crate) database: PathBuf,
    pub(crate) locks: LocksConfig,
}

impl Config {
    /// Reads the file, then applies `SERVICE_ADDRESS`, `SERVICE_DATABASE` and the `LOCK_…`
    /// variables.
    pub(crate) fn read(file: &Path) -> Result<Self, Box<dyn Error>> {
        // Keep only the message: the full error quotes the line, which may contain a password.
        let parsed = toml::from_str(&std::fs::read_to_string(file)?);
        let mut config: Self =
            parsed.map_err(|error| format!("{}: {}", file.display(), error.message()))?;
        config.locks = config.locks.with_env()?;
        if let Ok(address) = std::env::var("SERVICE_ADDRESS") {
            config.address = address;
        }
        if let Ok(database) = std::env::var("SERVICE_DATABASE") {
            config.database = database.into();
        }
        Ok(config)
    }

    /// Connects to the lock store, so that any misconfiguration is caught at startup.
    pub(crate) async fn connect(&self, metrics: &Arc<Metrics>) -> leasehold::Result<LockClient> {
        // The ledger needs fencing tokens, and multiple replicas need a store that they all share.
        let needed = [Capability::Fencing, Capability::CrossProcess];
        let configure = |_: &str, client: leasehold::ClientBuilder| {
            client.observer(Arc::clone(metrics)).require(needed)
        };
        let clients = leasehold::registry().connect_all_with(&self.locks, configure).await?;
        clients.default_client().cloned()
    }
}
