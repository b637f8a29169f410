//! Printing the libraries' log to standard error.
//!
//! A separate thread does the writing. Standard error can block indefinitely, for example behind a
//! pager, and the thread that logs must stay free to renew the lock and stop the command.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::say;

/// How many lines can wait to be printed. Further ones are dropped and counted.
const BACKLOG: usize = 1024;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The queue of the printing thread, which starts with the first line.
static QUEUE: OnceLock<SyncSender<Entry>> = OnceLock::new();

static DROPPED: AtomicUsize = AtomicUsize::new(0);

enum Entry {
    Line(String),
    Remark(String),
    /// Dropping the sender tells [`flush`] that the earlier lines have been printed.
    Flush(mpsc::Sender<()>),
}

/// Shows warnings, and more for each `-v`.
pub(crate) fn init(verbosity: u8) {
    let level = match verbosity {
        0 => LevelFilter::WARN,
        1 => LevelFilter::DEBUG,
        _ => LevelFilter::TRACE,
    };
    // The drivers are left out, because their queries contain owner tokens.
    let mut ours = Targets::new().with_target("lock", level);
    if verbosity == 0 {
        // `run` and `cron` report on jobs themselves, and `status` explains why a store keeps no
        // record, which would otherwise make cron send mail after every run.
        let jobs = ["lock_core::observe::recipe", "lock_recipes::serve", "lock_recipes::status"];
        ours = ours.with_targets(jobs.map(|target| (target, LevelFilter::OFF)));
    }
    let subscriber = tracing_subscriber::registry().with(Printer).with(ours);
    let _ = tracing::subscriber::set_global_default(subscriber);
}

/// Like [`say::remark`], but never blocks.
pub(crate) fn remark(line: String) {
    enqueue(Entry::Remark(line));
}

/// Waits briefly for the queued lines to be printed.
pub(crate) fn flush() {
    let (done, wait) = mpsc::channel();
    if QUEUE.get().is_some_and(|queue| queue.try_send(Entry::Flush(done)).is_ok()) {
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }
}

struct Printer;

impl<S: Subscriber> Layer<S> for Printer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = String::from(match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN => "warning: ",
            _ => "",
        });
        let _ = DefaultFields::new().format_fields(Writer::new(&mut line), event);
        enqueue(Entry::Line(line));
    }
}

fn enqueue(entry: Entry) {
    if QUEUE.get_or_init(start_printing).try_send(entry).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

fn start_printing() -> SyncSender<Entry> {
    let (queue, entries) = mpsc::sync_channel(BACKLOG);
    let _ = std::thread::Builder::new().name("log".into()).spawn(move || {
        for entry in entries {
            if let dropped @ 1.. = DROPPED.swap(0, Ordering::Relaxed) {
                say::warn(&format!("dropped {dropped} log lines because standard error is slow"));
            }
            match entry {
                Entry::Line(line) => say::note(&line),
                Entry::Remark(line) => say::remark(&line),
                Entry::Flush(done) => drop(done),
            }
        }
    });
    queue
}
