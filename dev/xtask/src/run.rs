//! Runs external commands, echoing each one first and naming it in any error.

use std::{
    env,
    io::{self, BufRead, BufReader, PipeReader},
    process::{Command, ExitStatus, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// The result of a task. The error is a message for the user.
pub(crate) type Result<T = ()> = std::result::Result<T, String>;

/// How long [`stream`] waits for a line before checking the timeout and the child's status.
const POLL: Duration = Duration::from_millis(200);

/// Prepares a cargo command from whitespace-separated arguments.
pub(crate) fn cargo(words: &str) -> Command {
    let mut command = command(&format!("cargo {words}"));
    without_our_package(&mut command);
    command
}

/// Removes the variables that Cargo has set for `xtask` itself. Build scripts that track them would
/// see a change from a plain `cargo build`, and trigger rebuilds.
pub(crate) fn without_our_package(command: &mut Command) -> &mut Command {
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Prepares a command from a whitespace-separated command line, with stdin closed.
pub(crate) fn command(words: &str) -> Command {
    let mut words = words.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).stdin(Stdio::null());
    command
}

/// Echoes and runs a command, and fails unless it exits successfully.
pub(crate) fn run(mut command: Command) -> Result {
    show(&command);
    let status = command.status().map_err(|error| spawn_error(&command, &error))?;
    succeeded(&command, status)
}

/// Runs a task for every item, even after a failure, and joins the errors.
pub(crate) fn try_all<T>(
    items: impl IntoIterator<Item = T>,
    task: impl FnMut(T) -> Result,
) -> Result {
    let errors: Vec<_> = items.into_iter().map(task).filter_map(Result::err).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
}

/// Runs a command quietly and returns its stdout.
pub(crate) fn output(mut command: Command) -> Result<String> {
    let output = command.output().map_err(|error| spawn_error(&command, &error))?;
    succeeded(&command, output.status)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command and passes each line of its stdout and stderr to `sink`, in the order written.
///
/// Returns once the child exits, even if one of its own children still holds the pipe open.
///
/// # Errors
///
/// Fails if the child cannot be started, or if it runs longer than `timeout`, which kills it.
pub(crate) fn stream(
    mut command: Command,
    timeout: Duration,
    mut sink: impl FnMut(&str),
) -> Result<ExitStatus> {
    let line = describe(&command);
    let failed = |error: io::Error| format!("failed to run `{line}`: {error}");
    let (reader, writer) = io::pipe().map_err(failed)?;
    command.stdout(writer.try_clone().map_err(failed)?).stderr(writer);
    let mut child = command.spawn().map_err(failed)?;
    drop(command); // Close our write ends of the pipe so that the reader sees EOF.

    let lines = lines(reader);
    let start = Instant::now();
    let mut exited = false;
    loop {
        match lines.recv_timeout(POLL) {
            Ok(line) => sink(&line),
            Err(RecvTimeoutError::Disconnected) => break,
            // Wait one more interval after the exit, since the last lines may still be in transit.
            Err(RecvTimeoutError::Timeout) if exited => break,
            Err(RecvTimeoutError::Timeout) => exited = child.try_wait().map_err(failed)?.is_some(),
        }
        if start.elapsed() > timeout {
            child.kill().and_then(|()| child.wait()).map_err(failed)?;
            return Err(format!("killed after {} s: `{line}`", timeout.as_secs()));
        }
    }
    child.wait().map_err(failed)
}

/// Reads lines on a separate thread, so that the caller can wait with a timeout.
fn lines(reader: PipeReader) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(io::Result::ok) {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Prints a command.
pub(crate) fn show(command: &Command) {
    println!("$ {}", describe(command));
}

/// Formats a command as a shell command line, including the environment variables it sets.
fn describe(command: &Command) -> String {
    let variables = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={:?}", name.display(), value?)));
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let mut words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
    // A test binary can be given hundreds of names.
    let filters = words.iter().position(|word| word == "--exact").map_or(words.len(), |at| at + 3);
    if words.len() > filters + 1 {
        let hidden = words.drain(filters..).len();
        words.push(format!("… and {hidden} more"));
    }
    variables.chain(words).collect::<Vec<_>>().join(" ")
}

fn spawn_error(command: &Command, error: &io::Error) -> String {
    format!("failed to start `{}`: {error}", describe(command))
}

fn succeeded(command: &Command, status: ExitStatus) -> Result {
    if status.success() {
        return Ok(());
    }
    Err(format!("`{}` failed: {status}", describe(command)))
}
