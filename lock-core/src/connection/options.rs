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
    ("sslmode", &["sslmode", "ssl-mode", "ssl_mode", "sslMode", "ssl", "tls"]),
    ("ca", &["ca", "sslrootcert", "ssl-root-cert", "sslca", "ssl-ca", "ssl_ca", "ssl_ca_certs"]),
    ("cert", &["cert", "sslcert", "ssl-cert", "ssl_cert", "ssl_certfile"]),
    ("key", &["key", "sslkey", "ssl-key", "ssl_key", "ssl_keyfile"]),
    ("ssl_cert_reqs", &["ssl_cert_reqs"]),
    // Accepted and ignored, because it tunes sqlx's own connections.
    ("statement-cache-capacity", &["statement-cache-capacity"]),
];

/// Spellings of options that only some stores have.
const OPTIONAL: [(&str, &str); 3] =
    [("connection_limit", "connections"), ("pool", "connections"), ("unix_socket", "socket")];

impl ProviderUrl {
    /// Like [`options_or`](Self::options_or), but also accepts the common connection options.
    ///
    /// | option | also spelled | read with |
    /// |---|---|---|
    /// | `user`, `password` | `username` | [`UrlOptions::credentials`] |
    /// | `connect_timeout` | `connect-timeout` | [`UrlOptions::connect_timeout`] |
    /// | `sslmode` | `ssl-mode`, `ssl_mode`, `sslMode`, `ssl`, `tls` | [`UrlOptions::tls_mode`] |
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

    /// Parses `sslmode`.
    ///
    /// # Errors
    ///
    /// See [`TlsMode::parse`].
    pub fn tls_mode(&self) -> Result<Option<TlsMode>> {
        self.get("sslmode").map(|mode| TlsMode::parse("sslmode", mode)).transpose()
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
