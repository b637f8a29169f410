//! A server of `PostgreSQL` on a free loopback port. It stops when it is dropped.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

/// The user that runs the server if this process is root, because the server refuses to be root.
const NOBODY: u32 = 65_534;

pub(crate) struct Postgres {
    child: Child,
    pub(crate) port: u16,
    _folder: TempDir,
}

impl Postgres {
    /// Starts a server whose commits wait for the disk, or one whose commits do not.
    pub(crate) fn start(durable: bool) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        if is_root() {
            chown(folder.path(), Some(NOBODY), Some(NOBODY))?;
        }
        let data = folder.path().join("data");
        let mut init = program("initdb");
        init.args(["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync", "-D"]);
        let made = init.arg(&data).status().context("`initdb` does not start")?;
        ensure!(made.success(), "`initdb` failed");
        // Between finding a free port and binding it, another process may take it.
        for _ in 0..10 {
            let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
            let mut server = program("postgres");
            server.arg("-D").arg(&data).args(["-p", &port.to_string(), "-k"]).arg(folder.path());
            server.args(["-c", "listen_addresses=127.0.0.1", "-c", "max_connections=300"]);
            server.args(["-c", if durable { "fsync=on" } else { "fsync=off" }]);
            let mut child = server.spawn().context("`postgres` does not start")?;
            if answers(&mut child, port)? {
                return Ok(Self { child, port, _folder: folder });
            }
        }
        bail!("`postgres` ended ten times before it answered")
    }

    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // After this signal the server ends its sessions, and leaves no process behind.
        let _ = Command::new("kill").args(["-QUIT", &self.process().to_string()]).status();
        let _ = self.child.wait();
    }
}

/// Returns the version of the server, as it describes itself.
pub(crate) fn version() -> Result<String> {
    let output = program("postgres").arg("--version").stdout(Stdio::piped()).output();
    let output = output.context("`postgres --version` does not start")?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Waits for the first answer. Returns false if the server has ended instead.
fn answers(child: &mut Child, port: u16) -> Result<bool> {
    let give_up = Instant::now() + PATIENCE;
    let port = port.to_string();
    while !program("pg_isready").args(["-h", "127.0.0.1", "-p", &port]).status()?.success() {
        if child.try_wait()?.is_some() {
            return Ok(false);
        }
        if Instant::now() > give_up {
            let _ = child.kill();
            bail!("`postgres` does not answer");
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(true)
}

fn program(name: &str) -> Command {
    let mut command = Command::new(programs().join(name));
    command.current_dir("/").env("LC_ALL", "C");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Finds the programs of the newest version where Debian puts them, or else on the `PATH`.
fn programs() -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let newest = versions.map(|entry| entry.path()).max_by_key(number);
    newest.map(|version| version.join("bin")).unwrap_or_default()
}

fn is_root() -> bool {
    std::fs::metadata(Path::new("/proc/self")).is_ok_and(|own| own.uid() == 0)
}
