//! The gauge of the oldest lock that is still held.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard};
use std::time::SystemTime;

use lock_core::__private::locked;
use lock_core::observe::{AcquireOutcome, Event, EventKind};
use metrics::Label;

use crate::catalogue::{OLDEST_HOLD, common_labels, timestamp};
use crate::recorders::Gauge;

/// One entry for each provider and client name. Clients with separate observers can have the same
/// labels, and would overwrite each other's values if the observers did not share this.
static SERIES: Mutex<Vec<Series>> = Mutex::new(Vec::new());

/// Tracks the holds that one observer has seen start. Those that were acquired on standby are left
/// out, since a leader would always be the oldest.
#[derive(Default)]
pub(crate) struct Holds {
    /// The clients that hold a lock, by ID.
    clients: HashMap<u64, Client>,
}

struct Client {
    series: usize,
    /// The number of each hold, by the ID of its events.
    holds: HashMap<u64, u64>,
}

struct Series {
    labels: Vec<Label>,
    starts: BTreeMap<u64, SystemTime>,
    /// Numbers the holds in the order in which they started.
    next: u64,
}

impl Holds {
    pub(crate) fn record(&mut self, event: &Event) {
        let Some(id) = event.id() else { return };
        match event.kind() {
            EventKind::AcquireEnded {
                outcome: AcquireOutcome::Acquired { .. },
                standby: false,
                ..
            }
            | EventKind::HoldStarted { resumed: true, .. } => self.start(event, id),
            EventKind::HoldEnded { .. } => self.end(event, id),
            _ => {}
        }
    }

    fn start(&mut self, event: &Event, id: u64) {
        let mut all = all_series();
        let client = self.clients.entry(event.client_id()).or_insert_with(|| Client {
            series: find_or_add(&mut all, event),
            holds: HashMap::new(),
        });
        let series = &mut all[client.series];
        series.next += 1;
        client.holds.insert(id, series.next);
        series.starts.insert(series.next, SystemTime::now());
        series.publish();
    }

    fn end(&mut self, event: &Event, id: u64) {
        let Some(client) = self.clients.get_mut(&event.client_id()) else { return };
        let series = &mut all_series()[client.series];
        let counts = event.counts();
        if let Some(number) = client.holds.remove(&id) {
            series.starts.remove(&number);
        }

        // The end of a hold was probably dropped. Forget them all rather than show it forever.
        if counts.events_dropped > 0 && client.holds.len() > counts.held {
            client.forget(series);
        }

        series.publish();
        if client.holds.is_empty() {
            self.clients.remove(&event.client_id());
        }
    }
}

/// Nothing could report the end of these holds any more.
impl Drop for Holds {
    fn drop(&mut self) {
        for client in self.clients.values_mut() {
            let series = &mut all_series()[client.series];
            client.forget(series);
            series.publish();
        }
    }
}

impl Client {
    fn forget(&mut self, series: &mut Series) {
        for (_, number) in self.holds.drain() {
            series.starts.remove(&number);
        }
    }
}

fn all_series() -> MutexGuard<'static, Vec<Series>> {
    locked(&SERIES)
}

fn find_or_add(all: &mut Vec<Series>, event: &Event) -> usize {
    let values = [event.provider(), event.client().unwrap_or_default()];
    let found = all.iter().position(|series| series.labels.iter().map(Label::value).eq(values));
    found.unwrap_or_else(|| {
        all.push(Series { labels: common_labels(event), starts: BTreeMap::new(), next: 0 });
        all.len() - 1
    })
}

impl Series {
    fn publish(&self) {
        let oldest = self.starts.values().next().copied().map_or(0.0, timestamp);
        Gauge::register(OLDEST_HOLD, self.labels.clone()).set(oldest);
    }
}
