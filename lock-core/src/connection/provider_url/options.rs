//! Typed access to a URL's options.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

#[cfg(doc)]
use super::ProviderUrl;
use crate::error::{Error, Result};
use crate::text::time;

/// The options of a [`ProviderUrl`].
///
/// # Examples
///
/// ```
/// use lock_core::backend::ProviderUrl;
/// use std::time::Duration;
///
/// let url = ProviderUrl::parse("redis://h?prefix=app:&timeout=250ms&checks=off")?;
/// let options = url.options(&["prefix", "timeout", "checks"])?;
/// assert_eq!(options.get("prefix"), Some("app:"));
/// assert_eq!(options.duration("timeout")?, Some(Duration::from_millis(250)));
/// assert_eq!(options.switch("checks")?, Some(false));
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct UrlOptions {
    pub(super) options: BTreeMap<String, String>,
    /// The name that the URL uses for each option.
    pub(super) spellings: BTreeMap<String, String>,
}

impl UrlOptions {
    /// Returns an option's decoded value.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Returns the name that the URL uses for an option.
    pub(crate) fn spelling<'a>(&'a self, name: &'a str) -> &'a str {
        self.spellings.get(name).map_or(name, String::as_str)
    }

    /// Iterates over the keys and values of the options written as `name[key]=value`.
    pub fn bracketed<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.options.iter().filter_map(move |(option, value)| {
            Some((option.strip_prefix(name)?.strip_prefix('[')?.strip_suffix(']')?, &**value))
        })
    }

    /// Parses an option as a duration, such as `250ms`, `30s` or `1h 30m`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if the value is not a
    /// duration.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let options = ProviderUrl::parse("redis://h?timeout=soon")?.options(&["timeout"])?;
    /// let error = options.duration("timeout").unwrap_err();
    /// assert!(error.to_string().contains("must be a duration such as `250ms` or `30s`"));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn duration(&self, name: &str) -> Result<Option<Duration>> {
        let read = |text| time(&format!("the option `{name}`"), "`250ms` or `30s`", text);
        self.get(name).map(read).transpose()
    }

    /// Parses an option that is either `on` or `off`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) for any other value.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let options = ProviderUrl::parse("redis://h?checks=off")?.options(&["checks"])?;
    /// assert_eq!(options.switch("checks")?, Some(false));
    /// assert_eq!(options.switch("other")?, None);
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn switch(&self, name: &str) -> Result<Option<bool>> {
        match self.get(name) {
            None => Ok(None),
            Some("on") => Ok(Some(true)),
            Some("off") => Ok(Some(false)),
            Some(_) => Err(Error::misconfigured(format!(
                "invalid value for `{name}`: expected `on` or `off`"
            ))),
        }
    }

    /// Parses an option as a number.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if the value is not a
    /// valid `N`.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let options = ProviderUrl::parse("redis://h?connections=many")?.options(&["connections"])?;
    /// let error = options.number::<usize>("connections").unwrap_err();
    /// assert_eq!(error.to_string(), "the option `connections` must be a number, such as `10`");
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>> {
        let read = |text: &str| {
            text.parse().map_err(|_| {
                let message = format!("the option `{name}` must be a number, such as `10`");
                Error::misconfigured(message)
            })
        };
        self.get(name).map(read).transpose()
    }

    /// Returns two options that must be given together, such as a certificate and its key.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if only one is
    /// present.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let options = ProviderUrl::parse("redis://h?cert=/a.pem")?.options(&["cert", "key"])?;
    /// let error = options.pair("cert", "key").unwrap_err();
    /// assert_eq!(error.to_string(), "`cert` and `key` must be set together");
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn pair(&self, one: &str, other: &str) -> Result<Option<(&str, &str)>> {
        match (self.get(one), self.get(other)) {
            (Some(first), Some(second)) => Ok(Some((first, second))),
            (None, None) => Ok(None),
            _ => Err(Error::misconfigured(format!("`{one}` and `{other}` must be set together"))),
        }
    }

    /// Returns a value that can be given either in the URL's address or as the option `name`.
    ///
    /// For example, some clients pass the user as an option rather than before the `@`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if it is given in both
    /// places.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let url = ProviderUrl::parse("redis://app@h?user=app")?;
    /// let error = url.options(&["user"])?.beside("user", url.username()).unwrap_err();
    /// assert_eq!(error.to_string(), "the URL sets `user` twice; remove the option `user`");
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn beside(&self, name: &str, address: Option<String>) -> Result<Option<String>> {
        match (address, self.get(name)) {
            (Some(_), Some(_)) => Err(Error::misconfigured(format!(
                "the URL sets `{name}` twice; remove the option `{name}`"
            ))),
            (address, option) => Ok(address.or_else(|| option.map(str::to_owned))),
        }
    }
}

impl fmt::Debug for UrlOptions {
    /// Shows only the names, because a value may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.options.keys()).finish()
    }
}
