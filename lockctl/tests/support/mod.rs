//! Runs the program on a file of its own.

#![allow(dead_code, reason = "not every test file needs all of it")]

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write as _, read_to_string};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// The limit for what takes a moment, on a loaded machine.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// The home of a user who has no locks yet.
pub(crate) struct Home(pub(crate) TempDir);

impl Home {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn lockctl<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Command {
        self.command(env!("CARGO_BIN_EXE_lockctl"), args)
    }

    fn command<A: AsRef<OsStr>>(
        &self,
        program: &str,
        args: impl IntoIterator<Item = A>,
    ) -> Command {
        let mut command = Command::new("/usr/bin/env");
        // The shell around the tests may have told them to ignore some.
        command.args(["--default-signal", program]);
        command
            .env_clear()
            .env("HOME", self.0.path())
            .env("PATH", std::env::var_os("PATH").unwrap());
        command.args(args).current_dir(self.0.path()).stdin(Stdio::null());
        command
    }

    /// Runs the program to its end. The arguments are separated by blanks.
    pub(crate) fn run(&self, args: &str) -> Ended {
        Ended::from(self.lockctl(args.split(' ')).output().unwrap())
    }

    /// Runs a text by a shell under a lock, in the background.
    pub(crate) fn start(&self, options: &str, text: &str) -> Running {
        let mut command = self.lockctl(options.split(' '));
        command.args(["-c", text]).stdout(Stdio::piped()).stderr(Stdio::piped());
        Running(command.spawn().unwrap())
    }

    /// Runs a script that has a terminal, in the background. `$PROGRAM` is the program.
    pub(crate) fn start_in_terminal(&self, shell: &str, text: &str) -> Running {
        let mut command = self.command("script", ["-qec", text, "/dev/null"]);
        command.env("SHELL", shell).env("PROGRAM", env!("CARGO_BIN_EXE_lockctl"));
        Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until a file exists that a command makes, and returns its text.
    pub(crate) fn read(&self, name: &str) -> String {
        let path = self.path(name);
        wait(&format!("{name} exists"), || {
            fs::read_to_string(&path).is_ok_and(|text| text.ends_with('\n'))
        });
        fs::read_to_string(path).unwrap().trim().to_owned()
    }

    /// Returns the fencing token of the only holder of a key.
    pub(crate) fn token(&self, key: &str) -> String {
        let shown = self.run(&format!("inspect --json {key}"));
        let (_, rest) = shown.out.split_once("\"fencing_token\":").expect("the key is held");
        rest.chars().take_while(char::is_ascii_digit).collect()
    }
}

/// A program that runs.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    pub(crate) fn signal(&self, signal: &str) {
        kill(signal, &self.0.id().to_string());
    }

    /// Presses keys on its terminal.
    pub(crate) fn press(&mut self, keys: &str) {
        self.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for the end.
    pub(crate) fn end(mut self) -> Ended {
        wait("the program ends", || self.0.try_wait().unwrap().is_some());
        let code = self.0.wait().unwrap().code();
        Ended { code, out: text(self.0.stdout.take()), err: text(self.0.stderr.take()) }
    }
}

/// Ends the program of a test that has failed.
impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn text(pipe: Option<impl Read>) -> String {
    pipe.map(|pipe| read_to_string(pipe).unwrap()).unwrap_or_default()
}

/// How a program has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for Ended {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }
}

pub(crate) fn kill(signal: &str, process: &str) {
    assert!(Command::new("kill").args([signal, process]).status().unwrap().success());
}

/// Returns whether a process exists and has not ended.
pub(crate) fn is_alive(process: &str) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat"))
        .is_ok_and(|stat| !stat.rsplit_once(") ").unwrap().1.starts_with(['Z', 'X']))
}

/// Waits until the program handles SIGINT and SIGTERM.
pub(crate) fn wait_for_handlers(process: &str) {
    wait("it handles signals", || {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let (_, caught) = status.split_once("SigCgt:\t").unwrap();
        let caught = u64::from_str_radix(caught.lines().next().unwrap(), 16).unwrap();
        [2, 15].iter().all(|signal| caught >> (signal - 1) & 1 == 1)
    });
}

pub(crate) fn wait(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < SOON, "not within {SOON:?}: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
