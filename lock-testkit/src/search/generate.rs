//! Generating lists of incidents that shrink well.

use std::iter::zip;
use std::time::Duration;

use lock_memory::Verb;
use proptest::prelude::*;
use proptest::sample::select;

use super::incident::{Incident, Trouble};

const MAX_INCIDENTS: usize = 8;

/// The requests that change the store.
const VERBS: &[Verb] =
    &[Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::HandOver, Verb::WriteValue];

pub(super) fn lists(
    keys: &'static [&'static str],
    replicas: usize,
    period: Duration,
    longest_delay: Duration,
) -> impl Strategy<Value = Vec<Incident>> {
    // The client absorbs most lost and late messages, so the other kinds get more of the cases.
    let parts = (select(keys), 0..replicas, select(VERBS), any_scale(period), time(longest_delay));
    let trouble =
        (0..15, parts).prop_map(|(kind, (key, replica, verb, after_ms, ms))| match kind {
            0..3 => Trouble::Expiry { key },
            3 => Trouble::Outage { replica, ms },
            4 => Trouble::LostResponse { replica, verb },
            5 => Trouble::LateResponse { replica, verb, ms },
            6 => Trouble::LateRequest { replica, verb, ms },
            7 => Trouble::Crash { replica, ms },
            8..10 => Trouble::Pause { replica, ms },
            10..12 => Trouble::HolderCrash { key, after_ms, ms },
            _ => Trouble::HolderPause { key, after_ms, ms },
        });

    let incident = (time(period), trouble).prop_map(|(at_ms, trouble)| Incident { at_ms, trouble });
    let incidents = prop::collection::vec(incident, 0..=MAX_INCIDENTS);

    // proptest removes incidents first, and then simplifies the rest, which can make more of them
    // needless. These flags start out true, and give it a second chance to remove those.
    let flags = [prop::bool::weighted(1.0); MAX_INCIDENTS];
    (incidents, flags).prop_map(|(incidents, flags)| {
        zip(incidents, flags).filter_map(|(incident, keep)| keep.then_some(incident)).collect()
    })
}

/// Generates milliseconds up to `max`. Two thirds are spread evenly, and the rest over all scales.
fn time(max: Duration) -> impl Strategy<Value = u64> {
    halved(max, prop_oneof![2 => Just(0), 1 => halvings(max)])
}

/// Generates milliseconds up to `max`, with a few milliseconds as likely as a few seconds.
fn any_scale(max: Duration) -> impl Strategy<Value = u64> {
    halved(max, halvings(max))
}

/// Generates how often to halve a time, up to the number that takes `max` to zero.
fn halvings(max: Duration) -> impl Strategy<Value = u32> {
    0..=u64::BITS - millis(max).leading_zeros()
}

fn halved(max: Duration, halvings: impl Strategy<Value = u32>) -> impl Strategy<Value = u64> {
    // Shrinking the number of halvings would make the time longer.
    (0..=millis(max), halvings.no_shrink()).prop_map(|(ms, halvings)| ms.unbounded_shr(halvings))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
