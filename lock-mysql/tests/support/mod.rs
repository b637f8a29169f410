//! Servers for the tests, each with its own folder and port.

#[path = "../../../lock-core/tests/certificates/mod.rs"]
pub(crate) mod certificates;

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use lock_mysql::MysqlConfig;
use lock_mysql::mysql_async::{Opts, OptsBuilder};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

/// A server of MariaDB, which ends when this is dropped.
pub(crate) struct Server {
    child: Child,
    /// Ends the server if this process ends without dropping it, as after a test that hangs.
    guard: Child,
    pub(crate) port: u16,
    folder: TempDir,
}

impl Server {
    /// Starts a server with an empty database `app`, and a user `app` with the password `s3cret`
    /// and the rights of the README.
    pub(crate) fn start(settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o777)).unwrap();
        let data = format!("--datadir={}", folder.path().join("data").display());
        let mut install = program("mariadb-install-db");
        // A server that starts deletes the temporary tables of all others in this folder.
        install.env("TMPDIR", folder.path());
        install.args([&data, "--auth-root-authentication-method=normal", "--skip-test-db"]);
        let installed = install.output().expect("`mariadb-install-db` is installed");
        assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
        let start = folder.path().join("start.sql");
        let sql = "CREATE DATABASE app;\nCREATE USER app IDENTIFIED BY 's3cret';\n\
                   GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON app.* TO app;\n";
        std::fs::write(&start, sql).unwrap();
        // Another program may take the port first.
        for _ in 0..20 {
            let port = free_port();
            let mut server = program("mariadbd");
            server.env("TMPDIR", folder.path());
            server.args([&data, &format!("--port={port}"), "--bind-address=127.0.0.1"]);
            server.arg(format!("--socket={}", folder.path().join("socket").display()));
            server.arg(format!("--init-file={}", start.display())).args(settings);
            server.args(["--innodb-buffer-pool-size=64M", "--max-connections=1000"]);
            // No test ends the machine.
            server.arg("--innodb-flush-log-at-trx-commit=0");
            let log = std::fs::File::create(folder.path().join("log")).unwrap();
            let mut child = server.stderr(log).spawn().expect("`mariadbd` is installed");
            if is_ready(&mut child, &folder) {
                let end =
                    ["-c", "read -r _; kill -CONT $0; kill -KILL $0", &child.id().to_string()];
                let guard = Command::new("sh").args(end).stdin(Stdio::piped()).spawn().unwrap();
                return Self { child, guard, port, folder };
            }
        }
        panic!("no server has started");
    }

    /// Returns the server that the running tests of this process share.
    pub(crate) fn common() -> Arc<Self> {
        static COMMON: Mutex<Weak<Server>> = Mutex::new(Weak::new());
        let mut running = COMMON.lock().unwrap_or_else(PoisonError::into_inner);
        running.upgrade().unwrap_or_else(|| {
            let started = Arc::new(Self::start(&[]));
            *running = Arc::downgrade(&started);
            started
        })
    }

    pub(crate) fn url(&self) -> String {
        format!("mysql://app:s3cret@127.0.0.1:{}/app", self.port)
    }

    /// Connects as the user `app`.
    pub(crate) fn opts(&self) -> Opts {
        let opts = OptsBuilder::default().ip_or_hostname("127.0.0.1").tcp_port(self.port);
        opts.user(Some("app")).pass(Some("s3cret")).db_name(Some("app")).prefer_socket(false).into()
    }

    pub(crate) fn config(&self) -> MysqlConfig {
        MysqlConfig::new(self.opts()).migrate(true)
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    /// Runs a statement as `root`.
    pub(crate) fn run(&self, sql: &str) -> String {
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "-uroot", "-N", "-e", sql, "-S"]);
        let output = client.arg(self.socket()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    pub(crate) fn signal(&self, name: &str) {
        let process = self.child.id().to_string();
        let sent = Command::new("kill").args([&format!("-{name}"), &process]).status();
        assert!(sent.unwrap().success());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for process in [&mut self.child, &mut self.guard] {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Prepares the command for a program of the server, which refuses to run as root.
fn program(name: &str) -> Command {
    let mut command = Command::new(name);
    command.arg("--no-defaults").current_dir("/").stdin(Stdio::null()).stdout(Stdio::null());
    if std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) {
        command.arg("--user=nobody");
    }
    command
}

/// Waits until a server has made its database. Returns `false` if it has ended.
fn is_ready(child: &mut Child, folder: &TempDir) -> bool {
    let give_up = Instant::now() + PATIENCE;
    loop {
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "-uroot", "-e", "SHOW GRANTS FOR app", "-S"]);
        client.arg(folder.path().join("socket"));
        if client.output().expect("`mariadb` is installed").status.success() {
            return true;
        }
        if child.try_wait().unwrap().is_some() {
            return false;
        }
        assert!(Instant::now() < give_up, "the server does not answer");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn free_port() -> u16 {
    let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    probe.local_addr().unwrap().port()
}
