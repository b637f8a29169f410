//! Parsing a URL, with specific errors for common mistakes.

use std::sync::Arc;

use url::Url;

use super::{ProviderUrl, decoded, mistakes};
use crate::error::{Error, Result};
use crate::text::tidy;

impl ProviderUrl {
    /// Parses `scheme://[user[:password]@][host[:port],…][/path][?option=value&…]`.
    ///
    /// Surrounding whitespace and quotes and a leading `jdbc:` are ignored. So are line breaks,
    /// except that one within the path, a prefix, a schema or a namespace is an error. Every
    /// component is percent-decoded and otherwise left unchanged. In particular, `+` is a plus sign
    /// and not a space.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`](crate::ErrorKind::Misconfigured) if the URL is
    /// malformed. The message does not include the URL, which may contain a password.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::ProviderUrl;
    ///
    /// let url = ProviderUrl::parse("redis+cluster://app:s3cret@a:7000,b:7001/2")?;
    /// assert_eq!((url.scheme(), url.path().as_str()), ("redis+cluster", "/2"));
    /// assert_eq!(url.hosts(), [("a".to_owned(), Some(7000)), ("b".to_owned(), Some(7001))]);
    /// assert_eq!(url.username().as_deref(), Some("app"));
    ///
    /// assert!(ProviderUrl::parse("localhost").unwrap_err().is_misconfigured());
    /// # Ok::<(), lock_core::Error>(())
    /// ```
    pub fn parse(text: &str) -> Result<Self> {
        let has_variable = text.contains("${");
        Self::split(text, has_variable).map_err(|error| mention_variable(error, has_variable))
    }

    /// Adds a likely cause to an error from connecting to this URL.
    pub(crate) fn explain(&self, error: Error) -> Error {
        mention_variable(error, self.has_variable)
    }

    fn split(text: &str, has_variable: bool) -> Result<Self> {
        // A long URL may be wrapped across several lines.
        let text = tidy(text).replace('\t', "");
        let lines: Vec<_> = text.split(['\r', '\n']).collect();
        let wrapped_options = mistakes::check_line_breaks(&lines)?;
        let text = lines.concat();
        let text = text.strip_prefix("jdbc:").unwrap_or(&text);

        let (scheme, rest) = split_scheme(text)?;
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, tail) = rest.split_at(end);
        if tail.contains('@') {
            // This is probably a password containing `/`, `?` or `#`, so do not echo any of it.
            return Err(Error::misconfigured(
                "the provider URL has an `@` after its host; write `/`, `?`, `#` and `@` in a \
                 password or option as `%2F`, `%3F`, `%23` and `%40`",
            ));
        }

        let (user, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        if hosts.contains('=') {
            // Azure's connection strings have the access key here.
            return Err(Error::misconfigured(
                "a host in the provider URL contains `=`; write settings as in \
                 `rediss://:password@host:6380?option=value`, or `%3D` for a `=` in the path of a \
                 socket",
            ));
        }

        let (path, query) = tail.split_once('?').unwrap_or((tail, ""));
        mistakes::check_path(&scheme.to_lowercase(), path)?;
        let (username, password) = user.split_once(':').unwrap_or((user, ""));

        // `Url` accepts only one host, so parse the URL once for each.
        let with_host = |host: &str| {
            Url::parse(&format!("{scheme}://{host}{tail}")).map_err(|source| {
                Error::misconfigured(
                    "the provider URL is malformed; expected \
                     `scheme://user:password@host1:port,host2:port/path?option=value`",
                )
                .with_source(source)
            })
        };
        let urls = hosts.split(',').map(with_host).collect::<Result<Vec<_>>>()?;
        let hosts = hosts_of(&urls)?;

        // The URLs differ only in their hosts, so the first one supplies the rest.
        let Some(mut url) = urls.into_iter().next() else {
            return Err(Error::misconfigured("the provider URL is malformed"));
        };
        if url.fragment().is_some() {
            return Err(unexpected_fragment(scheme));
        }

        decoded("the path", url.path())?;
        url.set_query(None);
        Ok(Self {
            written_path: path.to_owned(),
            query: query.to_owned(),
            wrapped_options,
            has_variable,
            has_warned: Arc::default(),
            username: decoded("the user name", username)?,
            password: decoded("the password", password)?,
            url,
            hosts,
            separated: Vec::new(),
            credential_source: None,
        })
    }
}

fn mention_variable(error: Error, has_variable: bool) -> Error {
    match has_variable {
        true => error.with_hint("the URL contains `${`, but variables in it are not expanded"),
        false => error,
    }
}

/// Returns each URL's decoded host and its port. A host may be empty only if it is the only one.
fn hosts_of(urls: &[Url]) -> Result<Vec<(String, Option<u16>)>> {
    let several = urls.len() > 1;
    let mut hosts = Vec::new();
    for url in urls {
        match url.host_str() {
            Some(host) if !host.is_empty() => {
                hosts.push((decoded("a host", host)?, url.port()));
            }
            _ if several => {
                return Err(Error::misconfigured("the provider URL has an empty host"));
            }
            _ => {}
        }
    }
    Ok(hosts)
}

fn unexpected_fragment(scheme: &str) -> Error {
    let message = match scheme.contains("sentinel") {
        false => "the provider URL has a fragment; write `#` in a password or prefix as `%23`",
        true => {
            "the provider URL has a fragment; put the Sentinel service name in the path, as \
             in `redis+sentinel://host1,host2/service`"
        }
    };
    Error::misconfigured(message)
}

/// Splits a URL after its scheme, with specific errors for common mistakes.
fn split_scheme(text: &str) -> Result<(&str, &str)> {
    let reject = |message: &str| Err(Error::misconfigured(message.to_owned()));
    if text.contains(|c: char| c.is_control()) {
        return reject(
            "the provider URL has a control character; remove it, or percent-encode it as in \
             `%0A`",
        );
    }
    if text.is_empty() {
        return reject(
            "an empty string is not a provider URL; write one such as `redis://host:6379`",
        );
    }

    let Some((scheme, rest)) = text.split_once("://") else {
        return reject(match text.contains('=') {
            true => {
                "this is a list of settings, not a provider URL; write them as \
                 `scheme://user:password@host:port/path?option=value`, such as \
                 `postgres://app:secret@db-1:5432/app` or `rediss://:secret@db-1:6380`"
            }
            false => {
                "not a provider URL; expected `scheme://host/path?option=value`, or \
                 `scheme:///path` for a file"
            }
        });
    };

    let address = rest.split('?').next().unwrap_or_default();
    if address.contains(",http://") || address.contains(",https://") {
        return reject(
            "write the hosts without `http://` or `https://`, as in \
             `etcd://etcd-1:2379,etcd-2:2379`; use `etcds://` for TLS",
        );
    }
    if address.contains("://") && address.contains([';', ',']) {
        return reject(
            "there are several provider URLs; write one, with commas between its hosts, as in \
             `scheme://user:password@host1,host2/path`",
        );
    }
    if scheme.contains([' ', '=', '"', '\'', '@']) {
        return reject(
            "there is other text in front of the provider URL, such as a variable name or a \
             command; remove it",
        );
    }
    Ok((scheme, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn several_hosts_keep_their_ports_and_share_user_and_path() {
        let url = ProviderUrl::parse("redis+cluster://u:p@h1:7000,[::1]:7001,h3/x").unwrap();
        let hosts = [("h1".into(), Some(7000)), ("[::1]".into(), Some(7001)), ("h3".into(), None)];
        assert_eq!(url.hosts(), hosts);
        assert_eq!((url.username().unwrap(), url.password().unwrap()), ("u".into(), "p".into()));
        assert_eq!(url.to_string(), "redis+cluster://h1:7000,[::1]:7001,h3/x");
        assert_eq!(ProviderUrl::parse("memory://").unwrap().hosts(), []);
    }

    #[test]
    fn rejects_malformed_urls_without_leaking_passwords() {
        for bad in [
            "",
            "localhost",
            "redis:localhost",
            "redis://u:hunter2@h:port",
            "redis://u:hunter2@h1,,h2",
            "redis://u:hunter2@h/#x",
            "redis://u:1?hunter2@h",
            "redis://u:1/hunter2@h",
            "redis://u:1#hunter2@h",
            "re dis://u:hunter2@h",
            "redis://h/0&password=hunter2",
            "redis://h/0;user=a;password=hunter2",
        ] {
            let error = ProviderUrl::parse(bad).unwrap_err();
            assert!(error.is_misconfigured(), "{bad}");
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn components_are_only_percent_decoded() {
        let text = "redis://us+er:p%2Bw+d%20 ^@%2Frun%2Fmy+db:7/pa+th?ca=/a+b c%2Bd&checks=1";
        let url = ProviderUrl::parse(text).unwrap();
        assert_eq!(url.username().as_deref(), Some("us+er"));
        assert_eq!(url.password().as_deref(), Some("p+w+d  ^"));
        assert_eq!(url.hosts(), [("/run/my+db".to_owned(), Some(7))]);
        assert_eq!(url.path(), "/pa+th");
        assert_eq!(url.options(&["ca", "checks"]).unwrap().get("ca"), Some("/a+b c+d"));
        let (rest, checks) = url.without("checks").unwrap();
        assert_eq!(checks.as_deref(), Some("1"));
        assert_eq!(rest.options(&["ca"]).unwrap().get("ca"), Some("/a+b c+d"));
        assert_eq!(url.to_string(), "redis://%2Frun%2Fmy+db:7/pa+th");
        for bad in ["redis://u:%ff@h", "redis://h/%ff", "redis://h?ca=%ff", "redis://%ff"] {
            let error = ProviderUrl::parse(bad).and_then(|url| url.options(&["ca"]));
            assert!(error.unwrap_err().to_string().contains("not valid UTF-8"), "{bad}");
        }
    }

    #[test]
    fn strips_or_explains_text_pasted_with_a_url() {
        for text in
            [" redis://h\n", "redis:\n//h", "\"redis://h\"", "'redis://h'\r", "jdbc:redis://h"]
        {
            assert_eq!(ProviderUrl::parse(text).unwrap().to_string(), "redis://h", "{text:?}");
        }

        for (text, says) in [
            ("host=localhost dbname=app", "a list of settings"),
            ("h.redis.cache.windows.net:6380,password=hunter2,ssl=True", "a list of settings"),
            ("redis-cli -u redis://h", "other text in front of"),
            ("REDIS_URL=redis://h", "other text in front of"),
            ("redis://h/\u{7}?prefix=a", "a control character"),
            ("etcd://http://h:1,http://i:2", "without `http://`"),
            ("redis-sentinel://h:1,i:2/0#main", "redis+sentinel://host1,host2/service"),
            ("sentinel://h:1;sentinel://i:2", "commas between its hosts"),
        ] {
            let error = ProviderUrl::parse(text).unwrap_err().to_string();
            assert!(error.contains(says) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parser_never_panics(text in ".{0,60}", tail in ".{0,40}") {
            let _ = ProviderUrl::parse(&text);
            if let Ok(url) = ProviderUrl::parse(&format!("redis://{tail}")) {
                let _ = (url.options(&[]), url.path(), url.password(), url.to_string());
            }
        }
    }
}
