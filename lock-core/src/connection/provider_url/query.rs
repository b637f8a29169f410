//! Decoding a URL's query string into options.

use std::collections::BTreeMap;

use super::{ProviderUrl, UrlOptions, decoded, mistakes};
use crate::connection::options::{agree, tls_advice};
use crate::error::{Error, Result};
use crate::text::listed;

/// Options that determine where a store keeps its keys. Form encoders write a space as `+`, so that
/// is ambiguous in these, and a wrong guess would put a client's locks elsewhere.
const LOCATION_OPTIONS: [&str; 5] = ["prefix", "schema", "table", "namespace", "socket"];

impl ProviderUrl {
    /// Returns the URL without the named option, along with that option's value.
    pub(crate) fn without(&self, name: &str) -> Result<(Self, Option<String>)> {
        let mut url = self.clone();
        url.separated.push(name.to_owned());
        let mut taken = Vec::new();
        for (_, option) in self.written() {
            let (option, value) = read(option)?;
            taken.extend((option == name).then_some(value));
        }
        if taken.len() > 1 {
            return Err(given_twice(name));
        }
        Ok((url, taken.pop()))
    }

    /// Returns one option's value without validating the others.
    pub(crate) fn option(&self, name: &str) -> Option<String> {
        let mut options = self.written().filter_map(|(_, option)| read(option).ok());
        options.find(|(option, _)| option == name).map(|(_, value)| value)
    }

    /// Returns the options as they were written, including those that the registry has removed.
    pub(crate) fn all_written(&self) -> impl Iterator<Item = &str> {
        self.query.split('&').filter(|option| !option.is_empty())
    }

    /// Returns the remaining options as they were written, each with its position in the URL.
    pub(super) fn written(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_separated =
            |option| read(option).is_ok_and(|(name, _)| self.separated.contains(&name));
        (1..).zip(self.all_written()).filter(move |(_, option)| !is_separated(option))
    }

    /// Returns the URL's options, rejecting any that are not in `known`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) in these cases:
    ///
    /// | when | the message includes |
    /// |---|---|
    /// | an option is unknown | the known options |
    /// | an option is given twice | its name |
    /// | a value other than a password contains `?` and a known option, as in `a=1?b=2` | both names |
    /// | an option that determines where keys are stored, such as `prefix`, contains a bare `+` | how to write a plus sign and a space |
    /// | `prefix` contains a quote, an invisible character or an unexpanded variable such as `${APP}` | how to percent-encode it |
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let error = ProviderUrl::parse("redis://h?prefx=a")?.options(&["prefix"]).unwrap_err();
    /// assert_eq!(error.to_string(), "unknown option `prefx`; available: prefix");
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn options(&self, known: &[&str]) -> Result<UrlOptions> {
        self.options_or(known, &[])
    }

    /// Like [`options`](Self::options), but also accepts the option names that other clients use.
    ///
    /// Each pair in `others` maps an alias to the name under which it appears in the result. Error
    /// messages list only the names in `known`. An alias such as `options[]` accepts any key
    /// between the brackets; read these with [`UrlOptions::bracketed`].
    ///
    /// # Errors
    ///
    /// Fails like [`options`](Self::options), and also if an option is given under both names.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let url = ProviderUrl::parse("postgres://h/app?sslrootcert=/etc/ca.pem")?;
    /// let options = url.options_or(&["ca"], &[("sslrootcert", "ca")])?;
    /// assert_eq!(options.get("ca"), Some("/etc/ca.pem"));
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn options_or(&self, known: &[&str], others: &[(&str, &str)]) -> Result<UrlOptions> {
        // Maps a name as it was written to its name in the result, or to `None` if it is unknown.
        let own_name = |given: &str| {
            let alias = others.iter().find(|(other, _)| *other == given);
            let base = given.strip_suffix(']').and_then(|rest| rest.split_once('['));
            let is_bracketed = base.is_some_and(|(base, _)| {
                others.iter().any(|(other, _)| other.strip_suffix("[]") == Some(base))
            });
            let own = (is_bracketed || known.contains(&given)).then(|| given.to_owned());
            alias.map(|(_, name)| (*name).to_owned()).or(own)
        };

        let mut options = BTreeMap::<String, String>::new();
        let mut spellings = BTreeMap::<String, String>::new();
        let mut previous: Option<String> = None;
        for (position, option) in self.written() {
            let (given, value) = read(option)?;
            let Some(name) = own_name(&given) else {
                let separated = self.separated.iter().map(String::as_str);
                let separated = separated.filter(|name| !known.contains(name));
                let available = listed(known.iter().copied().chain(separated));
                let has_tls = own_name("sslmode").is_some();
                return Err(unknown(position, option, previous.as_deref(), &available, has_tls));
            };

            // An option may appear under two of its names, provided that the values agree.
            let value = match options.get(&name).zip(spellings.get(&name)) {
                Some((_, earlier)) if *earlier == given => return Err(given_twice(&given)),
                Some((first, earlier)) => agree(&name, first, &value)
                    .ok_or_else(|| spelled_twice(&name, earlier, &given))?,
                None => value,
            };
            spellings.insert(name.clone(), given.clone());
            options.insert(name, value);
            previous = Some(given);
        }

        // A `?` in place of a `&` hides an option inside the value before it.
        let is_known = |name: &str| {
            own_name(name).is_some() || self.separated.iter().any(|separated| separated == name)
        };
        for option in self.all_written() {
            mistakes::check_value(option, !self.wrapped_options.is_empty(), is_known)?;
        }

        self.warn();
        Ok(UrlOptions { options, spellings })
    }
}

/// Builds the error for an unknown option, which follows the option named `before`.
fn unknown(
    position: usize,
    option: &str,
    before: Option<&str>,
    available: &str,
    has_tls: bool,
) -> Error {
    if let Some(before) = before.filter(|_| !option.contains('=')) {
        return Error::misconfigured(format!(
            "`{before}` is followed by `&` and text that is not an option; write `&` in a value \
             as `%26`"
        ));
    }
    let (name, value) = read(option).unwrap_or_default();
    let shown = match is_safe_to_show(&name, &value, before) {
        true => format!("`{name}`"),
        false => format!("at position {position}, whose name could be part of a secret"),
    };
    let advice = tls_advice(&name).filter(|_| has_tls).unwrap_or_default();
    Error::misconfigured(format!("unknown option {shown}; {advice}available: {available}"))
}

/// Returns whether an unknown option's name cannot be part of a secret, such as a key in base64, or
/// the rest of a password with an unescaped `&` in the option `before` it.
fn is_safe_to_show(name: &str, value: &str, before: Option<&str>) -> bool {
    let has_value = !value.trim_matches('=').is_empty();
    let fits = |b: u8| match b {
        b'0'..=b'9' | b'A'..=b'Z' | b'.' | b'[' | b']' => has_value,
        _ => b.is_ascii_lowercase() || b == b'_' || b == b'-',
    };
    // PostgreSQL's `listen` is an address, which may include a password.
    let holds_secret = |option: &str| option.contains("password") || option == "listen";
    name.bytes().all(fits) && !before.is_some_and(holds_secret)
}

/// Decodes an option's name and value.
fn read(option: &str) -> Result<(String, String)> {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let name = decoded("the name of an option", name)?;
    if LOCATION_OPTIONS.contains(&&*name) && value.contains('+') {
        let shown = if mistakes::is_quotable(option) { option } else { "+" };
        return Err(Error::misconfigured(format!(
            "the option `{name}` has a `+`, which is ambiguous; write `{}` \
             for a plus sign, or `{}` for a space",
            shown.replace('+', "%2B"),
            shown.replace('+', "%20"),
        )));
    }
    mistakes::check_prefix(&name, value)?;
    let value = decoded("the value of an option", value)?;
    Ok((name, value))
}

fn given_twice(name: &str) -> Error {
    Error::misconfigured(format!("the option `{name}` is given twice"))
}

/// Builds the error for an option that is given under two of its names.
fn spelled_twice(name: &str, first: &str, second: &str) -> Error {
    let advice = match name {
        "sslmode" => "replace both with `sslmode=require`, or with `sslmode=disable`",
        _ => "remove one of them",
    };
    Error::misconfigured(format!(
        "the option `{name}` is given twice, as `{first}` and as `{second}`; {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If two versions derived different keys, both could hold the lock.
    ///
    /// Covers E1.
    #[test]
    fn rejects_ambiguous_plus_in_prefix() {
        let prefix = |text| {
            let url = ProviderUrl::parse(&format!("redis://h?{text}")).unwrap();
            let given = url.options(&["prefix"]);
            let separated = url.without("prefix");
            assert_eq!(given.is_ok(), separated.is_ok());
            given.map(|options| options.get("prefix").map(str::to_owned))
        };
        assert_eq!(prefix("prefix=a%2Bb").unwrap().as_deref(), Some("a+b"));
        assert_eq!(prefix("prefix=a%20b").unwrap().as_deref(), Some("a b"));
        let error = prefix("prefix=a+b%3A").unwrap_err().to_string();
        assert!(error.contains("`prefix=a%2Bb%3A` for a plus sign"), "{error}");
        assert!(error.contains("`prefix=a%20b%3A` for a space"), "{error}");
    }

    #[test]
    fn names_unknown_options_in_the_styles_of_other_clients() {
        for name in ["time-zone", "options[search_path]", "x509", "pool.max"] {
            let url = ProviderUrl::parse(&format!("s://u:p@h?{name}=1")).unwrap();
            let error = url.options(&[]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("unknown option `{name}`")), "{error}");
        }
    }

    #[test]
    fn gives_the_position_of_an_option_that_it_cannot_name() {
        for query in ["prefix=a&password=b&useUnicode=true", "prefix=a&a=b&SHVudGVy=="] {
            let (url, _) =
                ProviderUrl::parse(&format!("s://h?{query}")).unwrap().without("prefix").unwrap();
            let error = url.options(&["a", "password"]).unwrap_err().to_string();
            assert!(error.starts_with("unknown option at position 3,"), "{error}");
        }
    }

    #[test]
    fn bracketed_alias_accepts_any_key() {
        let url = ProviderUrl::parse("s://h?options[a]=1&options=x&options%5Bb.c%5D=2").unwrap();
        let options = url.options_or(&["options"], &[("options[]", "options[]")]).unwrap();
        assert!(options.bracketed("options").eq([("a", "1"), ("b.c", "2")]));
    }

    /// The error lists the known options.
    ///
    /// Covers B-L36.
    #[test]
    fn rejects_unknown_and_repeated_options() {
        let options = |text| ProviderUrl::parse(text).unwrap().options(&["prefix", "checks"]);
        assert_eq!(
            options("redis://h?prefx=a").unwrap_err().to_string(),
            "unknown option `prefx`; available: prefix, checks"
        );
        assert!(options("redis://h?prefix=a&prefix=b").unwrap_err().to_string().contains("twice"));

        for piece_of_a_password in ["hunter2", "Hunter", "Hunter=2"] {
            let url =
                ProviderUrl::parse(&format!("redis://h?password=a&{piece_of_a_password}")).unwrap();
            let error = url.options(&["password"]).unwrap_err().to_string();
            assert!(!error.to_lowercase().contains("hunter"), "{error}");
            assert_eq!(
                error.contains("write `&` in a value as `%26`"),
                !piece_of_a_password.contains('='),
                "{error}"
            );
        }

        let parsed = options("redis://h?prefix=a%26b&checks=off").unwrap();
        assert_eq!(parsed.get("prefix"), Some("a&b"));
        assert_eq!(parsed.switch("checks").unwrap(), Some(false));
        assert!(parsed.duration("prefix").unwrap_err().is_misconfigured());
        assert!(!format!("{parsed:?}").contains("a&b"));
    }
}
