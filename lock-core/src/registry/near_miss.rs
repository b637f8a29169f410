//! Finding environment variables that were probably meant to configure a provider.
//!
//! The application may have variables of its own with such names, so most only cause a warning. One
//! that leaves a provider in memory is an error, because every replica would then get the same
//! lock. Values are never shown, since they may contain passwords.

use super::config::{LocksConfig, as_name};
use super::variables::{SETTINGS, is_from_kubernetes, provider_of, variable_name};
use crate::backend::ProviderUrl;
use crate::error::{Error, Result};
use crate::text::{listed, tidy};

/// The prefixes of the variables that `lockctl` and the test kit set.
const RESERVED: [&str; 2] = ["LOCK_HELD_", "LOCK_TESTKIT_"];

/// The schemes of URLs that lead to something other than a shared store.
const OTHER_SCHEMES: [&str; 6] = ["file", "http", "https", "memory", "ws", "wss"];

/// Stands for the provider's name in a suggestion, if several could be meant.
const ANY_NAME: &str = "<name>";

/// The variables that `with_vars` was given, and the configuration after it has applied their URLs.
pub(super) struct Environment<'a> {
    pub(super) vars: &'a [(String, String)],
    pub(super) config: &'a LocksConfig,
    /// The providers that were configured before the variables were applied.
    pub(super) named: &'a [String],
}

/// A variable that probably does not do what it was meant to.
struct Suspect {
    /// What it does, as in "is ignored".
    effect: String,
    /// The valid variable that it resembles, without `LOCK_`. That one is not set.
    meant: Option<String>,
}

impl Environment<'_> {
    /// Fails if a misspelt variable leaves a provider in memory, and logs a warning for any other
    /// suspicious one.
    pub(super) fn check(&self) -> Result<()> {
        for (variable, value) in self.vars {
            let value = tidy(value);
            let Some(Suspect { effect, meant }) = self.suspect(variable, value) else { continue };
            let problem = format!("the environment variable {} {effect}", variable.escape_debug());
            let Some(meant) = meant else {
                let names = listed(self.named);
                tracing::warn!("{problem}; add it there if that is intended; configured: {names}");
                continue;
            };

            let right = variable_name(&meant);
            if let Some(name) = self.left_in_memory(&meant, variable, value) {
                return Err(Error::misconfigured(format!(
                    "{problem}, so `{name}` would keep its locks in memory, where they exclude no \
                     other process; rename the variable to {right}, or set {}=memory:// if that \
                     is intended",
                    variable_name(&format!("{name}_url"))
                )));
            }
            tracing::warn!("{problem}; did you mean {right}?");
        }
        Ok(())
    }

    fn suspect(&self, variable: &str, value: &str) -> Option<Suspect> {
        if value.is_empty() || RESERVED.iter().any(|prefix| variable.starts_with(prefix)) {
            return None;
        }
        let rest = variable.strip_prefix("LOCK_").map(str::to_lowercase).unwrap_or_default();
        match provider_of(&rest, self.config.names()) {
            Some((name, "url" | "url_file")) => self.added(variable, value, name),
            // These are applied, or rejected with an error.
            Some(_) => None,
            None if rest == "default" => None,
            None => self.ignored(variable, value),
        }
    }

    /// Describes a URL variable that adds a provider to those which were configured already.
    fn added(&self, variable: &str, value: &str, name: &str) -> Option<Suspect> {
        let is_default = self.value_of("default").is_some_and(|it| it.eq_ignore_ascii_case(name));
        if self.named.is_empty() || self.named.iter().any(|named| named == name) || is_default {
            return None;
        }
        let names: Vec<_> = self.named.iter().map(String::as_str).collect();
        let meant = self.meant(&normalize(variable)?, value, &names);
        Some(Suspect {
            effect: format!("adds the provider `{name}`, which the configuration does not name"),
            meant: meant.filter(|meant| !self.is_set(meant)),
        })
    }

    /// Describes a variable that has no effect, if it resembles one that would.
    fn ignored(&self, variable: &str, value: &str) -> Option<Suspect> {
        let rest = normalize(variable)?;
        if is_from_kubernetes(&rest, &[value.to_owned()]) {
            return None;
        }
        let is_url = || rest.ends_with("_url") || rest.ends_with("_url_file");
        let names: Vec<_> = self.config.names().collect();
        // Without any provider to compare it with, a URL's name is taken as it is.
        let meant = self.meant(&rest, value, &names);
        let meant = meant.or_else(|| (names.is_empty() && is_url()).then(|| rest.clone()))?;

        // The application has read the variable itself if the provider has its value. Another
        // provider's URL proves nothing, because two of them can use the same server.
        let is_read = self.config.iter().any(|(name, provider)| {
            tidy(provider.url()) == value && (rest == "url" || meant == format!("{name}_url"))
        });
        let is_suspect = !is_read && !self.is_set(&meant);
        is_suspect.then(|| Suspect { effect: "is ignored".to_owned(), meant: Some(meant) })
    }

    /// Returns the provider that stays in memory only because `variable` is not spelt as `meant`.
    fn left_in_memory(&self, meant: &str, variable: &str, value: &str) -> Option<&str> {
        // A provider's own variable shows that the memory store is intended.
        let mut local = self.config.iter().filter_map(|(name, provider)| {
            (is_memory(provider.url()) && !provider.variables.contains_key("url")).then_some(name)
        });

        if meant == "default" {
            self.config.get(&as_name(value)).filter(|chosen| !is_memory(chosen.url()))?;
            return local.find(|name| Some(*name) == self.config.default_name());
        }
        let target = meant.strip_suffix("_url_file").or_else(|| meant.strip_suffix("_url"))?;
        let name = local.find(|name| target == *name || target == ANY_NAME)?;
        may_name_a_shared_store(&normalize(variable)?, value).then_some(name)
    }

    /// Returns the valid variable that `rest` resembles most. Both are without `LOCK_`.
    fn meant(&self, rest: &str, value: &str, names: &[&str]) -> Option<String> {
        // A setting without a provider's name was probably meant for the default provider.
        let setting = rest.strip_prefix("default_").unwrap_or(rest);
        if SETTINGS.contains(&setting) {
            let only = names.first().copied().filter(|_| names.len() == 1);
            let chosen = self.value_of("default").map(str::to_lowercase);
            let default = chosen.as_deref().or(self.config.default.as_deref());
            // An unknown default is not repeated, because it could be a URL.
            let name = default.filter(|name| names.contains(name)).or(only).unwrap_or(ANY_NAME);
            return Some(format!("{name}_{setting}"));
        }

        // A URL may have been assigned to the provider's bare name.
        let with_url = value.contains("://").then(|| format!("{rest}_url"));
        let valid = names.iter().flat_map(|name| SETTINGS.map(|one| format!("{name}_{one}")));
        let scored = valid.chain(["default".to_owned()]).filter_map(|valid| {
            let spellings = [rest].into_iter().chain(with_url.as_deref());
            let edits = spellings.map(|spelling| strsim::osa_distance(spelling, &valid)).min()?;
            // Two edits can turn a short name into an unrelated one.
            let max_edits = if valid.len() < 8 { 1 } else { 2 };
            (edits <= max_edits).then_some((edits, valid))
        });
        scored.min().map(|(_, valid)| valid)
    }

    /// Returns whether a variable is set, counting a URL and its file as one.
    fn is_set(&self, rest: &str) -> bool {
        let rest = rest.strip_suffix("_file").unwrap_or(rest);
        self.value_of(rest).or_else(|| self.value_of(&format!("{rest}_file"))).is_some()
    }

    fn value_of(&self, rest: &str) -> Option<&str> {
        let is_it = |variable: &str| {
            variable.strip_prefix("LOCK_").is_some_and(|other| other.eq_ignore_ascii_case(rest))
        };
        let (_, value) = self.vars.iter().find(|(variable, _)| is_it(variable))?;
        Some(tidy(value)).filter(|value| !value.is_empty())
    }
}

fn is_memory(url: &str) -> bool {
    ProviderUrl::parse(url).is_ok_and(|url| url.scheme() == "memory")
}

/// Returns whether a variable could be meant to hold a shared store's URL, or the path of its file.
/// `rest` is its [normalized](normalize) name.
fn may_name_a_shared_store(rest: &str, value: &str) -> bool {
    match value.split_once("://") {
        Some((scheme, _)) => !OTHER_SCHEMES.contains(&&*scheme.to_lowercase()),
        // The scheme may have been forgotten, but only the name can show that.
        None => rest.ends_with("url_file") || (rest.ends_with("url") && !value.starts_with('/')),
    }
}

/// Reduces a name such as `Locks__Providers__Jobs__Url` to `jobs_url`. Returns `None` if it has
/// nothing to do with locks.
fn normalize(variable: &str) -> Option<String> {
    let variable = variable.to_lowercase();
    let words: Vec<_> = variable.split(['_', '-', '.']).filter(|word| !word.is_empty()).collect();
    match &words[..] {
        ["lock" | "locks" | "leasehold", "provider" | "providers", rest @ ..]
        | ["lock" | "locks" | "leasehold", rest @ ..] => Some(rest.join("_")),
        _ => None,
    }
}
