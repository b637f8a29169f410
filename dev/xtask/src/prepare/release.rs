//! Validates the arguments of `prepare`.

use crate::run::Result;

/// Characters that would end a string in a manifest, or a link in Markdown.
const SPECIAL: [char; 7] = ['"', '\\', '(', ')', '<', '>', '`'];

pub(super) struct Release {
    pub(super) version: String,
    /// The URL of the repository's front page, without a final slash.
    pub(super) repository: String,
    /// An email address or a URL.
    pub(super) contact: String,
}

impl Release {
    /// Checks the arguments of `prepare`, given the `current` version of the workspace.
    ///
    /// The errors do not repeat a URL, because it could contain a password.
    pub(super) fn parse(
        version: &str,
        repository: &str,
        contact: &str,
        current: &str,
    ) -> Result<Self> {
        if numbers(version).is_none() {
            return Err(format!("the version must be three numbers, such as {current}"));
        }
        if numbers(version) < numbers(current) {
            return Err(format!("version {version} is older than the current one, {current}"));
        }

        let repository = repository.trim_end_matches('/').trim_end_matches(".git");
        if !is_url(repository) || repository.contains(['?', '#']) {
            return Err("the repository must be the `https://` URL of its front page, without a \
                        login or a query"
                .to_owned());
        }
        if !is_url(contact) && !is_email(contact) {
            return Err("the security contact must be an email address or an `https://` URL".into());
        }

        Ok(Self {
            version: version.to_owned(),
            repository: repository.to_owned(),
            contact: contact.to_owned(),
        })
    }

    /// Returns the version without its last number, as a program would require it.
    pub(super) fn requirement(&self) -> &str {
        self.version.rsplit_once('.').map_or(&self.version, |(start, _)| start)
    }
}

fn numbers(version: &str) -> Option<[u64; 3]> {
    // Cargo rejects a sign or a leading zero, which `parse` accepts.
    let number = |text: &str| text.parse::<u64>().ok().filter(|number| number.to_string() == text);
    version.split('.').map(number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn is_url(text: &str) -> bool {
    let host = text.strip_prefix("https://").and_then(|rest| rest.split('/').next());
    is_plain(text) && host.is_some_and(|host| host.contains('.') && !host.contains('@'))
}

fn is_email(text: &str) -> bool {
    let Some((user, host)) = text.split_once('@') else { return false };
    is_plain(text) && !text.contains([':', '/']) && !user.is_empty() && host.contains('.')
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|character| character.is_ascii_graphic() && !SPECIAL.contains(&character))
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://example.invalid/a/b";
    const EMAIL: &str = "security@example.invalid";

    fn error(version: &str, repository: &str, contact: &str) -> String {
        Release::parse(version, repository, contact, "0.2.1").err().unwrap()
    }

    #[test]
    fn accepts_the_current_version_and_the_url_of_a_clone() {
        let release = Release::parse("0.2.1", &format!("{URL}.git/"), URL, "0.2.1").unwrap();
        assert_eq!(release.repository, URL);
        assert_eq!(release.requirement(), "0.2");
        assert!(Release::parse("0.10.0", URL, EMAIL, "0.2.1").is_ok());
    }

    #[test]
    fn names_the_argument_that_is_invalid() {
        for version in ["", "v0.3.0", "0.3", "0.03.0", "0.3.0-rc1", URL] {
            assert!(error(version, URL, EMAIL).contains("three numbers"), "{version}");
        }
        assert!(error("0.2.0", URL, EMAIL).contains("older"));

        for url in ["git@example.invalid:a/b", "https://", "https://example.invalid/a\"", EMAIL] {
            assert!(error("0.3.0", url, EMAIL).contains("repository"), "{url}");
        }
        for contact in ["", "security", "A <a@example.invalid>", "mailto:a@example.invalid"] {
            assert!(error("0.3.0", URL, contact).contains("contact"), "{contact}");
        }
    }

    #[test]
    fn a_login_is_neither_published_nor_printed() {
        let url = "https://user:secret@example.invalid/a/b";
        assert!(!error("0.3.0", url, EMAIL).contains("secret"));
        assert!(!error("0.3.0", URL, url).contains("secret"));
    }
}
