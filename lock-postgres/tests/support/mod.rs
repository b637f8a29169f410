//! A real server for tests, on a free loopback port. It stops when dropped.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(dead_code, reason = "each test file uses only a part of it")]

#[path = "../../../lock-core/tests/certificates/mod.rs"]
mod certificates;
pub(crate) mod contest;
mod database;
pub(crate) mod doorman;
pub(crate) mod gate;
pub(crate) mod pooler;
mod processes;
pub(crate) mod subject;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

#[allow(unused_imports, reason = "each test file uses only a part of it")]
pub(crate) use certificates::{ca, certificate};
pub(crate) use database::{Database, privileges};
use lock_core::{LockClient, LockGuard, Occupancy};
use lock_postgres::tokio_postgres::{Client, Config, NoTls};
use lock_postgres::{PostgresConfig, PostgresProvider};
use processes::{Guard, children, program, send, stat};
pub(crate) use processes::{give_away, signal, unprivileged};
use tempfile::TempDir;

pub(crate) const NO_TLS: NoTls = NoTls;

/// The limit for an event that a test waits for. On a loaded machine, even a server may stand still
/// for a minute.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

/// The time between two looks at something that a test waits for.
const PAUSE: Duration = Duration::from_millis(5);

/// A running PostgreSQL server.
pub(crate) struct Server {
    child: Child,
    guard: Guard,
    pub(crate) port: u16,
    folder: TempDir,
    settings: Vec<String>,
    /// Keeps the data for the next server.
    _empty: Arc<TempDir>,
}

impl Server {
    /// Starts a server without `fsync`. Its data still survives a crash of the server process.
    pub(crate) fn start() -> Self {
        Self::with(&["fsync=off"])
    }

    /// Returns the server for tests that affect only their own database, schema and user.
    pub(crate) fn common() -> Arc<Self> {
        static SERVER: Common = Common::new();
        SERVER.get(|| {
            let server = Self::with(&["fsync=off", "autovacuum=off"]);
            server.psql(&subject::schema(|sql| sql));
            server
        })
    }

    /// Starts a server with these settings.
    pub(crate) fn with(settings: &[&str]) -> Self {
        static EMPTY: Common<TempDir> = Common::new();
        let empty = EMPTY.get(|| {
            let folder = tempfile::tempdir().expect("a folder for data");
            give_away(folder.path());
            let mut init = program("initdb");
            init.args(["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"]);
            create(init.arg("-D").arg(folder.path().join("data")));
            folder
        });
        // A copy takes much less time than `initdb`.
        let mut copy = unprivileged(Command::new("cp"));
        copy.arg("-R").arg(empty.path().join("data"));
        Self::on_data_of(copy, settings, empty)
    }

    /// Returns what the server has logged since its last start.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }

    /// Starts a standby that copies the server's data and then follows it.
    pub(crate) fn standby(&self) -> Self {
        let mut copy = program("pg_basebackup");
        copy.args(["-h", "127.0.0.1", "-p", &self.port.to_string(), "-U", "postgres"]);
        copy.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-D"]);
        let settings: Vec<_> = self.settings.iter().map(String::as_str).collect();
        Self::on_data_of(copy, &settings, Arc::clone(&self._empty))
    }

    /// Starts a server on the data that a program creates. The folder becomes its last argument.
    fn on_data_of(mut program: Command, settings: &[&str], empty: Arc<TempDir>) -> Self {
        let folder = tempfile::tempdir().expect("a folder for the server");
        give_away(folder.path());
        create(program.arg(folder.path().join("data")));
        // Only the user `locks` needs a password. The first matching line counts, so this one comes
        // first.
        let rules = folder.path().join("data/pg_hba.conf");
        let others = std::fs::read_to_string(&rules).unwrap();
        std::fs::write(&rules, format!("host all locks all scram-sha-256\n{others}")).unwrap();
        let settings: Vec<_> = settings.iter().map(|one| (*one).to_owned()).collect();
        // Between finding a free port and binding it, another process may take it.
        for _ in 0..20 {
            let port = free_port();
            if let Some(child) = launch(folder.path(), port, &settings) {
                let guard = Guard::new(&child);
                return Self { child, guard, port, folder, settings, _empty: empty };
            }
        }
        panic!("no PostgreSQL server would start; see `cargo xtask test`");
    }

    /// Starts a server that has a certificate for `localhost`, with additional settings.
    pub(crate) fn tls(settings: &[&str]) -> Self {
        Self::tls_with("server", settings)
    }

    /// Starts a server with one of the [certificates](certificate).
    pub(crate) fn tls_with(name: &str, settings: &[&str]) -> Self {
        let file = |end: &str| certificate(&format!("{name}.{end}")).display().to_string();
        give_away(&certificate(&format!("{name}.key")));
        let cert = format!("ssl_cert_file={}", file("crt"));
        let key = format!("ssl_key_file={}", file("key"));
        Self::with(&[&["fsync=off", "ssl=on", &cert, &key], settings].concat())
    }

    /// Puts a line in front of the rules about who may connect.
    pub(crate) async fn add_rule(&self, rule: &str) {
        let file = self.folder.path().join("data/pg_hba.conf");
        let others = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("{rule}\n{others}")).unwrap();
        self.run("SELECT pg_reload_conf()").await;
    }

    /// Sends a signal that ends the server, and waits for the end. `INT` is a fast shutdown: it
    /// ends all sessions and writes a checkpoint. `QUIT` ends the server at once, as a crash does.
    pub(crate) fn stop(&mut self, signal_name: &str) {
        signal(signal_name, self.child.id());
        self.child.wait().expect("the server ends");
    }

    /// Starts the server again, with the same port and data.
    pub(crate) fn start_again(&mut self) {
        let give_up = Instant::now() + PATIENCE;
        loop {
            if let Some(child) = launch(self.folder.path(), self.port, &self.settings) {
                self.guard = Guard::new(&child);
                self.child = child;
                return;
            }
            // A client of another test may briefly use the port as its local port.
            assert!(Instant::now() < give_up, "the port is taken");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Suspends all processes of the server.
    pub(crate) fn freeze(&self) {
        // The first process starts the others. Once it is suspended, no new ones appear.
        let first = self.child.id();
        signal("STOP", first);
        let give_up = Instant::now() + PATIENCE;
        while stat(first).is_none_or(|(state, _)| state != "T") {
            assert!(Instant::now() < give_up, "the server does not stop");
            std::thread::yield_now();
        }
        send("STOP", &children(first));
    }

    /// Resumes a frozen server.
    pub(crate) fn thaw(&self) {
        let first = self.child.id();
        let mut all = children(first);
        all.push(first);
        send("CONT", &all);
    }

    /// Returns the configuration of the superuser.
    pub(crate) fn config(&self) -> Config {
        let mut config = Config::new();
        config.host("localhost").port(self.port).user("postgres").dbname("postgres");
        config.connect_timeout(PATIENCE);
        config
    }

    /// Creates a user with only the privileges of the README, and returns its configuration.
    pub(crate) async fn user(&self, name: &str, schema: &str) -> Config {
        self.run(&format!("CREATE ROLE {name} LOGIN")).await;
        self.permit(name, schema).await;
        let mut config = self.config();
        config.user(name);
        config
    }

    /// Gives a user the privileges of the README.
    pub(crate) async fn permit(&self, name: &str, schema: &str) {
        self.run(&privileges(name, schema)).await;
    }

    /// Runs a statement as the superuser, without an async runtime.
    pub(crate) fn psql(&self, sql: &str) {
        let mut psql = program("psql");
        psql.args(["-h", "127.0.0.1", "-p", &self.port.to_string(), "-U", "postgres", "-c", sql]);
        assert!(psql.status().expect("psql runs").success(), "{sql}");
    }

    /// Runs statements as the superuser.
    pub(crate) async fn run(&self, sql: &str) {
        run(&self.config(), sql).await;
    }
}

/// Runs a program that creates data.
fn create(program: &mut Command) {
    let output = program.output().expect("the program runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            self.thaw();
            // The server ends its sessions and leaves no process behind.
            send("QUIT", &[self.child.id()]);
            let _ = self.child.wait();
        }
    }
}

/// Waits for an event, with a limit.
pub(crate) async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, event).await.expect("it comes in time")
}

/// Waits until a condition holds, with a limit.
pub(crate) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    soon(async {
        while !holds().await {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

/// Connects a client that keeps trying while the server is down.
pub(crate) async fn patient(config: PostgresConfig) -> LockClient {
    let provider = soon(PostgresProvider::connect(config)).await.unwrap();
    LockClient::builder(provider).unavailable_after(PATIENCE).build().unwrap()
}

/// Connects a client whose requests do not fail on a slow machine. After a failure, a waiter that
/// relies on notifications would only ask again after its backoff.
pub(crate) async fn unhurried(config: PostgresConfig) -> LockClient {
    let provider = soon(PostgresProvider::connect(config)).await.unwrap();
    LockClient::builder(provider).request_timeout(PATIENCE).build().unwrap()
}

/// Reports who holds a key, once the server answers.
pub(crate) async fn inspected(locks: &LockClient, key: &str) -> Occupancy {
    soon(async {
        loop {
            match locks.inspect(key).await {
                Err(error) if error.is_unavailable() => tokio::time::sleep(PAUSE).await,
                answer => return answer.unwrap(),
            }
        }
    })
    .await
}

/// Renews a lock once the server answers. The lock must not be lost meanwhile.
pub(crate) async fn renewed(guard: &LockGuard) {
    soon(async {
        while let Err(error) = guard.renew().await {
            assert!(error.is_unavailable() && guard.is_held(), "{error:#}");
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

/// Releases a lock once the server answers. The lock must not be lost meanwhile.
pub(crate) async fn released(guard: LockGuard) {
    soon(async {
        let mut releasing = guard.release_or_keep().await;
        while let Err(failed) = releasing {
            assert!(!failed.is_lost(), "{failed}");
            releasing = failed.into_guard().unwrap().release_or_keep().await;
        }
    })
    .await;
}

/// Opens a connection that is closed when the client is dropped.
pub(crate) async fn connect(config: &Config) -> Client {
    let (client, connection) = config.connect(NoTls).await.expect("the server lets us in");
    tokio::spawn(connection);
    client
}

pub(crate) async fn run(config: &Config, sql: &str) {
    connect(config)
        .await
        .batch_execute(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

/// A server that tests have in common.
pub(crate) struct Common<T = Server>(Mutex<Weak<T>>);

impl<T> Common<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Returns the server of the running tests of this process. Starts it if there is none.
    pub(crate) fn get(&self, start: impl FnOnce() -> T) -> Arc<T> {
        let mut running = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        running.upgrade().unwrap_or_else(|| {
            let started = Arc::new(start());
            *running = Arc::downgrade(&started);
            started
        })
    }
}

pub(crate) fn free_port() -> u16 {
    let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    probe.local_addr().unwrap().port()
}

fn launch(folder: &Path, port: u16, settings: &[String]) -> Option<Child> {
    let mut server = program("postgres");
    server.arg("-D").arg(folder.join("data")).args(["-p", &port.to_string(), "-k"]).arg(folder);
    for setting in ["listen_addresses=127.0.0.1", "max_connections=1000", "shared_buffers=64MB"] {
        server.args(["-c", setting]);
    }
    for setting in settings {
        server.args(["-c", setting]);
    }
    let log = std::fs::File::create(folder.join("log")).unwrap();
    let mut child = server.stderr(log).spawn().expect("the server starts");
    let give_up = Instant::now() + PATIENCE;
    loop {
        let mut ready = program("pg_isready");
        // Another server may have taken the port, but nobody else has a socket in this folder.
        ready.arg("-h").arg(folder).args(["-p", &port.to_string()]);
        if ready.output().expect("pg_isready runs").status.success() {
            return Some(child);
        }
        if child.try_wait().expect("the server's state").is_some() {
            return None;
        }
        assert!(Instant::now() < give_up, "the server does not answer");
        std::thread::sleep(Duration::from_millis(10));
    }
}
