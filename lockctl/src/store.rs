//! The store that the arguments select.

#[cfg(feature = "sqlite")]
use std::path::PathBuf;
use std::sync::Arc;

use leasehold::registry::{LocksConfig, ProviderConfig, ProviderRegistry};
use leasehold::{LockClient, LockProvider, OwnerToken};

use crate::args::StoreArgs;
use crate::end::{Failure, Result};

/// Names the store in a file, without a password that its URL may have.
pub(crate) fn label(args: &StoreArgs) -> String {
    match (&args.url, &args.provider) {
        (Some(url), _) => format!("url {}", OwnerToken::from_text(url).fingerprint()),
        (None, Some(name)) => format!("provider {}", name.to_lowercase()),
        (None, None) => "the file of this user".to_owned(),
    }
}

/// Connects to the store.
pub(crate) async fn connect(args: &StoreArgs) -> Result<LockClient> {
    let registry = registry();
    if let Some(url) = &args.url {
        return Ok(registry.connect(url).await?);
    }
    let Some(name) = &args.provider else {
        return Ok(LockClient::new(own_provider().await?));
    };
    let (name, provider) = configured(name)?;
    // Only this one, because the others may be out of reach.
    let only = LocksConfig::new().with(name.clone(), provider);
    Ok(registry.connect_all(&only).await?.get(&name)?.clone())
}

/// Connects to the store, without the settings of a client.
#[cfg(feature = "conformance")]
pub(crate) async fn provider(args: &StoreArgs) -> Result<Arc<dyn LockProvider>> {
    let registry = registry();
    if let Some(url) = &args.url {
        return Ok(registry.provider(url).await?);
    }
    let Some(name) = &args.provider else { return own_provider().await };
    let (_, provider) = configured(name)?;
    Ok(registry.provider(provider.url()).await?)
}

/// Returns the configuration of a store, and its name there.
fn configured(name: &str) -> Result<(String, ProviderConfig)> {
    let name = name.to_lowercase().replace('-', "_"); // as in the name of its variable
    let config = LocksConfig::from_env()?;
    if let Some(provider) = config.get(&name) {
        return Ok((name, provider.clone()));
    }
    let known = config.names().collect::<Vec<_>>().join(", ");
    let known = if known.is_empty() { "none" } else { &known };
    let variable = name.to_uppercase();
    Err(Failure::new(
        78,
        format!(
            "no store is named `{name}`; available: {known}. Set the variable LOCK_{variable}_URL"
        ),
    ))
}

fn registry() -> ProviderRegistry {
    let reason = "its locks would not exclude any other process; use `sqlite:///path` on one host";
    leasehold::registry().disable(&["memory"], reason)
}

/// Opens the file of this user, and creates it first if necessary.
#[cfg(feature = "sqlite")]
async fn own_provider() -> Result<Arc<dyn LockProvider>> {
    use std::os::unix::fs::DirBuilderExt as _;

    let folder = state_folder().ok_or_else(|| {
        let message = "neither HOME nor XDG_STATE_HOME is set, so there is no place for a file of this user; use `--url`";
        Failure::usage(message)
    })?;
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    created.map_err(|error| {
        Failure::new(78, format!("cannot create the folder {}: {error}", folder.display()))
    })?;
    Ok(Arc::new(leasehold::sqlite::SqliteProvider::open(folder.join("locks.db")).await?))
}

#[cfg(not(feature = "sqlite"))]
async fn own_provider() -> Result<Arc<dyn LockProvider>> {
    Err(Failure::usage("name the store by `--url` or `--provider`"))
}

#[cfg(feature = "sqlite")]
fn state_folder() -> Option<PathBuf> {
    let absolute =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    Some(state?.join("lockctl"))
}
