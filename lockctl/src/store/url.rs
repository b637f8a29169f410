//! A store's URL, and what can be learned from it without connecting.

use std::path::PathBuf;

use leasehold::backend::{Finding, ProviderUrl};
use lock_core::__private::tidy;

use crate::args::Database;
use crate::end::Failure;

/// The options that determine where locks are kept. None of them is a secret.
const LOCATION_OPTIONS: [&str; 10] = [
    "context",
    "database",
    "db",
    "dbname",
    "host",
    "kubeconfig",
    "port",
    "prefix",
    "schema",
    "socket",
];

/// The URL schemes of the SQL servers, without a driver suffix such as `+psycopg`.
const DATABASES: [(Database, &[&str]); 2] = [
    (Database::Postgres, &["postgres", "postgresql", "psql", "pgsql", "postgis"]),
    (Database::Mysql, &["mysql", "mysql2", "mariadb"]),
];

#[derive(Clone)]
pub(super) struct Url {
    /// The text before `?`, including any credentials.
    base: String,
    /// The options as they were written, such as `prefix=jobs%3A`.
    options: Vec<String>,
    parsed: ProviderUrl,
}

impl Url {
    /// Parses a URL. `origin` tells the user where it came from.
    pub(super) fn parse(text: &str, origin: &str) -> Result<Self, Failure> {
        // This is stricter than the library, which lets a host or a password span two lines.
        let lines: Vec<_> =
            tidy(text).split(['\r', '\n']).filter(|line| !line.is_empty()).collect();
        let is_wrapped =
            |pair: &[&str]| pair[0].ends_with(['?', '&']) || pair[1].starts_with(['?', '&']);
        if !lines.windows(2).all(is_wrapped) {
            return Err(Failure::config(format!(
                "the URL of {origin} has more than one line; remove everything but the URL, and \
                 wrap it only at `?` or `&`"
            )));
        }

        let text = lines.concat();
        let parsed = ProviderUrl::parse(&text).map_err(|error| {
            Failure::config(format!("the URL of {origin} is invalid: {error:#}"))
        })?;

        let (base, query) = text.split_once('?').unwrap_or((&text, ""));
        let options = query.split('&').filter(|option| !option.is_empty()).map(str::to_owned);
        Ok(Self { base: base.to_owned(), options: options.collect(), parsed })
    }

    /// Returns the whole URL, which may contain a password.
    pub(super) fn expose(&self) -> String {
        with_options(self.base.clone(), self.options.iter())
    }

    /// Returns the parts of the URL that determine where locks are kept.
    pub(super) fn location(&self) -> String {
        let options =
            self.options.iter().filter(|option| LOCATION_OPTIONS.contains(&split(option).0));
        with_options(self.parsed.to_string(), options)
    }

    /// Returns the location for messages. Text that follows an option by mistake may be a password.
    pub(super) fn describe(&self) -> String {
        let options =
            self.options.iter().filter(|option| LOCATION_OPTIONS.contains(&split(option).0));
        let cut = |option: &String| match option.split_once([' ', '?', ';']) {
            Some((start, rest)) if rest.contains(['=', '-']) => format!("{start}…"),
            _ => option.clone(),
        };
        with_options(self.parsed.to_string(), options.map(cut).collect::<Vec<_>>().iter())
    }

    /// Returns what is probably wrong with the URL.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let warnings = self.parsed.warnings().into_iter();
        warnings.map(|(what, advice)| Finding::problem(what, advice)).collect()
    }

    /// Returns an option's value, without percent-decoding it.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        let mut options = self.options.iter().map(|option| split(option));
        options.find(|(other, _)| *other == name).map(|(_, value)| value)
    }

    pub(super) fn set_option(&mut self, name: &str, value: Option<&str>) {
        self.options.retain(|option| split(option).0 != name);
        self.options.extend(value.map(|value| format!("{name}={value}")));
    }

    pub(super) fn database(&self) -> Option<Database> {
        let scheme = self.parsed.scheme().split('+').next()?;
        DATABASES.iter().find(|(_, schemes)| schemes.contains(&scheme)).map(|(kind, _)| *kind)
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.parsed.scheme().ends_with("+cluster")
    }

    /// Returns the path in a SQLite URL.
    pub(super) fn file(&self) -> Option<PathBuf> {
        let is_file = matches!(self.parsed.scheme(), "sqlite" | "sqlite3");
        (is_file && self.parsed.hosts().is_empty()).then(|| self.parsed.path().into())
    }
}

fn split(option: &str) -> (&str, &str) {
    option.split_once('=').unwrap_or((option, ""))
}

fn with_options<'a>(mut url: String, options: impl Iterator<Item = &'a String>) -> String {
    for (index, option) in options.enumerate() {
        url.push(if index == 0 { '?' } else { '&' });
        url += option;
    }
    url
}

#[cfg(test)]
#[cfg(all(feature = "mysql", feature = "postgres"))]
mod tests {
    use leasehold::backend::ProviderFactory;

    use super::*;

    #[test]
    fn recognizes_every_scheme_of_the_sql_stores() {
        let factories: [(_, &dyn ProviderFactory); 2] = [
            (Database::Postgres, &leasehold::postgres::factory()),
            (Database::Mysql, &leasehold::mysql::factory()),
        ];
        for (database, factory) in factories {
            let aliases = factory.aliases().iter().map(|(alias, _)| alias);
            for scheme in factory.schemes().iter().chain(aliases) {
                let url = Url::parse(&format!("{scheme}://host/app"), "the test").unwrap();
                assert_eq!(url.database(), Some(database), "{scheme}");
            }
        }
    }
}
