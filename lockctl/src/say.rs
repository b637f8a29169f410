//! What is printed: answers to standard output, everything else to standard error.

use std::io::{IsTerminal as _, Write as _, stderr, stdout};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold::Holder;

/// Whether the last line on the terminal is to be replaced.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// Whether remarks are left out.
static IS_QUIET: AtomicBool = AtomicBool::new(false);

pub(crate) fn be_quiet(quiet: bool) {
    IS_QUIET.store(quiet, Ordering::Relaxed);
}

/// Prints a line of the answer. Nobody may be reading it any more, which is no failure.
pub(crate) fn line(text: &str) {
    let _ = try_line(text);
}

/// Prints a line of an endless answer. Returns whether somebody may still be reading.
pub(crate) fn try_line(text: &str) -> bool {
    writeln!(stdout(), "{text}").is_ok()
}

/// Prints a remark that is no error.
pub(crate) fn remark(text: &str) {
    if !IS_QUIET.load(Ordering::Relaxed) {
        note(text);
    }
}

/// Prints an error, or a remark that is always important.
pub(crate) fn note(text: &str) {
    end_progress();
    let _ = writeln!(stderr(), "lockctl: {text}");
}

/// Returns whether more progress would be shown.
pub(crate) fn wants_progress() -> bool {
    !IS_QUIET.load(Ordering::Relaxed)
        && (stderr().is_terminal() || !HAS_PROGRESS.load(Ordering::Relaxed))
}

/// Says for whom the lock is waited for: in one changing line on a terminal, and once elsewhere.
pub(crate) fn progress(waited: Duration, holder: &Holder, waiting: Option<usize>) {
    let others = waiting.unwrap_or_default().saturating_sub(1);
    let others = if others == 0 { String::new() } else { format!(", {others} more are waiting") };
    let text = format!("waiting {} for {}{others}", brief(waited), name(holder));
    let was_there = HAS_PROGRESS.swap(true, Ordering::Relaxed);
    if stderr().is_terminal() {
        let _ = write!(stderr(), "\r\x1b[K{text}");
    } else if !was_there {
        let _ = writeln!(stderr(), "lockctl: {} has the lock; waiting", name(holder));
    }
}

/// Removes the line about waiting.
pub(crate) fn end_progress() {
    if HAS_PROGRESS.swap(false, Ordering::Relaxed) && stderr().is_terminal() {
        let _ = write!(stderr(), "\r\x1b[K");
    }
}

/// Returns what a holder says about itself.
pub(crate) fn name(holder: &Holder) -> String {
    if holder.is_foreign() {
        "another library".to_owned()
    } else if holder.metadata().is_empty() {
        holder.owner().to_string()
    } else {
        holder.metadata().to_string()
    }
}

/// Writes a time with one or two units, such as `12 s` or `4 h 3 min`.
pub(crate) fn brief(time: Duration) -> String {
    let seconds = time.as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    let two = |large: u64, unit, small: u64, of| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {of}"),
    };
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3_600 => two(minutes, "min", seconds % 60, "s"),
        3_600..86_400 => two(hours, "h", minutes, "min"),
        _ => two(days, "d", hours, "h"),
    }
}

/// Prints rows in columns, with bold names on a terminal.
pub(crate) fn table(names: &[&str], rows: &[Vec<String>]) {
    let widths: Vec<usize> = (0..names.len())
        .map(|column| {
            let cells = rows.iter().map(|row| row[column].chars().count());
            cells.chain([names[column].len()]).max().unwrap_or_default()
        })
        .collect();
    let write = |cells: &[&str]| {
        let padded = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    let has_colours = stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let head = write(names);
    line(&if has_colours { format!("\x1b[1m{head}\x1b[0m") } else { head });
    for row in rows {
        line(&write(&row.iter().map(String::as_str).collect::<Vec<_>>()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_two_units_at_most() {
        let brief = |seconds| brief(Duration::from_secs(seconds));
        assert_eq!(brief(59), "59 s");
        assert_eq!(brief(60), "1 min");
        assert_eq!(brief(3_725), "1 h 2 min");
        assert_eq!(brief(200_000), "2 d 7 h");
        assert_eq!(super::brief(Duration::from_millis(250)), "250 ms");
    }
}
