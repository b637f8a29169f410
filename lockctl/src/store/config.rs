//! The stores that the file of `--config` defines.

use std::path::Path;

use leasehold::registry::{LocksConfig, ProviderConfig};
use lock_core::__private::{listed, read_text};
use serde::Deserialize;

use super::env;
use crate::end::{Failure, Result};

const FORMAT: &str = "the settings must be TOML, at the top level or under `[locks]`";

/// The file of a service that has other settings too.
#[derive(Deserialize)]
struct Service {
    locks: Option<LocksConfig>,
}

/// Returns the name and configuration of the provider `given`, or else of the default one. `origin`
/// is what asked for it.
pub(super) fn provider(
    path: &Path,
    given: Option<&str>,
    origin: &str,
) -> Result<(String, ProviderConfig)> {
    let file = path.display();
    let config = read(path)?.with_env();
    let config = config.map_err(|error| Failure::config(format!("{file}: {error:#}")))?;

    let given = given.map(|given| env::normalize(given, origin)).transpose()?;
    let name = given.as_deref().or(config.default_name());
    if let Some((name, provider)) = name.and_then(|name| Some((name, config.get(name)?))) {
        return Ok((name.to_owned(), provider.clone()));
    }

    let problem = match name {
        Some(name) => format!("{origin} names the provider `{name}`, which {file} does not define"),
        None if config.names().next().is_none() => {
            format!("{file} defines no provider; {FORMAT}, as in `[providers.jobs]`")
        }
        None => format!(
            "{file} has no default provider; choose one with `--provider`, LOCK_DEFAULT or \
             `default`"
        ),
    };
    Err(Failure::config(format!("{problem}; available: {}", listed(config.names()))))
}

/// Reads the table `locks`, or the whole file if it has none.
fn read(path: &Path) -> Result<LocksConfig> {
    let file = path.display();
    let text = read_text(path).map_err(|error| {
        Failure::config(format!("failed to read the configuration file {file}: {error}"))
    })?;

    let service = toml::from_str::<Service>(&text);
    let config = service.and_then(|it| it.locks.map_or_else(|| toml::from_str(&text), Ok));
    config.map_err(|error| {
        // The error's own description of the place quotes the line, which may have a password.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| !"\n\u{feff}".contains(*c)).count() + 1;
        let message = format!("{file}:{line}:{column}: {}", without_values(error.message()));

        // An error about one of the settings shows that they were found.
        let is_found = message.contains("in the configuration");
        Failure::config(if is_found { message } else { format!("{message}; {FORMAT}") })
    })
}

/// Drops the part of a message that quotes a misplaced string or URL.
fn without_values(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, rest)) if found.contains(['"', '@', '=']) => format!("expected {rest}"),
        _ => message.to_owned(),
    }
}
