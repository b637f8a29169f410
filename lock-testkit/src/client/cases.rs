//! The list of cases of the client suite.
//!
//! The list is the same under every feature set, because a `cfg` in an exported macro would be
//! evaluated in the caller's crate. A case whose feature is off reports itself as skipped.

use super::store::{Store, Verdict};

/// Passes every case to a macro, grouped as `kind family { case, .. }`. The kind names one of the
/// macros below, and the family is the module that defines the cases.
///
/// Exported because `client_conformance!` expands to it in the backend's crate. `xtask` also
/// generates its `cases.txt` from it, to divide the families among the test tiers.
#[doc(hidden)]
#[macro_export]
macro_rules! __client_cases {
    ([$($callback:tt)*] $($arguments:tt)*) => {
        $($callback)*! { $($arguments)*
            asynchronous load {
                a_burst_fails_no_job_and_loses_no_lock,
                revocation_never_harms_the_next_holder,
                many_renewed_locks_are_kept,
            }
            asynchronous faults {
                silent_connections_cost_no_lock,
                distant_readers_keep_their_locks,
                a_blocked_key_delays_no_other_key,
                calls_time_out_while_the_store_is_frozen,
            }
            blocking runtimes {
                the_first_request_after_a_disconnect_succeeds,
                a_closed_connection_excuses_no_loss,
                one_client_serves_many_runtimes,
            }
            blocking renewals {
                renewals_continue_while_the_runtime_is_blocked,
                renewals_continue_among_blocked_requests,
                renewals_continue_among_unpolled_requests,
                renewals_continue_while_the_blocking_pool_is_full,
                renewals_continue_while_the_runtime_is_crowded,
            }
            asynchronous tickets {
                h1_a_ticket_works_once,
                h1_an_expired_ticket_changes_nothing,
            }
            process tickets {
                h1_one_of_many_processes_redeems_a_ticket,
            }
            recipe jobs {
                each_occurrence_runs_once,
                a_crashed_run_is_repeated,
                runs_keep_their_minimum_distance,
                an_overlong_run_ends_before_the_next_begins,
                an_idempotency_key_runs_once,
            }
            recipe leaders {
                one_candidate_leads_and_hands_over,
                observers_see_every_leader,
                l3_an_outage_is_not_reported_as_a_missing_leader,
                l4_a_stopped_follower_leaves_at_once,
            }
            recipe sets {
                s1_a_set_that_times_out_keeps_no_key,
                s1_a_cancelled_set_keeps_no_key,
                s3_losing_a_key_ends_a_waiting_set,
                s3_losing_a_key_ends_the_work_of_a_set,
                sets_never_deadlock,
                a_set_reports_an_outage_as_unavailable,
                a_failed_release_leaves_no_key_of_a_set_held,
            }
            process contention {
                killed_and_stopped_processes_never_share_a_key,
            }
            recipe_process contention {
                killed_and_stopped_processes_never_lead_together,
            }
            recipe_process schedule {
                processes_with_skewed_clocks_run_each_occurrence_once,
            }
        }
    };
}

macro_rules! blocking {
    ($($path:ident)::+) => {
        super::$($path)::+
    };
}

macro_rules! asynchronous {
    ($($path:ident)::+) => {
        |store| store.block_on(super::$($path)::+(store))
    };
}

/// Expands to `$body` if the configuration holds, and otherwise to a case that skips itself.
macro_rules! gated {
    ($cfg:meta, $needs:literal, $body:expr) => {{
        #[cfg($cfg)]
        let body: Body = $body;
        #[cfg(not($cfg))]
        let body: Body = |_| Err(super::store::needs($needs));
        body
    }};
}

macro_rules! recipe {
    ($family:ident::$case:ident) => {
        gated!(feature = "recipes", "the feature `recipes`", asynchronous!(recipes::$family::$case))
    };
}

macro_rules! process {
    // Cases that were added later must not change a third party's list of skips.
    (tickets::$case:ident) => {
        |store| {
            let body = process!(@any tickets::$case);
            body(store).map_err(super::tickets::optional)
        }
    };
    ($family:ident::$case:ident) => {
        process!(@any $family::$case)
    };
    (@any $family:ident::$case:ident) => {
        gated!(
            all(unix, feature = "processes"),
            "Unix and the feature `processes`",
            blocking!(processes::$family::$case)
        )
    };
}

macro_rules! recipe_process {
    ($family:ident::$case:ident) => {
        gated!(
            all(unix, feature = "processes", feature = "recipes"),
            "Unix and the features `processes` and `recipes`",
            blocking!(processes::$family::$case)
        )
    };
}

macro_rules! table {
    ($($kind:ident $family:ident { $($case:ident,)* })*) => {
        &[$($((stringify!($case), $kind!($family::$case)),)*)*]
    };
}

pub(super) type Body = fn(&Store) -> Verdict;

pub(super) const ALL: &[(&str, Body)] = __client_cases!([table]);
