//! Warning about environment variables that were probably meant to configure a provider.
//!
//! These cannot be errors, because the application may have variables of its own with such names.
//! Values are never logged, since they may contain passwords.

use super::config::LocksConfig;
use super::variables::{SETTINGS, is_from_kubernetes, provider_of, variable_name};
use crate::text::{listed, tidy};

/// The prefixes of the variables that `lockctl` and the test kit set.
const RESERVED: [&str; 2] = ["LOCK_HELD_", "LOCK_TESTKIT_"];

/// The variables that `with_vars` was given, and the configuration after it has applied their URLs.
pub(super) struct Environment<'a> {
    pub(super) vars: &'a [(String, String)],
    pub(super) config: &'a LocksConfig,
    /// The providers that were configured before the variables were applied.
    pub(super) named: &'a [String],
}

impl Environment<'_> {
    /// Logs a warning for each suspicious variable.
    pub(super) fn warn(&self) {
        for (variable, value) in self.vars {
            let value = tidy(value);
            if value.is_empty() || RESERVED.iter().any(|prefix| variable.starts_with(prefix)) {
                continue;
            }
            let rest = variable.strip_prefix("LOCK_").map(str::to_lowercase).unwrap_or_default();
            let problem = match provider_of(&rest, self.config.names()) {
                Some((name, "url" | "url_file")) => self.added(variable, value, name),
                // These are applied, or rejected with an error.
                Some(_) => None,
                None if rest == "default" => None,
                None => self.ignored(variable, value),
            };
            if let Some(problem) = problem {
                tracing::warn!("the environment variable {} {problem}", variable.escape_debug());
            }
        }
    }

    /// Describes a URL variable that adds a provider to those which were configured already.
    fn added(&self, variable: &str, value: &str, name: &str) -> Option<String> {
        let is_default = self.value_of("default").is_some_and(|it| it.eq_ignore_ascii_case(name));
        if self.named.is_empty() || self.named.iter().any(|named| named == name) || is_default {
            return None;
        }
        let names: Vec<_> = self.named.iter().map(String::as_str).collect();
        let meant = self.meant(&normalize(variable)?, value, &names);
        let advice = match meant.filter(|meant| !self.is_set(meant)) {
            Some(meant) => format!("did you mean {}?", variable_name(&meant)),
            None => format!("add it there if that is intended; configured: {}", listed(names)),
        };
        Some(format!("adds the provider `{name}`, which the configuration does not name; {advice}"))
    }

    /// Describes a variable that has no effect, if it resembles one that would.
    fn ignored(&self, variable: &str, value: &str) -> Option<String> {
        let rest = normalize(variable)?;
        // In the first case, the application has read the variable itself.
        if self.config.iter().any(|(_, provider)| tidy(provider.url()) == value)
            || is_from_kubernetes(&rest, &[value.to_owned()])
        {
            return None;
        }
        let is_url = || rest.ends_with("_url") || rest.ends_with("_url_file");
        let names: Vec<_> = self.config.names().collect();
        // Without any provider to compare it with, a URL's name is taken as it is.
        let meant = self.meant(&rest, value, &names);
        let meant = meant.or_else(|| (names.is_empty() && is_url()).then(|| rest.clone()))?;
        let advice = format!("is ignored; did you mean {}?", variable_name(&meant));
        (!self.is_set(&meant)).then_some(advice)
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
            let name = default.filter(|name| names.contains(name)).or(only).unwrap_or("<name>");
            return Some(format!("{name}_{setting}"));
        }

        // A URL may have been assigned to the provider's bare name.
        let with_url = value.contains("://").then(|| format!("{rest}_url"));
        let valid = names.iter().flat_map(|name| SETTINGS.map(|one| format!("{name}_{one}")));
        let scored = valid.chain(["default".to_owned()]).filter_map(|valid| {
            let spellings = [rest].into_iter().chain(with_url.as_deref());
            let edits = spellings.map(|spelling| edit_distance(spelling, &valid)).min()?;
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

/// Counts the bytes that must be inserted, removed or replaced to turn one text into the other.
/// Swapping two neighbours counts as one edit.
fn edit_distance(from: &str, to: &str) -> usize {
    let from = from.as_bytes();
    let to = to.as_bytes();
    // `rows[i][j]` is the distance between the first `i` bytes of `from` and the first `j` of `to`.
    let mut rows = vec![Vec::from_iter(0..=to.len())];
    for i in 0..from.len() {
        let mut row = vec![i + 1];
        for j in 0..to.len() {
            let replace = rows[i][j] + usize::from(from[i] != to[j]);
            let mut best = replace.min(rows[i][j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && from[i] == to[j - 1] && from[i - 1] == to[j] {
                best = best.min(rows[i - 1][j - 1] + 1);
            }
            row.push(best);
        }
        rows.push(row);
    }
    rows[from.len()][to.len()]
}
