//! The stores that `LOCK_*` variables define.
//!
//! A service rejects its whole configuration if one variable is wrong. `lockctl` uses a single
//! store, and often runs as a user who cannot read the others' secrets, so it passes only that
//! store's variables to the library.

use std::collections::BTreeSet;
use std::ffi::OsString;

use leasehold::registry::{LocksConfig, ProviderConfig};
use lock_core::__private::{listed, tidy};

use crate::end::{Failure, Result};

/// Returns the variables that start with `LOCK_`, by the rest of their name in lower case.
fn variables() -> impl Iterator<Item = (String, OsString)> {
    std::env::vars_os().filter_map(|(name, value)| {
        Some((name.to_str()?.strip_prefix("LOCK_")?.to_lowercase(), value))
    })
}

/// Returns a variable's value, unless it is unset or blank.
fn value_of(name: &str) -> Option<String> {
    let (_, value) = variables().find(|(other, _)| other == name)?;
    Some(tidy(&value.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}

fn provider_names() -> BTreeSet<String> {
    let name = |variable: &str| {
        let name = variable.strip_suffix("_url_file").or_else(|| variable.strip_suffix("_url"))?;
        (!name.is_empty()).then(|| name.to_owned())
    };
    variables().filter_map(|(variable, _)| name(&variable)).collect()
}

pub(super) fn default_name() -> Option<String> {
    value_of("default")
}

/// Returns the providers that have a URL or a file for one.
pub(super) fn configured_names() -> BTreeSet<String> {
    let mut names = provider_names();
    names.retain(|name| has_url(&format!("{name}_")));
    names
}

/// Returns whether `LOCK_<PREFIX>URL` or its `_FILE` variant has a value.
pub(super) fn has_url(prefix: &str) -> bool {
    ["url", "url_file"].iter().any(|suffix| value_of(&format!("{prefix}{suffix}")).is_some())
}

/// Returns a provider's name as the library spells it. `origin` is what asked for it.
pub(super) fn normalize(given: &str, origin: &str) -> Result<String> {
    let name = given.to_lowercase().replace('-', "_");
    // Anything else may be a URL with a password, so it is not repeated.
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err(Failure::config(format!(
            "{origin} must name a provider, such as `jobs` for LOCK_JOBS_URL; to pass a URL, use \
             `--url`"
        )));
    }
    Ok(name)
}

/// Returns a provider's normalized name and its configuration. `origin` is what asked for it.
pub(super) fn provider(given: &str, origin: &str) -> Result<(String, ProviderConfig)> {
    let name = normalize(given, origin)?;
    let names = provider_names();
    let config = LocksConfig::from_vars(variables_of(&name, &names)?)?;
    match config.get(&name) {
        Some(provider) => Ok((name, provider.clone())),
        None => Err(Failure::config(format!(
            "{origin} names the provider `{name}`, but LOCK_{}_URL is not set, and there is no \
             `--config`; available: {}",
            name.to_uppercase(),
            listed(&names)
        ))),
    }
}

/// Returns the name of the variable that supplies a provider's URL.
pub(super) fn url_variable(name: &str) -> String {
    let suffix = if value_of(&format!("{name}_url")).is_some() { "URL" } else { "URL_FILE" };
    format!("LOCK_{}_{suffix}", name.to_uppercase())
}

/// Returns the variables of one provider.
fn variables_of(name: &str, names: &BTreeSet<String>) -> Result<Vec<(String, String)>> {
    // As in the library, `LOCK_A_B_URL` belongs to `a_b` rather than to `a`.
    let provider_of = |variable: &str| {
        let is_prefix = |name: &&String| variable.starts_with(&format!("{name}_"));
        names.iter().filter(is_prefix).max_by_key(|name| name.len())
    };
    let url = format!("{name}_url");
    let url_file = format!("{name}_url_file");
    let full_name = |variable: &str| format!("LOCK_{}", variable.to_uppercase());

    let mut own = Vec::new();
    for (variable, value) in variables() {
        if variable == url || variable == url_file {
            let value = value.into_string().map_err(|_| {
                Failure::config(format!("{} is not valid Unicode", full_name(&variable)))
            })?;
            own.push((full_name(&variable), value));
        } else if provider_of(&variable).is_some_and(|provider| provider == name) {
            own.push((full_name(&variable), value.to_string_lossy().into_owned()));
        }
    }
    Ok(own)
}
