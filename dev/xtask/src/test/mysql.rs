//! Runs the tests of `lock-mysql` on MySQL. Every other step runs them on MariaDB.

use std::{
    env,
    path::{self, PathBuf},
    process::Command,
};

use super::{schedule::Schedule, servers, session::Session};
use crate::{
    run::{Result, cargo, output},
    tools,
};

/// The name of this part.
pub(super) const PART: &str = "mysql-8.4";

/// The environment variable that points to the MySQL or MariaDB binaries.
pub(super) const VARIABLE: &str = "LOCK_TEST_MYSQL";

/// Runs the tests that CI has for `lock-mysql`, and returns the server's version.
pub(super) fn run(session: &mut Session) -> Result<String> {
    let programs = programs()?;
    let mut version = Command::new(programs.join("mysqld"));
    version.arg("--version");
    let version = output(version)?;
    let mut words = version.split_whitespace().skip_while(|word| *word != "Ver");

    servers::ensure(&[servers::OPENSSL])?;
    session.run_jobs(Schedule::of_store("mysql")?.with_variable((VARIABLE, programs)))?;
    Ok(format!("MySQL {}", words.nth(1).unwrap_or("of an unknown version")))
}

pub(super) fn crowds(session: &mut Session) -> Result<String> {
    let mut crowds = cargo("test --workspace --all-features --test crowd mysql::");
    crowds.env(VARIABLE, programs()?);
    session.run(crowds).map(|()| String::new())
}

/// Returns the directory with MySQL's programs, which are installed if necessary.
fn programs() -> Result<PathBuf> {
    if let Some(programs) = configured() {
        return Ok(programs);
    }
    let prefix = tools::from_conda_forge("mysql-8.4", "mysql-server=8.4 mysql-client=8.4")
        .map_err(|error| format!("{error}; or set {VARIABLE} to MySQL's `bin` directory"))?;
    Ok(prefix.join("bin"))
}

/// Returns the directory in [`VARIABLE`], unless it holds MariaDB.
fn configured() -> Option<PathBuf> {
    let programs = path::absolute(env::var_os(VARIABLE)?).ok()?;
    (!programs.join("mariadbd").exists()).then_some(programs)
}

/// Keeps a command from inheriting a MySQL installation, which would be reported as MariaDB.
pub(super) fn default_to_mariadb(command: &mut Command) {
    if configured().is_some() && !command.get_envs().any(|(name, _)| name == VARIABLE) {
        command.env_remove(VARIABLE);
    }
}

/// Renames the suites in a line of the summary, since the tests name them after MariaDB.
pub(super) fn relabel(line: &str) -> String {
    line.replace("::mariadb", "::mysql")
}
