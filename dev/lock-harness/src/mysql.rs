//! MariaDB, or the MySQL or MariaDB whose programs are in the directory `LOCK_TEST_MYSQL`.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};

use tempfile::TempDir;

use crate::directory::{copy, server_directory, unprivileged};
use crate::process::run;
use crate::program::locate;
use crate::thread_limit::ThreadLimit;
use crate::{Port, Process, Shared, Signal, Tls, ca, wait_until};

/// Hundreds of sessions that wait for one row can keep a server spinning for minutes, and take the
/// machine with it.
const MAX_THREADS: usize = 600;

/// A running server with an empty database `app`. The user `app` has the password `s3cret`, and
/// only the privileges that `docs/stores/mysql.md` lists.
#[derive(Debug)]
pub struct Server {
    /// Declared first, so that it stops before the process id can be reused.
    guard: ThreadLimit,
    process: Process,
    /// The TCP port.
    pub port: u16,
    reserved: Port,
    directory: TempDir,
}

impl Server {
    /// Starts a server.
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Returns the server that the running tests of this process share.
    pub fn common() -> Arc<Self> {
        static COMMON: Shared<Server> = Shared::new();
        COMMON.get(Self::start)
    }

    /// Starts a server that accepts only TLS on its port.
    pub fn tls(tls: Tls) -> Self {
        let [certificate, key] = tls.files();
        Self::with(&[
            &format!("--ssl-ca={}", ca().display()),
            &format!("--ssl-cert={}", certificate.display()),
            &format!("--ssl-key={}", key.display()),
            &format!("--tls-version={}", tls.versions.join(",")),
            "--require-secure-transport=ON",
        ])
    }

    /// Starts a server with extra arguments.
    pub fn with(arguments: &[&str]) -> Self {
        // Copying is much faster than initializing.
        static TEMPLATE: LazyLock<TempDir> = LazyLock::new(initialize);
        let directory = server_directory();
        copy(&TEMPLATE.path().join("data"), directory.path());
        let server = Self::launch(directory, Port::reserve(), arguments);
        server.run(
            "CREATE DATABASE app; CREATE USER app IDENTIFIED BY 's3cret'; \
             GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON app.* TO app",
        );
        server
    }

    /// Shuts the server down cleanly, and starts it on the same data and port with other arguments.
    #[must_use]
    pub fn restart_with(self, arguments: &[&str]) -> Self {
        self.run("SHUTDOWN");
        // The server deletes this file as the last step of its shutdown.
        wait_until(|| !self.directory.path().join("pid").exists());
        drop(self.guard);
        drop(self.process);
        let server = Self::launch(self.directory, self.reserved, arguments);
        server.run("DO 0");
        server
    }

    fn launch(directory: TempDir, reserved: Port, arguments: &[&str]) -> Self {
        let port = reserved.number();
        let socket = directory.path().join("socket");
        let mut command = server_program("mariadbd", "mysqld", directory.path());
        command.args([format!("--port={port}"), format!("--socket={}", socket.display())]);
        command.arg(format!("--pid-file={}", directory.path().join("pid").display()));
        command.args(["--bind-address=127.0.0.1", "--skip-name-resolve", "--max-connections=1000"]);
        // No test cuts the power, so commits need not reach the disk.
        command.args(["--innodb-buffer-pool-size=64M", "--innodb-flush-log-at-trx-commit=0"]);
        if is_oracle() {
            command.args(["--mysqlx=OFF", "--sync-binlog=0"]);
        } else {
            // The default since MariaDB 11.6.2.
            command.arg("--loose-innodb-snapshot-isolation=ON");
        }
        let log = directory.path().join("log");
        let mut process = Process::server(command.args(arguments), &log, Signal::KILL);
        // The first statement waits in the socket's backlog for the rest of the startup.
        process.wait_until_ready(|| UnixStream::connect(&socket).is_ok());
        let guard = ThreadLimit::watch(process.id(), MAX_THREADS);
        Self { guard, process, port, reserved, directory }
    }

    /// Starts a primary and a read-only replica of it. Both get the extra arguments.
    pub fn replicated(arguments: &[&str]) -> [Self; 2] {
        let [primary, replica] = ["--server-id=1", "--server-id=2"]
            .map(|id| Self::with(&[&["--log-bin=binlog", id], arguments].concat()));
        primary
            .run("CREATE USER copy IDENTIFIED BY 'copy'; GRANT REPLICATION SLAVE ON *.* TO copy");
        let port = primary.port;
        let (file, position) = primary.binlog_position();
        let source = format!(
            "MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'copy', \
             MASTER_PASSWORD = 'copy', MASTER_LOG_FILE = '{file}', MASTER_LOG_POS = {position}"
        );
        let change = if is_oracle() {
            let source = source.replace("MASTER", "SOURCE");
            format!("CHANGE REPLICATION SOURCE TO {source}, GET_SOURCE_PUBLIC_KEY = 1")
        } else {
            format!("CHANGE MASTER TO {source}")
        };
        replica.run(&format!("SET GLOBAL read_only = ON; {change}; START REPLICA"));
        [primary, replica]
    }

    /// Blocks until this replica has applied everything that `primary` has committed.
    pub fn catch_up_with(&self, primary: &Self) {
        let (file, position) = primary.binlog_position();
        let wait = if is_oracle() { "SOURCE_POS_WAIT" } else { "MASTER_POS_WAIT" };
        let caught_up = self.run(&format!("SELECT {wait}('{file}', {position}, 180) >= 0"));
        assert_eq!(caught_up, "1", "{}", self.run("SHOW REPLICA STATUS"));
    }

    /// Returns the name and size of the current binary log.
    pub fn binlog_position(&self) -> (String, u64) {
        let logs = self.run("SHOW BINARY LOGS");
        let mut columns = logs.lines().last().unwrap().split('\t');
        (columns.next().unwrap().to_owned(), columns.next().unwrap().parse().unwrap())
    }

    /// Returns `true` for MariaDB and `false` for MySQL.
    pub fn is_mariadb(&self) -> bool {
        !is_oracle()
    }

    /// Returns the URL of the user `app`. The database has no tables, so add `?migrate=on`.
    pub fn url(&self) -> String {
        format!("mysql://app:s3cret@127.0.0.1:{}/app", self.port)
    }

    /// Returns the path of the Unix socket, on which `root` needs no password.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("socket")
    }

    /// Runs SQL as `root`, and returns the rows without headers.
    pub fn run(&self, sql: &str) -> String {
        run(program("mariadb", "mysql").args(["-uroot", "-N", "-e", sql, "-S"]).arg(self.socket()))
    }
}

fn initialize() -> TempDir {
    let directory = server_directory();
    let mut command = server_program("mariadb-install-db", "mysqld", directory.path());
    if is_oracle() {
        run(command.arg("--initialize-insecure"));
        // Each copy generates its own server UUID.
        std::fs::remove_file(directory.path().join("data/auto.cnf")).unwrap();
    } else {
        run(command.args(["--auth-root-authentication-method=normal", "--skip-test-db"]));
    }
    directory
}

fn programs() -> Option<PathBuf> {
    std::env::var_os("LOCK_TEST_MYSQL").map(PathBuf::from)
}

fn is_oracle() -> bool {
    programs().is_some_and(|directory| !directory.join("mariadbd").exists())
}

fn program(mariadb: &str, mysql: &str) -> Command {
    let name = if is_oracle() { mysql } else { mariadb };
    let mut command = unprivileged(locate(programs(), name));
    command.arg("--no-defaults");
    command
}

fn server_program(mariadb: &str, mysql: &str, directory: &Path) -> Command {
    let mut command = program(mariadb, mysql);
    // A starting server deletes all temporary tables in `TMPDIR`, even those of other servers.
    command.env("TMPDIR", directory).arg(format!("--datadir={}", directory.join("data").display()));
    command
}
