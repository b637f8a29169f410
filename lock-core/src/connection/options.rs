//! The URL options that all networked stores share.

use std::path::PathBuf;
use std::time::Duration;

use super::provider_url::{ProviderUrl, UrlOptions};
use super::{Credentials, TlsFiles, TlsMode};
use crate::error::{Error, Result};

/// The spellings of libpq, sqlx, MySQL's clients, redis-py and others, by our name for the option.
const SPELLINGS: [(&str, &[&str]); 9] = [
    ("user", &["user", "username"]),
    ("password", &["password"]),
    ("connect_timeout", &["connect_timeout", "connect-timeout"]),
    ("sslmode", &TLS_MODE),
    ("ca", &CA),
    ("cert", &["cert", "sslcert", "ssl-cert", "ssl_cert", "ssl_certfile"]),
    ("key", &["key", "sslkey", "ssl-key", "ssl_key", "ssl_keyfile"]),
    ("ssl_cert_reqs", &["ssl_cert_reqs"]),
    // Accepted and ignored, because it tunes sqlx's own connections.
    ("statement-cache-capacity", &["statement-cache-capacity"]),
];

const TLS_MODE: [&str; 11] = [
    "sslmode",
    "ssl-mode",
    "ssl_mode",
    "sslMode",
    "ssl",
    "tls",
    "useSSL",
    "useSsl",
    "requireSSL",
    "require_ssl",
    "sslaccept",
];

const CA: [&str; 7] =
    ["ca", "sslrootcert", "ssl-root-cert", "sslca", "ssl-ca", "ssl_ca", "ssl_ca_certs"];

/// Spellings of options that only some stores have.
const OPTIONAL: [(&str, &str); 3] =
    [("connection_limit", "connections"), ("pool", "connections"), ("unix_socket", "socket")];

pub(super) fn is_tls_mode(name: &str) -> bool {
    TLS_MODE.contains(&name)
}

/// Returns the value of an option that is given in two spellings, if they mean the same. JDBC's
/// URLs often ask for TLS in several ways.
pub(super) fn agree(name: &str, first: &str, second: &str) -> Option<String> {
    let [one, other] = [first, second].map(|mode| TlsMode::parse(name, mode).ok());
    let verifies_name = ["full", "identity"].iter().any(|end| second.to_lowercase().ends_with(end));
    let stricter = if verifies_name { second } else { first };
    (name == "sslmode" && one.is_some() && one == other).then(|| stricter.to_owned())
}

/// Returns advice for an unknown option that seems to concern TLS. Just removing it could turn TLS
/// off.
pub(super) fn tls_advice(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    let is_about_tls = ["ssl", "tls", "verify", "cert", "trust"].iter().any(|it| name.contains(it));
    is_about_tls.then_some(
        "for TLS, write `sslmode=require`, which verifies the server's certificate against `ca` or \
         the system's roots; ",
    )
}

impl ProviderUrl {
    /// Returns whether the URL asks for the system's roots, and for a mode that does not use them.
    pub(super) fn has_unused_system_roots(&self) -> bool {
        let mode = TLS_MODE.iter().find_map(|name| TlsMode::parse(name, &self.option(name)?).ok());
        CA.iter().any(|name| self.option(name).as_deref() == Some("system"))
            && mode.is_some_and(|mode| mode != TlsMode::Require)
    }

    /// Like [`options_or`](Self::options_or), but also accepts the common connection options.
    ///
    /// | option | also spelled | read with |
    /// |---|---|---|
    /// | `user`, `password` | `username` | [`UrlOptions::credentials`] |
    /// | `connect_timeout` | `connect-timeout` | [`UrlOptions::connect_timeout`] |
    /// | `sslmode` | `ssl-mode`, `ssl_mode`, `sslMode`, `ssl`, `tls`, `useSSL`, `useSsl`, `requireSSL`, `require_ssl`, `sslaccept` | [`UrlOptions::tls_mode`] |
    /// | `ca` | `sslrootcert`, `ssl-root-cert`, `sslca`, `ssl-ca`, `ssl_ca`, `ssl_ca_certs` | [`UrlOptions::tls_files`] |
    /// | `cert` | `sslcert`, `ssl-cert`, `ssl_cert`, `ssl_certfile` | the same |
    /// | `key` | `sslkey`, `ssl-key`, `ssl_key`, `ssl_keyfile` | the same |
    /// | `connections`, if it is in `known` | `connection_limit`, `pool` | [`UrlOptions::number`] |
    /// | `socket`, if it is in `known` | `unix_socket` | [`UrlOptions::get`] |
    ///
    /// **The store must act on the TLS options or reject them**, since a user who writes
    /// `sslmode=require` relies on it. Errors list only the options in `known`.
    ///
    /// # Errors
    ///
    /// Fails like [`options_or`](Self::options_or), and also if redis-py's `ssl_cert_reqs` asks to
    /// skip certificate verification.
    pub fn connection_options(
        &self,
        known: &[&str],
        aliases: &[(&str, &str)],
    ) -> Result<UrlOptions> {
        let mut aliases = aliases.to_vec();
        for (name, spellings) in SPELLINGS {
            aliases.extend(spellings.iter().map(|spelling| (*spelling, name)));
        }
        aliases.extend(OPTIONAL.into_iter().filter(|(_, name)| known.contains(name)));
        let options = self.options_or(known, &aliases)?;
        match options.get("ssl_cert_reqs").map(str::to_lowercase).as_deref() {
            None | Some("required" | "cert_required") => Ok(options),
            Some(_) => Err(Error::misconfigured(
                "certificates are always verified; remove `ssl_cert_reqs`, and set `ca` to the \
                 server's CA certificate",
            )),
        }
    }
}

impl UrlOptions {
    /// Returns the user and password, from before the `@` of `url` or from these options.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](crate::ErrorKind::Misconfigured) if one is given in both places.
    pub fn credentials(&self, url: &ProviderUrl) -> Result<Credentials> {
        let user = self.beside("user", url.username())?;
        Ok(Credentials { user, password: self.beside("password", url.password())? })
    }

    /// Parses `connect_timeout`, which is a duration or, as in libpq, a number of seconds.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](crate::ErrorKind::Misconfigured) if it is neither, or is zero.
    pub fn connect_timeout(&self) -> Result<Option<Duration>> {
        let timeout = match self.number("connect_timeout") {
            Ok(seconds) => seconds.map(Duration::from_secs),
            Err(_) => self.duration("connect_timeout")?,
        };
        if timeout == Some(Duration::ZERO) {
            return Err(Error::misconfigured("`connect_timeout` is zero; use a positive duration"));
        }
        Ok(timeout)
    }

    /// Parses `sslmode`. Without one, `ca=system` means [`TlsMode::Require`], as in libpq, unless
    /// the URL names a `socket`.
    ///
    /// # Errors
    ///
    /// See [`TlsMode::parse`].
    pub fn tls_mode(&self) -> Result<Option<TlsMode>> {
        let Some(mode) = self.get("sslmode") else {
            let is_local = self.get("socket").is_some_and(|socket| socket.starts_with('/'));
            return Ok((self.get("ca") == Some("system") && !is_local).then_some(TlsMode::Require));
        };
        TlsMode::parse(self.spelling("sslmode"), mode).map(Some)
    }

    /// Returns the paths in `ca`, `cert` and `key`. As in libpq, `ca=system` selects the default
    /// roots.
    ///
    /// # Errors
    ///
    /// Returns [`Misconfigured`](crate::ErrorKind::Misconfigured) if only one of `cert` and `key`
    /// is set.
    pub fn tls_files(&self) -> Result<TlsFiles> {
        Ok(TlsFiles {
            ca: self.get("ca").filter(|ca| *ca != "system").map(PathBuf::from),
            client: self.pair("cert", "key")?.map(|(cert, key)| (cert.into(), key.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<UrlOptions> {
        ProviderUrl::parse(&format!("store://h?{query}"))?.connection_options(&["socket"], &[])
    }

    #[test]
    fn accepts_the_spellings_of_other_clients() {
        for query in [
            "sslmode=verify-full&sslrootcert=a&sslcert=b&sslkey=c",
            "ssl-mode=VERIFY_IDENTITY&ssl-ca=a&ssl-cert=b&ssl-key=c&statement-cache-capacity=0",
            "ssl=true&ssl_ca_certs=a&ssl_certfile=b&ssl_keyfile=c&ssl_cert_reqs=CERT_REQUIRED",
        ] {
            let options = parse(query).unwrap();
            assert_eq!(options.tls_mode().unwrap(), Some(TlsMode::Require));
            let files = TlsFiles { ca: Some("a".into()), client: Some(("b".into(), "c".into())) };
            assert_eq!(options.tls_files().unwrap(), files);
        }
        assert_eq!(parse("unix_socket=/s").unwrap().get("socket"), Some("/s"));
        assert!(parse("sslrootcert=system").unwrap().tls_files().unwrap().is_empty());
    }

    #[test]
    fn other_ways_to_ask_for_tls_never_mean_plain_text() {
        for query in [
            "sslrootcert=system",
            "useSSL=true&requireSSL=true",
            "sslaccept=strict",
            "require_ssl=true",
            "ssl=true&sslmode=verify-full",
        ] {
            let mode = parse(query).unwrap().tls_mode().unwrap();
            assert_eq!(mode, Some(TlsMode::Require), "{query}");
        }

        for query in ["ssl=true&sslmode=verify-full", "sslmode=verify-full&ssl=true"] {
            assert_eq!(parse(query).unwrap().get("sslmode"), Some("verify-full"));
        }

        let explicit = parse("sslrootcert=system&sslmode=disable").unwrap();
        assert_eq!(explicit.tls_mode().unwrap(), Some(TlsMode::Disable));

        for (query, says) in [
            ("verifyServerCertificate=true", "write `sslmode=require`"),
            ("password=a&verify_ca=true", "write `sslmode=require`"),
            (r#"ssl={"rejectUnauthorized":true}"#, "invalid value for `ssl`"),
            ("sslaccept=accept_invalid_certs", "certificates are always verified"),
        ] {
            let error = parse(query).and_then(|options| options.tls_mode()).unwrap_err();
            assert!(error.to_string().contains(says), "{query}: {error}");
        }
    }

    #[test]
    fn rejects_unverified_tls_and_options_that_the_store_lacks() {
        assert!(parse("ssl_cert_reqs=none").is_err());
        assert!(parse("tls=skip-verify").unwrap().tls_mode().is_err());
        assert!(parse("ssl=true&sslmode=disable").is_err());
        assert!(parse("pool=5").unwrap_err().to_string().starts_with("unknown option `pool`"));
    }

    #[test]
    fn connect_timeout_is_a_positive_duration_or_seconds() {
        let timeout = |text| parse(&format!("connect_timeout={text}"))?.connect_timeout();
        assert_eq!(timeout("5").unwrap(), Some(Duration::from_secs(5)));
        assert_eq!(timeout("250ms").unwrap(), Some(Duration::from_millis(250)));
        for invalid in ["0", "0s", "-1", "soon", ""] {
            assert!(timeout(invalid).unwrap_err().is_misconfigured(), "{invalid}");
        }
    }
}
