//! Printing results to standard output, and messages to standard error.

use std::io::{self, IsTerminal as _, Write as _, stderr, stdout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold::Holder;
use serde_json::Value;

use crate::text;

/// Whether waiting has been reported. On a terminal, the next message replaces that line.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// The first error on standard output. `main` reports it, so no subcommand can forget to.
static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

pub(crate) fn set_quiet(quiet: bool) {
    IS_QUIET.store(quiet, Ordering::Relaxed);
}

/// Prints bytes as they are. After an error nothing more is printed, so the output has no gaps.
pub(crate) fn raw(bytes: &[u8]) {
    let mut stdout = stdout().lock();
    if is_open()
        && let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush())
    {
        let _ = STDOUT_ERROR.set(error);
    }
}

/// Prints one line of the result, with unprintable characters escaped.
pub(crate) fn line(text: &str) {
    raw(format!("{}\n", text::escape(text)).as_bytes());
}

/// Prints a JSON value on one line.
pub(crate) fn json(value: &Value) {
    raw(format!("{}\n", text::escape_json(&value.to_string())).as_bytes());
}

/// Returns whether standard output still accepts output.
pub(crate) fn is_open() -> bool {
    STDOUT_ERROR.get().is_none()
}

/// Returns the error that cut the output short, unless a reader such as `head` had seen enough.
pub(crate) fn write_error() -> Option<&'static io::Error> {
    STDOUT_ERROR.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}

/// Applies an SGR style such as `1` (bold), if standard output is a terminal that wants colors.
pub(crate) fn styled(text: &str, style: u8) -> String {
    let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|term| term == "dumb")
        || !stdout().is_terminal();
    if is_plain { text.to_owned() } else { format!("\x1b[{style}m{text}\x1b[0m") }
}

/// Prints a notice, unless `--quiet` is set.
pub(crate) fn remark(text: &str) {
    if !IS_QUIET.load(Ordering::Relaxed) {
        note(text);
    }
}

/// Prints a warning, even with `--quiet`.
pub(crate) fn warn(text: &str) {
    note(&format!("warning: {text}"));
}

/// Prints a message, even with `--quiet`. It is escaped, and passwords are hidden.
pub(crate) fn note(text: &str) {
    crate::stderr::write(message(text));
}

/// Like [`note`], but does not wait for standard error at all.
pub(crate) fn note_later(text: &str) {
    crate::stderr::write_later(message(text));
}

/// Like [`remark`], but does not wait for standard error at all.
pub(crate) fn remark_later(text: &str) {
    if !IS_QUIET.load(Ordering::Relaxed) {
        note_later(text);
    }
}

fn message(text: &str) -> String {
    format!(
        "{}lockctl: {}\n",
        take_progress().unwrap_or_default(),
        text::escape(&text::redact(text))
    )
}

/// Returns whether [`progress`] would print anything.
pub(crate) fn wants_progress() -> bool {
    !IS_QUIET.load(Ordering::Relaxed)
        && (stderr().is_terminal() || !HAS_PROGRESS.load(Ordering::Relaxed))
}

/// Reports who holds the awaited lock: on a self-updating line on a terminal, and once otherwise.
pub(crate) fn progress(waited: Duration, holder: &Holder, waiting: Option<usize>) {
    let was_reported = HAS_PROGRESS.swap(true, Ordering::Relaxed);
    if stderr().is_terminal() {
        let others = match waiting.unwrap_or_default().saturating_sub(1) {
            0 => String::new(),
            others => format!(", along with {others} more"),
        };
        let waited = brief(waited);
        let holder = name(holder);

        // Line wrapping is turned off for this text, because only one row can be replaced.
        crate::stderr::write(format!(
            "\r\x1b[K\x1b[?7lwaiting {waited} for {holder}{others}\x1b[?7h"
        ));
    } else if !was_reported {
        crate::stderr::write(format!("lockctl: {} holds the lock; waiting\n", name(holder)));
    }
}

/// Erases the progress line.
pub(crate) fn end_progress() {
    if let Some(erase) = take_progress() {
        crate::stderr::write(erase.into());
    }
}

/// Returns the text that erases the progress line, if there is one.
fn take_progress() -> Option<&'static str> {
    (stderr().is_terminal() && HAS_PROGRESS.swap(false, Ordering::Relaxed)).then_some("\r\x1b[K")
}

/// Describes a holder by its note, or else by its owner's fingerprint.
pub(crate) fn name(holder: &Holder) -> String {
    if holder.is_foreign() {
        "another library".to_owned()
    } else if holder.metadata().is_empty() {
        holder.owner().to_string()
    } else {
        text::escape_bytes(holder.metadata().as_bytes())
    }
}

/// Formats a duration with one or two units, such as `12 s` or `4 h 3 min`.
pub(crate) fn brief(time: Duration) -> String {
    let seconds = time.as_secs();
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;

    let two_units = |large: u64, large_unit, small: u64, small_unit| match small {
        0 => format!("{large} {large_unit}"),
        _ => format!("{large} {large_unit} {small} {small_unit}"),
    };
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3_600 => two_units(minutes, "min", seconds % 60, "s"),
        3_600..86_400 => two_units(hours, "h", minutes, "min"),
        _ => two_units(days, "d", hours, "h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_at_most_two_units() {
        let brief = |seconds| brief(Duration::from_secs(seconds));
        assert_eq!(brief(59), "59 s");
        assert_eq!(brief(60), "1 min");
        assert_eq!(brief(3_725), "1 h 2 min");
        assert_eq!(brief(200_000), "2 d 7 h");
        assert_eq!(super::brief(Duration::from_millis(250)), "250 ms");
    }
}
