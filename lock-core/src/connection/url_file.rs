//! Rereading credentials from the file that a URL came from.

use std::path::{Path, PathBuf};

use super::Credentials;
use super::provider_url::ProviderUrl;
use super::tls::is_stream;
use crate::error::{Error, Result};
use crate::text::read_text;

/// Options that select the server in place of the URL's host.
const ADDRESS_OPTIONS: [&str; 5] = ["host", "hostaddr", "port", "socket", "unix_socket"];

/// Schemes that mean the same, with their default port.
const SYNONYMS: [(&[&str], u16); 4] = [
    (&["postgres", "postgresql"], 5432),
    (&["mysql", "mariadb"], 3306),
    (&["redis"], 6379),
    (&["rediss"], 6379),
];

#[derive(Clone)]
pub(super) struct UrlFile {
    path: PathBuf,
    /// The URL that the client is connected to.
    running: Box<ProviderUrl>,
    for_sentinel: bool,
}

impl UrlFile {
    pub(super) fn new(path: &Path, running: &ProviderUrl) -> Self {
        Self { path: path.into(), running: Box::new(running.clone()), for_sentinel: false }
    }

    pub(super) fn sentinel(self) -> Self {
        Self { for_sentinel: true, ..self }
    }

    /// Returns the credentials in the file. An unusable file is only logged, because it may be in
    /// the middle of being replaced.
    pub(super) fn read(&self) -> Option<Credentials> {
        let file = self.path.display();
        let warn =
            |error: &Error| tracing::warn!(%file, %error, "keeping the previous credentials");
        self.try_read().inspect_err(warn).ok()
    }

    pub(super) fn try_read(&self) -> Result<Credentials> {
        if is_stream(&self.path) {
            return Err(Error::misconfigured("the URL file is not a regular file"));
        }

        let text = read_text(&self.path)
            .map_err(|error| Error::misconfigured(format!("cannot read the URL file: {error}")))?;
        let url = ProviderUrl::parse(&text)?;
        if !is_same_server(&self.running, &url) {
            return Err(Error::misconfigured(
                "the URL file now names another server, so its password is not sent to this one; \
                 restart to switch servers",
            ));
        }

        Ok(if self.for_sentinel {
            let user = url.option("sentinel_user");
            let password = url.option("sentinel_password");
            Credentials { user, password }
        } else {
            let user = url.username().or_else(|| url.option("user").or(url.option("username")));
            Credentials { user, password: url.password().or_else(|| url.option("password")) }
        })
    }
}

/// Returns whether the credentials in `new` are meant for every server that `running` names.
fn is_same_server(running: &ProviderUrl, new: &ProviderUrl) -> bool {
    let options = |url: &ProviderUrl| ADDRESS_OPTIONS.map(|name| url.option(name));
    let has_address = !running.hosts().is_empty() || options(running).iter().any(Option::is_some);
    // The path is usually a database, but can also be a socket or a Sentinel service.
    let path_is_address = !has_address || running.scheme().contains("sentinel");
    let synonyms = SYNONYMS.iter().find(|(schemes, _)| schemes.contains(&running.scheme()));
    // The option `port` replaces the default.
    let default = synonyms.filter(|_| running.option("port").is_none()).map(|(_, port)| *port);
    let is_listed = |(host, port): &(String, Option<u16>)| {
        let mut same = new.hosts().iter().filter(|(other, _)| other.eq_ignore_ascii_case(host));
        same.any(|(_, other)| other.or(default) == port.or(default))
    };
    (running.scheme() == new.scheme()
        || synonyms.is_some_and(|(schemes, _)| schemes.contains(&new.scheme())))
        && running.hosts().is_empty() == new.hosts().is_empty()
        && running.hosts().iter().all(is_listed)
        && options(running) == options(new)
        && (!path_is_address || running.path() == new.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_taken_only_for_the_same_servers() {
        for (running, new, is_taken) in [
            ("s://a:old@h:1/db?prefix=x", "s://b:new@h:1/other?prefix=y", true),
            ("s://a:old@h", "s://h?username=b&password=new", true),
            ("s://a:old@h,i", "s://b:new@j,i,h", true),
            ("s://a:old@/db?socket=/s", "s://b:new@/other?socket=/s", true),
            ("postgres://a:old@h/db", "postgresql://b:new@H:5432/db", true),
            ("postgres://a:old@h?port=1", "postgres://b:new@h:5432?port=1", false),
            ("postgres://a:old@h", "mysql://b:new@h", false),
            ("s://a:old@h", "s://b:new@i", false),
            ("s://a:old@h:1", "s://b:new@h:2", false),
            ("s://a:old@h", "s://b:new@h?port=2", false),
            ("s://a:old@h,i", "s://b:new@h,j", false),
            ("redis://a:old@h", "rediss://b:new@h", false),
            ("s://a:old@/db?host=h", "s://b:new@/db?host=i", false),
            ("s+unix://a:old@/one.sock", "s+unix://b:new@/two.sock", false),
            ("s+sentinel://a:old@h/one", "s+sentinel://b:new@h/two", false),
            ("s://a:old@h", "", false),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, format!("{new}\n")).unwrap();
            let read = UrlFile::new(file.path(), &ProviderUrl::parse(running).unwrap()).read();
            assert_eq!(read, is_taken.then(|| Credentials::new("b", "new")), "{running} to {new}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn pipes_and_devices_are_not_reread() {
        let file = UrlFile::new("/dev/null".as_ref(), &ProviderUrl::parse("s://h").unwrap());
        assert!(file.try_read().unwrap_err().to_string().contains("not a regular file"));
    }

    #[test]
    fn sentinels_get_only_their_own_credentials() {
        let text = "s+sentinel://a:data@h/main?sentinel_password=own";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let source = UrlFile::new(file.path(), &ProviderUrl::parse(text).unwrap()).sentinel();
        assert_eq!(source.read(), Some(Credentials::from_password("own")));
    }
}
