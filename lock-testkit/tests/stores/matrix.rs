//! Runs conformance cases against mutants, and writes the matrix of which cases catch which.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_testkit::{Case, Outcome, Pace, Subject, cases, check};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::yield_now;

use crate::PACE;

/// How a case reacted to a mutant, unless it passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// An assertion failed.
    Assertion,
    /// The case timed out.
    Watchdog,
    /// The case was skipped.
    Skipped,
}

/// Lets other tasks run between two steps of a request, as network latency would.
pub(crate) async fn between_steps() {
    match Handle::current().runtime_flavor() {
        // Sleeping would not do, because paused time does not advance while other tasks are busy.
        RuntimeFlavor::CurrentThread => yield_now().await,
        // On a single core, `yield_now` would not give the other threads a chance to run.
        _ => tokio::time::sleep(Duration::from_millis(1)).await,
    }
}

/// Runs a case against a mutant. Returns `None` if the case passes.
pub(crate) fn run_mutant<F: Copy + Send + 'static>(
    pace: Pace,
    case: Case,
    bug: F,
    subject: fn(Option<F>) -> Subject,
) -> Option<(Verdict, String)> {
    let panic = match check("mutant", pace, case, move || async move { subject(Some(bug)) }) {
        Ok(Outcome::NotShown(why)) => return Some((Verdict::Skipped, why)),
        Ok(_) => return None,
        Err(panic) => panic,
    };
    let text = match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".into(), |text| (*text).into()),
    };
    let hangs = text.contains("` hangs: ");
    Some((if hangs { Verdict::Watchdog } else { Verdict::Assertion }, text))
}

/// Runs the cases against every mutant, and appends a Markdown table of the results to the file
/// named by `LOCK_TESTKIT_MATRIX`.
///
/// To save time, a mutant is done as soon as an assertion fails in a case that targets its
/// guarantee. `LOCK_TESTKIT_FLAW` selects only the mutants whose name contains its value.
pub(crate) fn write_matrix<F>(
    title: &str,
    bugs: &[(&'static str, F)],
    subject: fn(Option<F>) -> Subject,
) where
    F: Copy + Debug + Send + Sync + 'static,
{
    let only = std::env::var("LOCK_TESTKIT_FLAW").ok();
    let bugs: Vec<_> = bugs
        .iter()
        .filter(|(_, bug)| only.as_ref().is_none_or(|only| format!("{bug:?}").contains(only)))
        .collect();
    let (rows, next) = (Mutex::new(BTreeMap::new()), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..if PACE == Pace::Real { 48 } else { 4 } {
            scope.spawn(|| {
                while let Some((guarantee, bug)) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let row = row(guarantee, *bug, subject);
                    rows.lock().unwrap().insert((*guarantee, format!("{bug:?}")), row);
                }
            });
        }
    });
    write(&summary(title, &rows.into_inner().unwrap()));
}

struct Row {
    /// The failing cases that target the guarantee which the mutant violates.
    targeted: Vec<&'static str>,
    others: Vec<&'static str>,
    schedules: bool,
    watchdog: bool,
}

fn row<F: Copy + Debug + Send + 'static>(
    guarantee: &str,
    bug: F,
    subject: fn(Option<F>) -> Subject,
) -> Row {
    let mut row =
        Row { targeted: Vec::new(), others: Vec::new(), schedules: false, watchdog: false };
    let mark = format!("{}_", guarantee.to_lowercase());
    let is_targeted = |case: &Case| format!("{}_", case.name).contains(&mark);
    let (mut all, others): (Vec<_>, Vec<_>) = cases::all().into_iter().partition(is_targeted);
    all.extend(others);
    for case in all {
        let found =
            run_mutant(PACE, case, bug, subject).filter(|(how, _)| *how != Verdict::Skipped);
        match found {
            None | Some((Verdict::Skipped, _)) => {}
            Some((Verdict::Watchdog, _)) => row.watchdog = true,
            Some(_) if case.name.starts_with("random_schedules") => row.schedules = true,
            Some(_) if is_targeted(&case) => row.targeted.push(case.name),
            Some(_) => row.others.push(case.name),
        }
        if !row.targeted.is_empty() {
            break;
        }
    }
    row
}

fn summary(title: &str, rows: &BTreeMap<(&'static str, String), Row>) -> String {
    let mut text = String::new();
    let count = |test: fn(&Row) -> bool| rows.values().filter(|row| test(row)).count();
    let _ = writeln!(text, "\n## {title}, {PACE:?}\n");
    let _ = writeln!(
        text,
        "{} mutants: {} caught by a targeted case, {} only by another case, {} only by random \
         schedules, {} only by a timeout, {} survived\n",
        rows.len(),
        count(|row| !row.targeted.is_empty()),
        count(|row| row.targeted.is_empty() && !row.others.is_empty()),
        count(|row| row.targeted.is_empty() && row.others.is_empty() && row.schedules),
        count(|row| {
            row.targeted.is_empty() && row.others.is_empty() && !row.schedules && row.watchdog
        }),
        count(|row| {
            row.targeted.is_empty() && row.others.is_empty() && !row.schedules && !row.watchdog
        }),
    );
    let _ = writeln!(text, "| guarantee | mutant | targeted cases | other cases | schedules |");
    let _ = writeln!(text, "|---|---|---|---|---|");
    for ((guarantee, bug), row) in rows {
        let first = |cases: &[&str]| match cases {
            [] => String::new(),
            [one] => format!("`{one}`"),
            [one, rest @ ..] => format!("`{one}` and {} more", rest.len()),
        };
        let schedules = if row.schedules { "yes" } else { "" };
        let (targeted, others) = (first(&row.targeted), first(&row.others));
        let _ = writeln!(text, "| {guarantee} | {bug} | {targeted} | {others} | {schedules} |");
    }
    text
}

fn write(text: &str) {
    use std::io::Write as _;
    let path =
        std::env::var_os("LOCK_TESTKIT_MATRIX").expect("LOCK_TESTKIT_MATRIX should name a file");
    let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
    file.unwrap().write_all(text.as_bytes()).unwrap();
}
