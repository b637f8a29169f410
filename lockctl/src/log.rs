//! Printing the libraries' log to standard error.

use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::say;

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

struct Printer;

impl<S: Subscriber> Layer<S> for Printer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = String::from(match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN => "warning: ",
            _ => "",
        });
        let _ = DefaultFields::new().format_fields(Writer::new(&mut line), event);
        say::note_later(&line);
    }
}
