//! Redacts secrets and splits URLs into their parts.

use lock_core::backend::ProviderUrl;
use lock_core::connection::Credentials;

/// The placeholder for a secret.
const HIDDEN: &str = "***";

/// Returns whether `text` contains one of the secrets, either verbatim or escaped by `Debug`.
pub(super) fn contains_secret(text: &str, secrets: &[String]) -> bool {
    forms(secrets).any(|secret| text.contains(&secret))
}

/// Returns `text` with every secret hidden.
pub(super) fn redact(text: &str, secrets: &[String]) -> String {
    forms(secrets).fold(text.to_owned(), |text, secret| text.replace(&secret, HIDDEN))
}

fn forms(secrets: &[String]) -> impl Iterator<Item = String> {
    let given = secrets.iter().filter(|secret| !secret.is_empty());
    given.flat_map(|secret| [secret.clone(), secret.escape_debug().to_string()])
}

/// The parts of a URL, without decoding.
#[derive(Clone, Debug)]
pub(super) struct Parts {
    pub(super) scheme: String,
    /// Includes the `@`, or is empty.
    pub(super) user: String,
    pub(super) hosts: String,
    /// Includes the slash, or is empty.
    pub(super) path: String,
    pub(super) options: Vec<String>,
}

impl Parts {
    pub(super) fn of(url: &str) -> Self {
        let (scheme, rest) = url.split_once("://").expect("the working URL should have a scheme");
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let at = authority.rfind('@').map_or(0, |at| at + 1);
        let (user, hosts) = authority.split_at(at);
        let options = query.split('&').filter(|one| !one.is_empty());
        Self {
            scheme: scheme.into(),
            user: user.into(),
            hosts: hosts.into(),
            path: path.into(),
            options: options.map(str::to_owned).collect(),
        }
    }

    /// Returns the user and password as they are written.
    pub(super) fn credentials(&self) -> (String, String) {
        let both = self.user.trim_end_matches('@').split_once(':');
        let (user, password) =
            both.expect("the URL should have the form `scheme://user:password@`");
        (user.into(), password.into())
    }

    pub(super) fn decoded_credentials(&self) -> Credentials {
        let url = ProviderUrl::parse(&self.url()).expect("the working URL should be valid");
        Credentials::new(url.username().unwrap_or_default(), url.password().unwrap_or_default())
    }

    /// Replaces every option with this name by one occurrence per value.
    pub(super) fn option(mut self, name: &str, values: &[&str]) -> Self {
        self.options.retain(|one| one.split('=').next() != Some(name));
        self.options.extend(values.iter().map(|value| format!("{name}={value}")));
        self
    }

    pub(super) fn url(&self) -> String {
        let Self { scheme, user, hosts, path, options } = self;
        let query =
            if options.is_empty() { String::new() } else { format!("?{}", options.join("&")) };
        format!("{scheme}://{user}{hosts}{path}{query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_parts_round_trip() {
        for url in [
            "memory://",
            "mine://h",
            "mine://a:b@h:1,i:2/path?x=1&y=2",
            "mine:///path?x=a/b@c",
            "mine://h?x=1",
        ] {
            assert_eq!(Parts::of(url).url(), url);
        }
        let parts = Parts::of("mine://a:b@h:1,i:2/path?x=1&y=2");
        assert_eq!((&*parts.user, &*parts.hosts, &*parts.path), ("a:b@", "h:1,i:2", "/path"));
        let twice = parts.option("x", &["3", "4"]);
        assert_eq!(twice.url(), "mine://a:b@h:1,i:2/path?y=2&x=3&x=4");
    }

    #[test]
    fn redacts_verbatim_and_debug_escaped_secrets() {
        let secrets = ["s\"cret".to_owned(), String::new()];
        for text in ["a s\"cret b".to_owned(), format!("{:?}", "a s\"cret b")] {
            assert!(contains_secret(&text, &secrets), "{text}");
            assert!(!contains_secret(&redact(&text, &secrets), &secrets), "{text}");
        }
        assert!(!contains_secret("a secret", &secrets));
    }
}
