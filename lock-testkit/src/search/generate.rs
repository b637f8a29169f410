//! Generating lists of incidents that shrink well.
//!
//! Users' saved failures are seeds, so they depend on the order in which values are drawn.

use std::iter::zip;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use lock_memory::Verb;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::incident::{Incident, Trouble};
use super::shrink::{OrShorter, SHORT};

const MAX_INCIDENTS: usize = 8;

/// How many incidents are added at most to a case that has a [`Focus`]. More of them find more bugs,
/// but make the runs longer: eight cost a quarter more time than none.
const MAX_EXTRAS: usize = 4;

/// The requests that change the store.
const VERBS: &[Verb] =
    &[Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::HandOver, Verb::WriteValue];

/// The values from which any kind of incident can be made, so that its kind can shrink too.
#[derive(Debug)]
struct Draw {
    at_ms: u64,
    kind: u8,
    /// An index into the keys.
    key: usize,
    replica: usize,
    verb: Verb,
    steps: u32,
    ms: u64,
}

impl Draw {
    const KINDS: u8 = 17;

    /// Makes the incidents, with their duration halved this often. Only an outage has several.
    fn incidents(self, focus: &Focus, halvings: u32, replicas: usize) -> Vec<Incident> {
        let Self { at_ms, kind, key, replica, verb, steps, ms } = self;
        let key = focus.keys[key % focus.keys.len()];
        let ms = ms >> halvings;

        // Turn the kinds that concern a replica into those that stop a key's holder.
        let kind = match kind {
            3..10 if focus.is_exclusive => kind + 7,
            _ => kind,
        };

        // By the time that an outage fails a wait, the replicas that can reach the store have often
        // finished, so code that mishandles the failure meets no rival. Two thirds of the outages
        // therefore cut off all replicas. An outage has no other use for `steps`.
        if kind == 3 && steps >= 3 {
            let outage = |next| Trouble::Outage { replica: (replica + next) % replicas, ms };
            return (0..replicas).map(|next| Incident { at_ms, trouble: outage(next) }).collect();
        }

        // The client absorbs most lost and late messages, so the other kinds get more of the cases.
        let trouble = match kind {
            0..3 => Trouble::Expiry { key },
            3 => Trouble::Outage { replica, ms },
            4 => Trouble::LostResponse { replica, verb },
            5 => Trouble::LateResponse { replica, verb, ms },
            6 => Trouble::LateRequest { replica, verb, ms },
            7 => Trouble::Crash { replica, ms },
            8..10 => Trouble::Pause { replica, ms },
            10..12 => Trouble::HolderCrash { key, steps, ms },
            _ => Trouble::HolderPause { key, steps, ms },
        };
        vec![Incident { at_ms, trouble }]
    }
}

/// The keys on which one case concentrates, as in swarm testing. A bug that takes two incidents on
/// the same key would otherwise become rarer with the square of the number of keys.
#[derive(Clone, Debug)]
struct Focus {
    keys: Vec<&'static str>,
    /// Whether the case has only incidents that concern those keys.
    is_exclusive: bool,
    /// Whether the case has more incidents, to make up for the cases that spare its keys.
    is_longer: bool,
}

impl Focus {
    /// Generates a focus on up to three keys, except for a fifth of the cases.
    fn any(keys: &'static [&'static str]) -> impl Strategy<Value = Self> {
        let few = (vec(select(keys), 1..=3), prop::bool::weighted(0.3));
        let focus = prop::option::weighted(0.8, few).prop_map(move |few| match few {
            Some((few, is_exclusive)) if keys.len() > 1 => {
                Self { keys: few, is_exclusive, is_longer: true }
            }
            _ => Self { keys: keys.to_vec(), is_exclusive: false, is_longer: false },
        });
        focus.no_shrink()
    }
}

pub(super) fn lists(
    keys: &'static [&'static str],
    replicas: usize,
    period: Duration,
    longest_delay: Duration,
) -> impl Strategy<Value = Vec<Incident>> {
    let draw = Arc::new(draw(keys.len(), replicas, period, longest_delay));
    let draws = |lengths: RangeInclusive<usize>| vec(Arc::clone(&draw), lengths);
    let most_extras = (keys.len() - 1).min(MAX_EXTRAS);
    OrShorter {
        lists: lists_of(keys, replicas, draws(0..=MAX_INCIDENTS), draws(0..=most_extras)),
        short_lists: Arc::new(lists_of(keys, replicas, draws(SHORT..=SHORT), draws(0..=0))),
    }
}

fn lists_of<S: Strategy<Value = Vec<Draw>>>(
    keys: &'static [&'static str],
    replicas: usize,
    draws: S,
    extras: S,
) -> impl Strategy<Value = Vec<Incident>> + use<S> {
    // A third of the lists have only shorter incidents, since a long one hides what those do.
    let halvings = prop_oneof![2 => Just(0), 1 => 1..=8_u32].no_shrink();

    // proptest removes incidents first, and then simplifies the rest, which can make more of them
    // needless. These flags start out true, and give it a second chance to remove those.
    let flags = [prop::bool::weighted(1.0); MAX_INCIDENTS];

    let parts = (draws, halvings, extras, flags, Focus::any(keys));
    parts.prop_map(move |(draws, halvings, extras, flags, focus)| {
        let draws = draws.into_iter().chain(extras.into_iter().filter(|_| focus.is_longer));
        let incidents = draws.flat_map(|draw| draw.incidents(&focus, halvings, replicas));
        zip(incidents, flags).filter_map(|(incident, keep)| keep.then_some(incident)).collect()
    })
}

fn draw(
    keys: usize,
    replicas: usize,
    period: Duration,
    longest_delay: Duration,
) -> impl Strategy<Value = Draw> {
    let target = (0..keys, 0..replicas, select(VERBS));
    let draw = (start(period), 0..Draw::KINDS, target, steps(), delay(longest_delay));
    draw.prop_map(|(at_ms, kind, (key, replica, verb), steps, ms)| Draw {
        at_ms,
        kind,
        key,
        replica,
        verb,
        steps,
        ms,
    })
}

/// Generates a time within the period. A quarter of them are spread over all scales, down to zero,
/// for the sake of a service that finishes early.
fn start(period: Duration) -> impl Strategy<Value = u64> {
    let max = millis(period);
    let halvings = prop_oneof![3 => Just(0), 1 => 0..=u64::BITS - max.leading_zeros()];
    // Shrinking the number of halvings would make the time longer.
    (0..=max, halvings.no_shrink()).prop_map(|(ms, halvings)| ms.unbounded_shr(halvings))
}

/// Generates a duration up to `max`. Three quarters exceed half of that, which is about the TTL.
fn delay(max: Duration) -> impl Strategy<Value = u64> {
    (0..=millis(max), 0..=millis(max)).prop_map(|(one, other)| one.max(other))
}

/// Generates a number of steps below 32, and below 4 about half of the time.
fn steps() -> impl Strategy<Value = u32> {
    (0..32_u32, (0..4).no_shrink()).prop_map(|(steps, halvings)| steps >> halvings)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
