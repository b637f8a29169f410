//! The provider, and the checks it makes when connecting.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::require_runtime;
use lock_core::connection::CredentialSource;
use lock_core::{Error, ErrorKind, LockProvider, Result, forward};
use lock_register::RegisterProvider;
use tokio::time::timeout;

use crate::config::MysqlConfig;
use crate::connections::{Connections, Row};
use crate::error::{is_lock_timeout, is_table_inaccessible, translate};
use crate::identity::{identified, info};
use crate::negotiation::MAX_ATTEMPTS;
use crate::register::Table;
use crate::schema::{SCHEMA, TABLES};
use crate::statement::{Statement, select_if_writable};

/// A lock provider backed by a MariaDB or MySQL table.
///
/// Clones share the same connections.
///
/// # Examples
///
/// ```no_run
/// # mod leasehold { pub use lock_core::*; pub use lock_mysql as mysql; }
/// use leasehold::LockClient;
/// use leasehold::mysql::{MysqlConfig, MysqlProvider, mysql_async::Opts};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let config = MysqlConfig::new(Opts::from_url("mysql://app@db-1/app")?).migrate(true);
/// let locks = LockClient::new(MysqlProvider::connect(config).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct MysqlProvider(RegisterProvider<Table>);

impl MysqlProvider {
    /// Connects to a server and checks that it can store locks.
    ///
    /// # Errors
    ///
    /// * [`ErrorKind::Unavailable`] if the server is unreachable or read-only.
    /// * [`ErrorKind::Denied`] if it rejects the login, or the user lacks a privilege.
    /// * [`ErrorKind::Misconfigured`] if a setting is wrong, or the tables are missing.
    /// * [`ErrorKind::Unsupported`] if the server is too old.
    pub async fn connect(config: MysqlConfig) -> Result<Self> {
        require_runtime()?;
        let connections = Connections::new(&config)?;

        let preparing = async {
            match prepare(&connections, config.migrate).await {
                // A connection from the pool was unusable, and the next one will be new.
                Err(error) if error.is_disconnected() => {
                    prepare(&connections, config.migrate).await
                }
                prepared => prepared,
            }
        };

        let source_timeout =
            config.credentials.as_ref().map_or(Duration::ZERO, CredentialSource::timeout);
        let attempts = if config.negotiates_tls() { MAX_ATTEMPTS } else { 1 };
        let opening = config.connect_timeout.saturating_mul(attempts);
        let limit = opening.saturating_add(source_timeout).saturating_add(PREPARE_TIMEOUT);
        let prepared = timeout(limit, preparing);
        prepared.await.map_err(|_| {
            let message = "timed out checking the server; it is overloaded, another session has \
                           locked the lock tables, or the link is slow and needs a larger \
                           `connect_timeout`";
            Error::new(ErrorKind::Unavailable, message)
        })??;

        let info = match timeout(config.connect_timeout, identified(&config, &connections)).await {
            Ok(Some(info)) => info,
            _ => info(&config, connections.server()),
        };

        let provider = RegisterProvider::new(Table::new(connections), info).with_values();
        // A short-lived process would exit before a background sweep has finished.
        let _ = timeout(config.connect_timeout, provider.sweep()).await;
        Ok(Self(if config.queue { provider.with_queue() } else { provider }))
    }
}

/// The time allowed for checking the server and creating the tables, once connected.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the server and its tables, creating missing ones if `migrate` is set.
async fn prepare(connections: &Arc<Connections>, migrate: bool) -> Result<()> {
    let query = Statement::checked_read(select_if_writable("VERSION()"), vec![]);
    let version: String = connections.execute(query).await?.decode()?.pop().unwrap_or_default();
    if is_too_old(&version) {
        let message = format!("server version {version} is too old; use MariaDB 10.6+ or MySQL 8+");
        return Err(Error::new(ErrorKind::Unsupported, message));
    }

    // Only `fence` uses the second table, so it is not required here.
    let tables = TABLES.into_iter().zip(SCHEMA.split(';')).take(if migrate { 2 } else { 1 });
    for (table, create) in tables {
        let probe = format!("SELECT 1 FROM {table} LIMIT 0");
        // Even with `IF NOT EXISTS`, creating needs a privilege, is written to MySQL's binary log
        // and waits for backups, so it only runs when necessary.
        match run_when_unlocked(connections, &probe).await? {
            Err(error) if migrate && is_table_inaccessible(&error) => {
                run_when_unlocked(connections, create).await?.map_err(translate)?;
            }
            outcome => outcome.map_err(translate)?,
        }
    }
    Ok(())
}

/// Repeats a statement while its table is locked, for example by a client that is creating it.
/// Returns the driver's error if the table is inaccessible.
async fn run_when_unlocked(
    connections: &Arc<Connections>,
    sql: &str,
) -> Result<mysql_async::Result<()>> {
    loop {
        let statement = Statement::new(sql.to_owned(), vec![]);
        let attempt = connections.run(Row::Any, |session| {
            Box::pin(async {
                match session.execute(statement).await {
                    Err(error) if is_lock_timeout(&error) => Ok(None),
                    Err(error) if is_table_inaccessible(&error) => Ok(Some(Err(error))),
                    outcome => outcome.map(|_| Some(Ok(()))),
                }
            })
        });
        if let Some(outcome) = attempt.await? {
            return Ok(outcome);
        }
    }
}

/// Parses versions such as `10.11.19-MariaDB` and `8.0.36`.
fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    let major_minor = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    major_minor < if version.contains("MariaDB") { (10, 6) } else { (8, 0) }
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for MysqlProvider {
    forward!(|this| this.0 => LockProvider);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_unsupported_versions() {
        for old in ["5.7.44", "10.5.23-MariaDB", "5.5.5-10.4.1-MariaDB", ""] {
            assert!(is_too_old(old), "{old}");
        }
        for new in ["8.0.36", "8.4.0-log", "9.1.0", "10.6.0-MariaDB", "11.4.2-MariaDB-ubu2404"] {
            assert!(!is_too_old(new), "{new}");
        }
    }
}
