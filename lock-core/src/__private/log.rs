//! Keeping renewals independent of the `tracing` subscriber, which can block on its output or panic.
//!
//! While a thread works on a renewal, its default subscriber is a relay. That copies each event,
//! including those of drivers and backends, and a thread of its own passes it to the global one.
//!
//! The relay is installed only for those moments. For as long as any thread has a default of its
//! own, `tracing` hides the current span from code that runs inside a subscriber.

use std::fmt::Debug;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;
use std::{array, process, thread};

use tokio::sync::{mpsc, oneshot};
use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::field::{self, Field, FieldSet, Value, Visit};
use tracing::level_filters::LevelFilter;
use tracing::metadata::Kind;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

use crate::mutex::lock;

/// The most lines that wait for the subscriber. Further ones are dropped.
const CAPACITY: usize = 4096;

/// How long [`flush`] waits for the subscriber.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The most fields of an event that are kept.
const MAX_FIELDS: usize = 32;

/// The id of any span that is created without asking whether it is enabled.
const NO_SPAN: u64 = u64::MAX;

type Call = Box<dyn FnOnce(&Dispatch) + Send>;

/// The queue, and the process that has started its thread. A forked child does not inherit that.
static QUEUE: Mutex<Option<(u32, mpsc::Sender<Call>)>> = Mutex::new(None);

/// How many lines have been dropped and not yet reported.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Relays this thread's events until the guard is dropped.
///
/// Does nothing without a subscriber, because `tracing` would then stop falling back to `log`.
pub(crate) fn relay() -> Option<DefaultGuard> {
    static RELAY: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Relay));
    (LevelFilter::current() != LevelFilter::OFF).then(|| dispatcher::set_default(&RELAY))
}

/// Returns whether this thread's events are being relayed.
pub(crate) fn is_relayed() -> bool {
    dispatcher::get_default(Dispatch::is::<Relay>)
}

/// Relays the events of a future.
pub(crate) async fn relayed<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        let _relay = relay();
        future.as_mut().poll(context)
    })
    .await
}

/// Waits a short while for the subscriber to receive the lines that have been queued.
pub(crate) async fn flush() {
    let queue = lock(&QUEUE).clone().filter(|(owner, _)| *owner == process::id());
    let Some((_, queue)) = queue else { return };

    let (reached, has_reached) = oneshot::channel::<()>();
    let flushed = async {
        let _ = queue.send(Box::new(move |_| drop(reached))).await;
        let _ = has_reached.await;
    };
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
}

/// Queues a call of the global subscriber, and starts the thread if necessary.
fn send(call: impl FnOnce(&Dispatch) + Send + 'static) {
    let mut queue = lock(&QUEUE);
    let process = process::id();
    if queue.as_ref().is_none_or(|(owner, _)| *owner != process) {
        let (sender, calls) = mpsc::channel(CAPACITY);
        let started = thread::Builder::new().name("lock-log".into()).spawn(|| serve(calls));
        *queue = started.ok().map(|_| (process, sender));
    }

    if queue.as_ref().is_none_or(|(_, queue)| queue.try_send(Box::new(call)).is_err()) {
        DROPPED.fetch_add(1, Relaxed);
    }
}

fn serve(mut calls: mpsc::Receiver<Call>) {
    while let Some(call) = calls.blocking_recv() {
        // The panic hook has already reported a subscriber's panic.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            call(&dispatcher::get_default(Dispatch::clone));
            if calls.len() < CAPACITY / 2
                && let lines @ 1.. = DROPPED.swap(0, Relaxed)
            {
                tracing::warn!(lines, "dropped lines about renewals, because the log was too slow");
            }
        }));
    }
}

/// A subscriber that queues events, and has no spans. It enables nothing by itself, so it gets only
/// what another subscriber may want.
struct Relay;

impl Subscriber for Relay {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !metadata.is_span()
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line { metadata: event.metadata(), values: Vec::new(), log_target: None };
        event.record(&mut line);
        send(move |subscriber| line.write_to(subscriber));
    }

    /// A registry closes a span's parent through the thread's default subscriber.
    fn try_close(&self, id: Id) -> bool {
        if id.into_u64() != NO_SPAN {
            send(move |subscriber| _ = subscriber.try_close(id));
        }
        false
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(NO_SPAN)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// A copy of an event.
struct Line {
    metadata: &'static Metadata<'static>,
    values: Vec<(Field, Box<dyn Value + Send>)>,
    /// The real target of a record from the `log` crate, which all have the same metadata.
    log_target: Option<String>,
}

impl Line {
    fn write_to(self, subscriber: &Dispatch) {
        let Self { metadata, values, log_target } = self;
        let Some((first, _)) = values.first() else { return };

        // A filter may be keeping a driver's queries, and so owner tokens, out of the log.
        let is_enabled = match &log_target {
            Some(target) => {
                let fields = FieldSet::new(&[], metadata.callsite());
                let level = *metadata.level();
                let record =
                    Metadata::new("log", target, level, None, None, None, fields, Kind::EVENT);
                subscriber.enabled(&record)
            }
            None => subscriber.enabled(metadata),
        };

        if is_enabled {
            let padded: [_; MAX_FIELDS] = array::from_fn(|index| match values.get(index) {
                Some((field, value)) => (field, Some(&**value as &dyn Value)),
                None => (first, None),
            });
            subscriber.event(&Event::new(metadata, &metadata.fields().value_set(&padded)));
        }
    }

    fn push(&mut self, field: &Field, value: impl Value + Send + 'static) {
        self.values.push((field.clone(), Box::new(value)));
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.push(field, field::display(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "log.target" {
            self.log_target = Some(value.to_owned());
        }
        self.push(field, value.to_owned());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value);
    }
}
