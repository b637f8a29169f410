//! The model checks: properties that must hold, and mutants that must be caught.
//!
//! Plain `cargo test` checks the small models, which take seconds without optimization and catch
//! every mutant. `cargo xtask test model` also checks the large ones.

use stateright::{Checker, Model};

use super::{Mutant, World};

/// Asserts that the properties hold in every reachable state, and returns the number of states.
#[allow(clippy::print_stdout, reason = "reports the number of states")]
fn holds(world: World) -> usize {
    let what = format!("{world:?}");
    let checker = world.checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    println!("{} states of {what}", checker.unique_state_count());
    checker.unique_state_count()
}

/// Searches for a violation and returns its description.
///
/// The search is depth-first, which finds one within a few hundred states.
fn fails(world: World) -> &'static str {
    let checker = world.checker().threads(1).spawn_dfs().join();
    let path = checker.discovery("nothing goes wrong").expect("the mutant was not caught");
    path.last_state().violation.expect("the final state has a violation")
}

const SAME_TOKEN: &str = "two acquisitions have the same token";
const TWO_HOLDERS: &str = "two clients rely on the lock concurrently";

fn timed(nodes: usize, horizon: u8) -> World {
    World { horizon: Some(horizon), ..World::new(nodes, 2) }
}

fn readers(readers: usize, clients: usize) -> World {
    World { readers, ..World::new(3, clients) }
}

/// Covers F1, Q1.
#[test]
fn tokens_are_unique_and_increase() {
    assert!(holds(World::new(3, 2)) > 1_000);
    assert!(holds(World { proposals: true, ..World::new(3, 2) }) > 1_000);
    assert!(holds(World { give_up: 1, ..World::new(2, 2) }) > 1_000);
}

/// Covers E1, Q1.
#[test]
fn lock_is_mutually_exclusive() {
    assert!(holds(timed(2, 3)) > 10_000);
}

/// Covers M1, F1, Q1.
#[test]
fn reader_and_writer_tokens_increase() {
    assert!(holds(readers(1, 2)) > 1_000);
}

/// Covers E1, U1.
#[test]
fn retried_claim_leaves_nothing_behind() {
    assert!(holds(World { attempts: 2, ..World::new(3, 1) }) > 1_000);
}

/// A renewal can overtake the request that raises a node's token, while another node fails.
///
/// Covers F1, Q1.
#[test]
fn renewal_keeps_the_token_while_a_node_is_raised() {
    assert!(holds(World { skewed: true, attempts: 1, give_up: 1, ..World::new(3, 1) }) > 1_000);
}

/// Covers F1, Q1.
#[test]
fn detects_data_loss_without_a_token_floor() {
    assert_eq!(fails(World { forget: 1, ..World::new(3, 2) }), SAME_TOKEN);
}

/// Covers E1, Q1.
#[test]
fn data_loss_breaks_exclusion_as_documented() {
    assert_eq!(fails(World { forget: 1, ..timed(3, 3) }), TWO_HOLDERS);
}

/// Covers F1, Q1.
#[test]
fn detects_a_skipped_agreement_round() {
    let world = World { proposals: true, ..World::new(3, 2) };
    assert_eq!(fails(world.with(Mutant::OneRoundOfMaxima)), SAME_TOKEN);
}

/// Covers F1, Q1.
#[test]
fn detects_a_raise_by_a_non_holder() {
    assert_eq!(fails(World::new(2, 2).with(Mutant::RaisesAreNotStrict)), SAME_TOKEN);
}

/// Covers F1, Q1.
#[test]
fn detects_a_forgotten_reader_raise() {
    let world = World { give_up: 1, ..readers(1, 2) };
    assert_eq!(fails(world.with(Mutant::RaisesOfReadersAreForgotten)), SAME_TOKEN);
}

/// Covers E1, Q1, B-Q6.
#[test]
fn detects_a_lease_measured_from_the_response() {
    assert_eq!(fails(timed(1, 3).with(Mutant::DeadlineFromTheResponse)), TWO_HOLDERS);
}

/// Covers G1, G6.
#[test]
fn overlapping_renewals_each_count_from_their_own_request() {
    let world = World { overlaps: true, ..timed(1, 4) };
    assert!(holds(world.clone()) > 1_000);
    assert_eq!(fails(world.with(Mutant::DeadlineFromTheRetry)), TWO_HOLDERS);
}

/// Covers E1, Q1, B-Q8.
#[test]
fn detects_renewal_by_one_node() {
    assert_eq!(fails(timed(2, 3).with(Mutant::RenewedByOneNode)), TWO_HOLDERS);
}

/// Covers E1, Q1.
#[test]
fn detects_a_missing_drift_margin() {
    assert_eq!(fails(timed(1, 3).with(Mutant::NoMarginForDrift)), TWO_HOLDERS);
}

/// Covers M1, Q1.
#[test]
fn detects_readers_overlapping_a_writer() {
    let world = World { readers: 1, ..timed(3, 3) };
    assert_eq!(fails(world.clone().with(Mutant::ReadersIgnoreWriters)), TWO_HOLDERS);
    assert_eq!(fails(world.with(Mutant::WritersIgnoreReaders)), TWO_HOLDERS);
}

/// The models that plain `cargo test` skips.
mod large {
    use super::*;

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn tokens_are_unique_and_increase_on_3_nodes() {
        assert!(holds(World { give_up: 1, ..World::new(3, 2) }) > 1_000);
        assert!(holds(World { give_up: 1, proposals: true, ..World::new(3, 2) }) > 1_000);
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn tokens_are_unique_and_increase_on_an_even_number_of_nodes() {
        holds(World::new(2, 3));
        holds(World { proposals: true, ..World::new(2, 3) });
        holds(World { give_up: 1, ..World::new(4, 2) });
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn tokens_are_unique_and_increase_on_5_nodes() {
        assert!(holds(World { give_up: 1, ..World::new(5, 2) }) > 100_000);
        assert!(holds(World { proposals: true, ..World::new(5, 2) }) > 1_000_000);
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn tokens_are_unique_and_increase_over_3_acquisitions() {
        assert!(holds(World::new(3, 3)) > 1_000_000);
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn duplicate_requests_are_harmless() {
        holds(World { repeats: true, ..World::new(3, 2) });
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn data_loss_is_harmless_if_time_is_a_floor() {
        holds(World { forget: 1, time_is_a_floor: true, ..World::new(3, 2) });
    }

    /// Covers E1, U1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn retried_claims_leave_nothing_behind() {
        assert!(holds(World { attempts: 2, give_up: 1, ..World::new(3, 1) }) > 10_000);
        assert!(holds(World { attempts: 1, ..World::new(2, 2) }) > 10_000);
    }

    /// Covers E1, U1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn claims_that_time_out_twice_leave_nothing_behind() {
        assert!(holds(World { attempts: 2, give_up: 2, ..World::new(3, 1) }) > 100_000);
        assert!(holds(World { attempts: 1, give_up: 1, ..World::new(2, 2) }) > 1_000_000);
    }

    /// Covers F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn renewal_keeps_the_token_despite_two_timeouts() {
        let world = World { skewed: true, attempts: 1, give_up: 2, ..World::new(3, 1) };
        assert!(holds(world) > 100_000);
    }

    /// A delayed rollback of one attempt must not release the next.
    ///
    /// Covers E1, U1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn late_undo_cannot_release_the_next_attempt() {
        let world = World { attempts: 2, give_up: 1, first_alone: true, ..World::new(2, 2) };
        assert!(holds(world) > 1_000_000);
    }

    /// Covers E1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn lock_is_mutually_exclusive_on_3_nodes() {
        holds(timed(3, 3));
        assert!(holds(timed(3, 4)) > 1_000_000);
    }

    /// Covers G1, G6, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn overlapping_renewals_are_safe_on_2_nodes() {
        assert!(holds(World { overlaps: true, ..timed(2, 3) }) > 10_000);
    }

    /// Covers M1, F1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn tokens_increase_between_readers_and_a_writer() {
        assert!(holds(World { give_up: 1, ..readers(1, 2) }) > 1_000);
        assert!(holds(World { attempts: 1, readers: 1, ..World::new(2, 2) }) > 10_000);
        assert!(holds(readers(2, 3)) > 1_000_000);
    }

    /// Covers M1, Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn writer_never_overlaps_two_readers() {
        assert!(holds(World { readers: 2, clients: 3, renews: false, ..timed(3, 3) }) > 1_000_000);
        assert!(holds(World { readers: 1, ..timed(3, 3) }) > 100_000);
    }

    /// The small models would miss a bug that needs three nodes or clients to appear.
    ///
    /// Covers Q1.
    #[test]
    #[ignore = "takes long without optimization: `cargo xtask test model`"]
    fn detects_mutants_on_3_nodes() {
        let tokens = World { give_up: 1, ..World::new(3, 2) };
        for (world, mutant) in [
            (World { proposals: true, ..World::new(3, 3) }, Mutant::OneRoundOfMaxima),
            (tokens, Mutant::RaisesAreNotStrict),
            (timed(3, 3), Mutant::DeadlineFromTheResponse),
            (timed(3, 3), Mutant::RenewedByOneNode),
            (timed(3, 3), Mutant::NoMarginForDrift),
        ] {
            fails(world.with(mutant));
        }
    }
}
