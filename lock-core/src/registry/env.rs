//! Overriding a configuration with environment variables.

use std::collections::BTreeMap;
use std::time::Duration;

use super::config::{LocksConfig, ProviderConfig, as_name, check_name, read_url, shown};
use super::near_miss::Environment;
use super::variables::{SETTINGS, is_from_kubernetes, provider_of, variable_name};
use crate::error::{Error, Result};
use crate::text::{self, tidy};

impl LocksConfig {
    /// Creates a configuration from the environment. See [`with_env`](LocksConfig::with_env) for
    /// the variables.
    ///
    /// # Errors
    ///
    /// See [`with_vars`](LocksConfig::with_vars).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::LocksConfig;
    ///
    /// // LOCK_JOBS_URL=redis://localhost LOCK_DEFAULT=jobs
    /// let config = LocksConfig::from_env()?;
    /// println!("{:?}", config.names().collect::<Vec<_>>());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn from_env() -> Result<Self> {
        Self::new().with_env()
    }

    /// Like [`from_env`](LocksConfig::from_env), but reads the given variables instead.
    ///
    /// # Errors
    ///
    /// See [`with_vars`](LocksConfig::with_vars).
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::LocksConfig;
    ///
    /// let config = LocksConfig::from_vars([("LOCK_JOBS_URL", "memory://")])?;
    /// assert!(config.names().eq(["jobs"]));
    ///
    /// let wrong = LocksConfig::from_vars([("LOCK_DEFAULT", "jobs")]).unwrap_err();
    /// assert!(wrong.to_string().starts_with("no provider is named `jobs`; available: none"));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn from_vars<N, V>(vars: impl IntoIterator<Item = (N, V)>) -> Result<Self>
    where
        N: AsRef<str>,
        V: Into<String>,
    {
        Self::new().with_vars(vars)
    }

    /// Overrides the configuration with the process's environment variables.
    ///
    /// | variable | effect |
    /// |---|---|
    /// | `LOCK_<NAME>_URL` | sets the URL of the provider named `<NAME>` in lower case, adding it if necessary |
    /// | `LOCK_<NAME>_URL_FILE` | the same, reading the URL from a file such as a mounted secret; its user and password are reread after a rejected login |
    /// | `LOCK_<NAME>_TTL`, such as `30s` | sets the provider's default TTL |
    /// | `LOCK_<NAME>_WAIT`, such as `5s` | sets how long its acquisitions wait |
    /// | `LOCK_<NAME>_REQUEST_TIMEOUT`, such as `5s` | sets its [request timeout](crate::ClientBuilder::request_timeout) |
    /// | `LOCK_DEFAULT` | sets the default provider |
    /// | any other `LOCK_<NAME>_…` for a configured provider | is rejected |
    /// | any other variable, even if it starts with `LOCK_` | is ignored, unless it looks like a misspelling |
    ///
    /// Whitespace and quotes around a value are ignored. An empty variable counts as unset, except
    /// that an empty `LOCK_<NAME>_URL` without a file is rejected.
    ///
    /// If a Kubernetes cluster has a service named `lock-jobs`, it injects variables such as
    /// `LOCK_JOBS_SERVICE_HOST` into every container. These are ignored.
    ///
    /// # Misspelt variables
    ///
    /// A variable such as `LOCK_URL`, `LOCK_JOB_URL` or `locks_jobs_url` leaves the configured URL
    /// of `jobs` in force. If that is a `memory://` URL, this method fails and names the right
    /// variable. If the memory store is intended, set `LOCK_JOBS_URL=memory://`. A variable that
    /// holds something other than a store's URL, such as an `https://` address, is no such error.
    ///
    /// For any other misspelling, such as `LOCK_JOB_TTL`, it logs a `tracing` warning. It also
    /// warns if the configuration has providers and a variable adds another, unless `LOCK_DEFAULT`
    /// selects that one. Install the subscriber first.
    ///
    /// # Errors
    ///
    /// Fails like [`with_vars`](LocksConfig::with_vars), or with
    /// [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if a URL is not valid Unicode.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::{LocksConfig, ProviderConfig};
    ///
    /// // Typically loaded from a file. LOCK_JOBS_URL=redis://localhost overrides it.
    /// let config = LocksConfig::new().with("jobs", ProviderConfig::new("memory://"));
    /// let config = config.with_env()?;
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn with_env(self) -> Result<Self> {
        let mut vars = Vec::new();
        for (name, value) in std::env::vars_os() {
            // A name that is not Unicode cannot be one of ours.
            let Ok(name) = name.into_string() else { continue };
            let is_url = name.ends_with("_URL") || name.ends_with("_URL_FILE");
            if value.to_str().is_none() && name.starts_with("LOCK_") && is_url {
                let message = format!("the environment variable {name} is not valid Unicode");
                return Err(Error::misconfigured(message));
            }
            vars.push((name, value.to_string_lossy().into_owned()));
        }
        self.with_vars(vars)
    }

    /// Like [`with_env`](LocksConfig::with_env), but reads the given variables instead.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) in these cases:
    ///
    /// | when | the message includes |
    /// |---|---|
    /// | a provider has an unknown variable | the known variables |
    /// | a misspelt variable leaves a provider on `memory://` | the right name |
    /// | a URL is empty, or its file cannot be read | the variable or field |
    /// | a variable is set twice with different capitalization | its name |
    /// | a TTL, wait or timeout is not a duration | its name |
    /// | the result does not pass [`check`](LocksConfig::check) | what is wrong |
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::registry::{LocksConfig, ProviderConfig};
    /// use std::time::Duration;
    ///
    /// let file = LocksConfig::new().with("jobs", ProviderConfig::new("memory://"));
    /// let config = file.clone().with_vars([("LOCK_JOBS_TTL", "2m")])?;
    /// let jobs = config.get("jobs").unwrap();
    /// assert_eq!((jobs.url(), jobs.ttl()), ("memory://", Some(Duration::from_secs(120))));
    ///
    /// let wrong = file.with_vars([("LOCK_JOBS_TLL", "2m")]).unwrap_err();
    /// assert!(wrong.to_string().contains("available: LOCK_JOBS_URL, LOCK_JOBS_URL_FILE"));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn with_vars<N, V>(mut self, vars: impl IntoIterator<Item = (N, V)>) -> Result<Self>
    where
        N: AsRef<str>,
        V: Into<String>,
    {
        let vars = vars.into_iter().map(|(name, value)| (name.as_ref().to_owned(), value.into()));
        let vars: Vec<(String, String)> = vars.collect();
        let lock_vars = lock_vars(&vars);
        let named: Vec<_> = self.providers.keys().cloned().collect();

        // Apply URLs first, because they define the providers that the other variables refer to.
        for (variable, values) in &lock_vars {
            let Some((name, url)) = url(variable, values, &lock_vars)? else { continue };
            let source = variable_name(variable);
            check_name(name, &format!("the environment variable {}", shown(&source)))?;

            let entry = self.providers.entry(name.to_owned());
            let provider = entry.or_insert_with(|| ProviderConfig::new(""));
            provider.url = url;
            provider.variables.insert("url", source);
            // Absolute, because the process may change its directory before the file is reread.
            let file = variable.ends_with("_file").then(|| single_value(variable, values));
            provider.url_file = file.transpose()?.and_then(|file| std::path::absolute(file).ok());
        }

        // A `url_file` that a variable has overridden need not exist.
        for provider in self.providers.values_mut() {
            provider.url = provider.load_url()?;
        }

        // This comes before the remaining checks, because a misspelling often explains their
        // errors.
        Environment { vars: &vars, config: &self, named: &named }.check()?;

        for (variable, values) in &lock_vars {
            if variable != "default" {
                self.set(variable, values)?;
            } else if let name = as_name(single_value(variable, values)?)
                && !name.is_empty()
            {
                self.check_default(&name, "the environment variable LOCK_DEFAULT")?;
                self.default = Some(name);
            }
        }

        self.check_with_advice(", or set")?;
        Ok(self)
    }

    /// Applies a variable if it belongs to a provider.
    fn set(&mut self, variable: &str, values: &[String]) -> Result<()> {
        let Some((name, setting)) = provider_of(variable, self.names()) else { return Ok(()) };
        let Some(provider) = self.providers.get_mut(name) else { return Ok(()) };

        let (field, slot) = match setting {
            "ttl" => ("ttl", &mut provider.ttl),
            "wait" => ("wait", &mut provider.wait),
            "request_timeout" => ("request_timeout", &mut provider.request_timeout),
            "url" | "url_file" => return Ok(()),
            _ if is_from_kubernetes(setting, values) => return Ok(()),
            _ => {
                let known =
                    SETTINGS.map(|setting| variable_name(&format!("{name}_{setting}"))).join(", ");
                return Err(Error::misconfigured(format!(
                    "unknown environment variable {}; available: {known}",
                    variable_name(variable)
                )));
            }
        };

        if let Some(time) = time(variable, values)? {
            *slot = Some(time);
            provider.variables.insert(field, variable_name(variable));
        }
        Ok(())
    }
}

/// Collects the variables that start with `LOCK_`, keyed by the rest of the name in lower case.
/// Variables that differ only in case end up under the same key.
fn lock_vars(vars: &[(String, String)]) -> BTreeMap<String, Vec<String>> {
    let mut lock_vars = BTreeMap::<_, Vec<_>>::new();
    for (variable, value) in vars {
        if let Some(rest) = variable.strip_prefix("LOCK_") {
            lock_vars.entry(rest.to_lowercase()).or_default().push(value.clone());
        }
    }
    lock_vars
}

/// Reads a URL from a `_URL` or `_URL_FILE` variable, and returns it with the provider's name.
/// Returns `None` for any other variable.
fn url<'a>(
    variable: &'a str,
    values: &[String],
    lock_vars: &BTreeMap<String, Vec<String>>,
) -> Result<Option<(&'a str, String)>> {
    let name_before = |suffix| variable.strip_suffix(suffix).filter(|name: &&str| !name.is_empty());
    if let Some(name) = name_before("_url_file") {
        let file = single_value(variable, values)?;
        return Ok(if file.is_empty() { None } else { Some((name, read(variable, file)?)) });
    }

    let Some(name) = name_before("_url") else { return Ok(None) };
    let url = single_value(variable, values)?;
    let file = lock_vars.get(&format!("{variable}_file"));
    let has_file = file.is_some_and(|file| file.iter().any(|path| !tidy(path).is_empty()));
    match (url.is_empty(), has_file) {
        (false, false) => Ok(Some((name, url.to_owned()))),
        (true, true) => Ok(None),
        (true, false) => Err(Error::misconfigured(format!(
            "the URL of `{name}` is empty; set the environment variable {} to one such as \
             `redis://host`, or unset it",
            variable_name(variable)
        ))),
        (false, true) => Err(Error::misconfigured(format!(
            "the environment variables {0} and {0}_FILE are both set; unset one",
            variable_name(variable)
        ))),
    }
}

/// Reads a URL from a file.
fn read(variable: &str, file: &str) -> Result<String> {
    let variable = variable_name(variable);
    if file.contains("://") {
        let other = variable.trim_end_matches("_FILE");
        let message =
            format!("{variable} must be a file path, but contains a URL; set {other} instead");
        return Err(Error::misconfigured(message));
    }
    read_url(file.as_ref(), &variable)
}

fn single_value<'a>(variable: &str, values: &'a [String]) -> Result<&'a str> {
    match values {
        [value] => Ok(tidy(value)),
        _ => Err(Error::misconfigured(format!(
            "the environment variable {} is given twice, in different case; remove one",
            variable_name(variable)
        ))),
    }
}

fn time(variable: &str, values: &[String]) -> Result<Option<Duration>> {
    let text = single_value(variable, values)?;
    let what = format!("the environment variable {}", variable_name(variable));
    (!text.is_empty()).then(|| text::time(&what, "`30s`", text)).transpose()
}
