//! Looks up passwords in a [password file](https://www.postgresql.org/docs/current/libpq-pgpass.html).

use std::path::{Path, PathBuf};

use lock_core::__private::read_file;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

/// Returns the password for `server` from the first file that has one.
///
/// The driver sends one password to all hosts, so a file must have the same one for each of them.
pub(crate) fn lookup(files: &[PathBuf], server: &Config) -> Option<String> {
    let user = &*user(server.get_user());
    let database = server.get_dbname().unwrap_or(user);

    files.iter().find_map(|file| {
        let text = read(file)?;
        let mut passwords =
            server.get_hosts().iter().zip(server.get_ports()).map(|(host, port)| {
                let find = |host: &str| find(&text, [host, &port.to_string(), database, user]);
                match host {
                    Host::Tcp(name) => find(name),
                    #[cfg(unix)]
                    Host::Unix(path) => find(&path.to_string_lossy()).or_else(|| find("localhost")),
                }
            });

        let first = passwords.next()??;
        passwords.all(|other| other.as_ref() == Some(&first)).then_some(first)
    })
}

/// Returns the user that the driver logs in as, which defaults to that of the process.
pub(crate) fn user(configured: Option<&str>) -> String {
    configured.map_or_else(|| whoami::username().unwrap_or_default(), str::to_owned)
}

fn read(file: &Path) -> Option<String> {
    let metadata = std::fs::metadata(file).ok().filter(std::fs::Metadata::is_file)?;
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 != 0 {
        let file = file.display();
        tracing::warn!(%file, "ignoring a password file that others can access; run `chmod 600`");
        return None;
    }
    #[cfg(not(unix))]
    let _ = metadata;

    let ignore =
        |error: &_| tracing::warn!(file = %file.display(), %error, "ignoring a password file");
    let bytes = read_file(file).inspect_err(ignore).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
}

/// Returns the password of the first line that matches the host, port, database and user.
fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut characters = line.chars();
        let mut field = String::new();
        let mut wanted = wanted.iter();

        // Each `:` ends a field that has to match. What follows the fourth is the password.
        while let Some(character) = characters.next() {
            match character {
                '\\' => field.extend(characters.next()),
                ':' if wanted.len() > 0 => {
                    let value = std::mem::take(&mut field);
                    wanted.next().filter(|wanted| value == "*" || value == **wanted)?;
                }
                other => field.push(other),
            }
        }
        (wanted.len() == 0).then_some(field)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_wins() {
        let text =
            "#h:1:d:u:comment\nh:1:d\nh:2:*:*:port\r\n\\:\\:1:*:d:u:a\\:b\\\\:c\n*:*:*:u:any";
        assert_eq!(find(text, ["h", "2", "d", "u"]).unwrap(), "port");
        assert_eq!(find(text, ["::1", "1", "d", "u"]).unwrap(), r"a:b\:c");
        assert_eq!(find(text, ["#h", "1", "d", "u"]).unwrap(), "any");
        assert_eq!(find(text, ["h", "1", "d", "other"]), None);
    }

    #[test]
    #[cfg(unix)]
    fn password_must_be_private_and_apply_to_every_host() {
        use std::os::unix::fs::PermissionsExt as _;

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a:5432:u:u:one\nb:*:*:u:one\nlocalhost:*:*:u:two").unwrap();
        let password = |hosts: &[&str]| {
            let mut server = Config::new();
            for host in hosts {
                server.host(*host).port(5432).user("u");
            }
            lookup(&["/no/such/file".into(), file.path().into()], &server)
        };
        assert_eq!(password(&["a", "b"]).unwrap(), "one");
        assert_eq!(password(&["/run/postgresql"]).unwrap(), "two");
        assert_eq!(password(&["a", "c"]), None);
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(password(&["a"]), None);
    }
}
