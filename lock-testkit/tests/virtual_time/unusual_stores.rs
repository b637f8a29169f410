//! Runs the suite on correct but unusual stores: slow ones, ones with coarse clocks or late expiry,
//! and ones without optional traits. Each must pass every case.

use std::time::Duration;

use lock_core::Capability;

use super::stores::assert_passes;
use super::stores::unusual::{self, Quirk};

const HALF_A_SECOND: Duration = Duration::from_millis(500);
const SECOND: Duration = Duration::from_secs(1);

/// Defines one test per entry, written as `test_name: quirk, …;`.
macro_rules! passes {
    ($($test:ident: $($quirk:expr),*;)*) => {$(
        #[test]
        fn $test() {
            assert_passes(stringify!($test), || unusual::subject(&[$($quirk),*]));
        }
    )*};
}

passes! {
    late_expiry: Quirk::Late(HALF_A_SECOND);
    ttls_in_whole_seconds: Quirk::Coarse(SECOND);
    one_second_clock_resolution: Quirk::Ticks(SECOND);
    remaining_times_rounded_down: Quirk::RoundsDown(SECOND);
    no_remaining_times: Quirk::NoRemainingTime;
    few_holders_listed: Quirk::ListsFew(8);
    a_tombstone_after_every_release: Quirk::TombstoneAlways;
    tombstones_keyed_by_owner_only: Quirk::TombstonePerOwner;
    narrow_ttl_range_and_short_keys: Quirk::Narrow(SECOND, SECOND * 300);
    round_trip_of_600_ms: Quirk::Slow(Duration::from_millis(600));
    closes_idle_connections: Quirk::ClosesIdle(SECOND), Quirk::Slow(HALF_A_SECOND / 50);
    // On a slow machine, the unit of time becomes this long.
    time_unit_of_30_seconds: Quirk::Unit(SECOND * 30);
    time_unit_that_does_not_divide_evenly: Quirk::Narrow(SECOND, Duration::from_millis(299_999));
}

#[test]
fn no_optional_trait() {
    let lacks = Capability::EVERY.iter().map(|one| Quirk::Lacks(*one));
    let quirks: Vec<_> = lacks.chain([Quirk::NoBatches]).collect();
    assert_passes("no optional trait", move || unusual::subject(&quirks));
}
