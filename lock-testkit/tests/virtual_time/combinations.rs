//! The suite never fails a correct store, whatever its capabilities, hooks and latency.

use std::time::Duration;

use fastrand::Rng;
use lock_core::Capability;

use super::stores::failures;
use super::stores::unusual::{self, Hook, Quirk};

/// The number of combinations per test. `LOCK_TESTKIT_SEED` selects other ones.
const COMBINATIONS: u64 = 8;

const HOOKS: [Hook; 8] = [
    Hook::Another,
    Hook::Neighbour,
    Hook::Expire,
    Hook::Cut,
    Hook::Mute,
    Hook::Refuse,
    Hook::Deny,
    Hook::Stall,
];

const QUIRKS: [Quirk; 7] = [
    // The longest TTL limits the unit, as it does on a quorum.
    Quirk::Narrow(Duration::from_millis(1), Duration::from_secs(60)),
    // The unit of a rerun after a three-second stall.
    Quirk::Unit(Duration::from_secs(30)),
    Quirk::Late(Duration::from_millis(500)),
    Quirk::Coarse(Duration::from_secs(1)),
    Quirk::NoRemainingTime,
    Quirk::TombstoneAlways,
    Quirk::TombstonePerOwner,
];

/// Draws each capability and hook independently, and takes the round-trip times in turn.
fn combination(seed: u64, round_trips_ms: &[u64]) -> Vec<Quirk> {
    let mut rng = Rng::with_seed(seed);
    let round_trip = round_trips_ms[usize::try_from(seed % round_trips_ms.len() as u64).unwrap()];
    let round_trip = Duration::from_millis(round_trip);
    let mut quirks = vec![Quirk::Slow(round_trip)];
    if !round_trip.is_zero() && rng.u8(..4) > 0 {
        // Real time uses half a second for a fast store, and ten round trips for a slow one.
        let unit = round_trip * rng.choice([5, 10, 15]).unwrap();
        quirks.push(Quirk::Unit(unit.max(Duration::from_millis(500))));
    }
    if rng.bool() {
        quirks.push(rng.choice(QUIRKS).unwrap());
    }
    let optional = Capability::EVERY.iter().map(|one| Quirk::Lacks(*one)).chain([Quirk::NoBatches]);
    quirks.extend(optional.filter(|_| rng.u8(..3) == 0));
    let mut hooks = HOOKS.to_vec();
    if rng.bool() {
        quirks.push(Quirk::Independent);
        hooks.extend([Hook::Plant, Hook::LoseData, Hook::Count]);
    }
    quirks.extend(hooks.into_iter().filter(|_| rng.u8(..3) > 0).map(Quirk::Has));
    quirks
}

fn assert_all_pass(round_trips_ms: &[u64]) {
    let first = std::env::var("LOCK_TESTKIT_SEED").ok().filter(|seed| !seed.is_empty());
    let first: u64 = first.map_or(0, |seed| seed.parse().unwrap());
    let mut failed = Vec::new();
    for seed in (0..COMBINATIONS).map(|number| first.wrapping_add(number)) {
        let quirks = combination(seed, round_trips_ms);
        let described = format!("seed {seed}, {quirks:?}");
        let cases = failures("combination", move || unusual::subject(&quirks));
        failed.extend((!cases.is_empty()).then(|| format!("{described}:\n{}", cases.join("\n"))));
    }
    assert!(failed.is_empty(), "correct stores fail the suite:\n{}", failed.join("\n\n"));
}

#[test]
fn stores_without_latency_pass() {
    assert_all_pass(&[0]);
}

#[test]
fn nearby_stores_pass() {
    assert_all_pass(&[2, 10, 30, 50]);
}

#[test]
fn distant_stores_pass() {
    // From two seconds on, waiters can starve in the queue. See "Slow links" in the manual.
    assert_all_pass(&[100, 250, 400, 600, 650, 750, 1_000, 1_900]);
}
