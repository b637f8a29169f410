//! Runs `lockctl` in a temporary home directory, with an otherwise empty environment.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, read_to_string};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// The timeout for something that normally takes a moment, generous enough for a loaded machine.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Returns the binary under test: the one in `LOCK_TEST_LOCKCTL`, or else the one Cargo built.
pub(crate) fn binary() -> PathBuf {
    let path = std::env::var_os("LOCK_TEST_LOCKCTL");
    std::path::absolute(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_lockctl").into())).unwrap()
}

/// The home directory of a user who has no locks yet.
pub(crate) struct Home(pub(crate) TempDir);

impl Home {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn lockctl<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Command {
        self.command(binary(), args)
    }

    /// Prepares any program to run in this home. `$PROGRAM` is the path of `lockctl`.
    pub(crate) fn command<A: AsRef<OsStr>>(
        &self,
        program: impl AsRef<OsStr>,
        args: impl IntoIterator<Item = A>,
    ) -> Command {
        let mut command = Command::new("/usr/bin/env");
        // The tests may have inherited ignored signals.
        command.arg("--default-signal").arg(program);
        command
            .env_clear()
            .env("HOME", self.0.path())
            .env("PROGRAM", binary())
            .env("PATH", std::env::var_os("PATH").unwrap());
        command.args(args).current_dir(self.0.path()).stdin(Stdio::null());
        command
    }

    /// Runs `lockctl` to completion, with arguments that are separated by spaces.
    pub(crate) fn run(&self, args: &str) -> Ended {
        Ended::from(self.lockctl(args.split(' ')).output().unwrap())
    }

    /// Runs a Bash script to completion, in which `lockctl` is the binary under test.
    pub(crate) fn bash(&self, script: &str) -> Ended {
        let script = format!("lockctl() {{ \"$PROGRAM\" \"$@\"; }}\n{script}");
        Ended::from(self.command("bash", ["-c", &script]).output().unwrap())
    }

    /// Returns the URL of a SQLite file in this home.
    pub(crate) fn url(&self, name: &str) -> String {
        format!("sqlite://{}", self.path(name).display())
    }

    /// Starts `lockctl OPTIONS -c TEXT` in the background.
    pub(crate) fn start(&self, options: &str, text: &str) -> Running {
        let mut command = self.lockctl(options.split(' '));
        command.args(["-c", text]).stdout(Stdio::piped()).stderr(Stdio::piped());
        Running(command.spawn().unwrap())
    }

    /// Starts a script on a pseudo-terminal, in the background.
    pub(crate) fn start_in_terminal(&self, shell: &str, text: &str) -> Running {
        let mut command = self.command("script", ["-qec", text, "/dev/null"]);
        command.env("SHELL", shell);
        Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until a command has written a line to a file, and returns the contents.
    pub(crate) fn read(&self, name: &str) -> String {
        let path = self.path(name);
        wait(&format!("{name} exists"), || {
            fs::read_to_string(&path).is_ok_and(|text| text.ends_with('\n'))
        });
        fs::read_to_string(path).unwrap().trim().to_owned()
    }

    /// Returns the fencing token of a key's only holder.
    pub(crate) fn token(&self, key: &str) -> String {
        let shown = self.run(&format!("inspect --json {key}"));
        let (_, rest) = shown.out.split_once("\"fencing_token\":").expect("the key is held");
        rest.chars().take_while(char::is_ascii_digit).collect()
    }
}

/// A background process.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    pub(crate) fn signal(&self, signal: &str) {
        kill(signal, &self.0.id().to_string());
    }

    /// Waits for the process to exit.
    pub(crate) fn end(mut self) -> Ended {
        wait("the process exits", || self.0.try_wait().unwrap().is_some());
        let code = self.0.wait().unwrap().code();
        Ended::new(code, text(self.0.stdout.take()), &text(self.0.stderr.take()))
    }
}

/// Kills the process if a test fails before it has exited.
impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn text(pipe: Option<impl Read>) -> String {
    pipe.map(|pipe| read_to_string(pipe).unwrap()).unwrap_or_default()
}

/// A process's exit code and output.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ended {
    /// Leaves out the warning that cron would use another file, which every temporary home causes.
    fn new(code: Option<i32>, out: String, err: &str) -> Self {
        let lines = err.split_inclusive('\n').filter(|line| !line.contains("but cron would use"));
        Self { code, out, err: lines.collect() }
    }

    /// Asserts the exit code, and that standard error contains `message`.
    #[track_caller]
    pub(crate) fn assert(self, code: i32, message: &str) -> Self {
        assert!(self.code == Some(code) && self.err.contains(message), "{self:?}");
        self
    }

    /// Parses each line of standard output as JSON.
    pub(crate) fn json(&self) -> Vec<serde_json::Value> {
        self.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

impl From<Output> for Ended {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self::new(output.status.code(), text(output.stdout), &text(output.stderr))
    }
}

pub(crate) fn kill(signal: &str, process: &str) {
    assert!(Command::new("kill").args([signal, process]).status().unwrap().success());
}

/// Waits until a process handles SIGINT and SIGTERM.
pub(crate) fn wait_for_handlers(process: &str) {
    wait("it handles signals", || {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let (_, caught) = status.split_once("SigCgt:\t").unwrap();
        let caught = u64::from_str_radix(caught.lines().next().unwrap(), 16).unwrap();
        [2, 15].iter().all(|signal| caught >> (signal - 1) & 1 == 1)
    });
}

pub(crate) fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < SOON, "timed out after {SOON:?} waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
