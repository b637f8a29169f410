//! The gauge of the oldest lock that is still held.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use lock_core::observe::{AcquireOutcome, Event, EventKind};
use metrics::{Gauge, Label, gauge};

use crate::catalogue::{OLDEST_HOLD, common_labels, timestamp};

/// Tracks when each hold started. Holds that were acquired on standby are left out, since a leader
/// would always be the oldest.
#[derive(Default)]
pub(crate) struct Holds {
    /// The clients that hold a lock, by ID.
    clients: HashMap<u64, Client>,
    /// One entry for each provider and client name, which several clients can share.
    series: Vec<Series>,
    /// Numbers the holds in the order in which they started.
    next: u64,
}

struct Client {
    series: usize,
    /// The number of each hold, by the ID of its events.
    holds: HashMap<u64, u64>,
}

struct Series {
    labels: Vec<Label>,
    gauge: Gauge,
    starts: BTreeMap<u64, SystemTime>,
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
        let client = self.clients.entry(event.client_id()).or_insert_with(|| Client {
            series: find_or_add(&mut self.series, event),
            holds: HashMap::new(),
        });
        self.next += 1;
        client.holds.insert(id, self.next);
        let series = &mut self.series[client.series];
        series.starts.insert(self.next, SystemTime::now());
        series.publish();
    }

    fn end(&mut self, event: &Event, id: u64) {
        let Some(client) = self.clients.get_mut(&event.client_id()) else { return };
        let (series, counts) = (&mut self.series[client.series], event.counts());
        if let Some(number) = client.holds.remove(&id) {
            series.starts.remove(&number);
        }
        // The end of a hold was probably dropped. Forget them all rather than show it forever.
        if counts.events_dropped > 0 && client.holds.len() > counts.held {
            for (_, number) in client.holds.drain() {
                series.starts.remove(&number);
            }
        }
        series.publish();
        if client.holds.is_empty() {
            self.clients.remove(&event.client_id());
        }
    }
}

fn find_or_add(all: &mut Vec<Series>, event: &Event) -> usize {
    let values = [event.provider(), event.client().unwrap_or_default()];
    let found = all.iter().position(|series| series.labels.iter().map(Label::value).eq(values));
    found.unwrap_or_else(|| {
        let labels = common_labels(event);
        let gauge = gauge!(OLDEST_HOLD, labels.clone());
        all.push(Series { labels, gauge, starts: BTreeMap::new() });
        all.len() - 1
    })
}

impl Series {
    fn publish(&self) {
        self.gauge.set(self.starts.values().next().copied().map_or(0.0, timestamp));
    }
}
