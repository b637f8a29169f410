//! Mutants of an exclusive-lock store, each paired with the conformance case that must catch it.

mod acquire;
mod backend;
pub(crate) mod bug;
mod inspect;
mod operations;
mod queue;
mod release;
mod renew;
mod rows;

use backend::BuggyStore;
use bug::Bug;
use lock_core::Capability;
use lock_testkit::Subject;

use super::verdict;

pub(crate) fn subject(bug: Option<Bug>) -> Subject {
    let store = BuggyStore::new(bug);
    let another = store.with_prefix("");
    let neighbour = store.with_prefix("other:");
    Subject::new(store).another(another).neighbour(neighbour).expects([
        Capability::Fencing,
        Capability::FencingFloor,
        Capability::HandOver,
        Capability::Hints,
        Capability::Inspect,
        Capability::Metadata,
        Capability::Queue,
        Capability::ServerClock,
    ])
}

fn assert_caught(bug: Bug, by: &str) {
    super::assert_caught(bug, by, subject);
}

/// Defines one test per entry, written as `test_name: Bug by case;`.
macro_rules! caught {
    ($($test:ident: $bug:ident by $case:ident;)*) => {$(
        #[test]
        fn $test() {
            assert_caught(Bug::$bug, stringify!($case));
        }
    )*};
}

mod extremes;
mod grants;

caught! {
    catches_non_atomic_check_and_set: AcquireChecksFirst
        by e1_bl35_one_of_64_racing_owners_is_granted;
    catches_two_takeovers_of_one_expired_lease: AcquireChecksExpiryFirst
        by e1_bl35_one_of_64_racing_owners_takes_over_an_expired_lease;
    catches_tombstone_checked_too_early: AcquireChecksTombstoneFirst
        by u1_bl18_an_undo_that_races_its_acquisition_frees_the_key;
    catches_token_minted_before_the_grant: AcquireMintsFirst
        by f1_tokens_of_racing_owners_grow_in_the_order_of_their_holds;
    catches_token_minted_after_the_grant: AcquireMintsLater
        by e2_bl17_copies_of_an_attempt_are_one_grant;
    catches_expiry_set_in_a_second_step: AcquireSetsTheTtlLater
        by t1_bl1_a_dropped_request_leaves_no_lock_without_expiry;
    catches_blocking_attempt: AcquireWaits by e1_one_of_two_owners_is_granted;
    catches_old_token_reused_after_expiry: AcquireIgnoresExpiry
        by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    catches_contention_reported_as_an_error: ContentionIsAnError by e1_one_of_two_owners_is_granted;
    catches_failed_attempt_minting_a_token: FailedAttemptMints
        by f1_a_failed_attempt_mints_nothing_for_the_holder;
    catches_failed_attempt_overwriting_metadata: FailedAttemptWritesMetadata
        by e1_a_refused_attempt_changes_nothing;
    catches_failed_attempt_resetting_the_ttl: FailedAttemptSetsTheTtl
        by e1_a_refused_attempt_changes_nothing;
    catches_full_ttl_reported_as_remaining_time: RemainingIsTheTtl
        by t1_the_remaining_time_that_is_reported_is_what_is_left;
    catches_remaining_time_in_the_wrong_unit: RemainingIsInSeconds
        by t1_the_remaining_time_that_is_reported_is_what_is_left;
    catches_rejected_retry_by_the_holder: SameOwnerIsRejected
        by e2_the_same_owner_is_granted_again_with_the_same_token;
    catches_retry_minting_a_new_token: SameOwnerIsAnotherGrant
        by e2_the_same_owner_is_granted_again_with_the_same_token;
    catches_retry_keeping_the_old_expiry: SameOwnerKeepsItsTtl
        by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
    catches_retry_adding_to_the_ttl: SameOwnerAddsTheTtl
        by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
    catches_retry_shortening_the_lease: SameOwnerIsCutShort
        by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;

    catches_ignored_mode: ModesAreIgnored by w3_bl38_modes_are_refused_where_they_are_missing;

    catches_one_owner_per_process: OwnerIsTheProcess by e1_one_of_two_owners_is_granted;
    catches_owners_compared_by_prefix: OwnerByFirstBytes
        by e3_bl4_owners_that_look_alike_are_strangers;
    catches_owners_compared_by_suffix: OwnerByLastBytes
        by e3_bl4_owners_that_look_alike_are_strangers;
    catches_case_insensitive_owners: OwnerFolded by e3_bl4_owners_that_look_alike_are_strangers;
    catches_metadata_compared_as_part_of_the_owner: OwnerIncludesMetadata
        by e3_bl4_metadata_cannot_pass_for_an_owner;
    catches_metadata_mistaken_for_an_owner: MetadataMatchesOwner
        by e3_bl4_metadata_cannot_pass_for_an_owner;

    catches_leases_that_never_expire: LeasesNeverExpire by t1_an_expired_key_is_granted_to_others;
    catches_halved_ttl: TtlHalved by t1_bl11_a_lease_never_ends_early;
    catches_ttl_truncated_to_seconds: TtlInWholeSeconds by t1_bl11_a_lease_never_ends_early;
    catches_subsecond_ttl_that_never_expires: SubsecondTtlNeverExpires
        by t1_bl10_a_submillisecond_ttl_is_rounded_up;
    catches_ttl_overflow: TtlInThirtyTwoBits by t1_the_longest_ttl_is_kept;

    catches_renewal_without_an_owner_check: RenewByAnyone
        by e3_bl2_a_stranger_can_neither_renew_nor_release;
    catches_renewal_checking_the_owner_too_late: RenewSetsTheTtlFirst
        by e3_bl2_a_stranger_can_neither_renew_nor_release;
    catches_renewal_adding_to_the_ttl: RenewAdds by t2_bl8_renewing_often_never_adds_up;
    catches_renewal_without_effect: RenewDoesNothing
        by t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter;
    catches_renewal_that_cannot_shorten: RenewOnlyLengthens
        by t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter;
    catches_renewal_ignoring_its_ttl: RenewKeepsTheFirstTtl
        by t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter;
    catches_renewal_changing_the_token: RenewMints by f1_bf2_renewing_and_repeating_keep_the_token;
    catches_renewal_recreating_a_lease: RenewRecreates
        by t2_bl9_renewing_never_brings_back_an_ended_lease;
    catches_renewal_of_an_expired_lease: RenewIgnoresExpiry
        by t2_bl9_renewing_never_brings_back_an_ended_lease;
    catches_late_renewal_retaking_the_key: RenewChecksThenWrites
        by t2_bw5_a_renewal_that_races_the_release_changes_nothing;
    catches_late_renewal_extending_the_next_holder: RenewChecksThenExtends
        by t2_bw5_a_renewal_that_races_the_release_changes_nothing;
    catches_renewal_briefly_freeing_the_key: RenewDeletesAndWrites
        by t2_a_key_is_never_free_while_its_lease_is_renewed;
    catches_renewal_requiring_the_acquiring_handle: RenewNeedsItsHandle
        by e2_locks_of_one_claim_are_interchangeable;
    catches_loss_reported_as_an_error: LossIsAnError
        by e3_bl2_a_stranger_can_neither_renew_nor_release;

    catches_release_without_an_owner_check: ReleaseByAnyone
        by e3_bl2_a_stranger_can_neither_renew_nor_release;
    catches_release_treating_the_key_as_a_pattern: ReleaseByPattern
        by k1_bl30_awkward_keys_are_all_different;
    catches_non_atomic_compare_and_delete: ReleaseChecksThenDeletes
        by e3_bl14_copies_of_a_release_free_the_key_once;
    catches_release_of_an_expired_lease: ReleaseIgnoresExpiry
        by e3_bl12_a_release_after_expiry_says_not_held;
    catches_release_without_effect: ReleaseFreesNothing by e1_a_released_key_is_granted_to_others;
    catches_release_requiring_the_acquiring_handle: ReleaseNeedsItsHandle
        by u1_undoing_a_grant_frees_the_key;
    catches_release_without_a_signal: ReleaseIsSilent by n1_a_release_wakes_a_waiter_that_listens;
    catches_signal_sent_before_the_release: ReleaseSignalsFirst
        by n1_bp2_a_waiter_that_tries_at_every_signal_is_served;
    catches_not_held_reported_as_an_error: NotHeldIsAnError
        by e3_bl39_releasing_what_was_never_acquired_says_not_held;

    catches_undo_returning_released: UndoReturnsReleased
        by e3_bl39_releasing_what_was_never_acquired_says_not_held;
    catches_undo_resetting_the_fencing_counter: UndoForgetsTheCounter
        by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    catches_missing_tombstone: UndoLeavesNoTombstone by u1_an_undone_owner_can_never_acquire;
    catches_missing_tombstone_on_a_held_key: NoTombstoneWhileHeld
        by u1_an_undo_touches_no_other_owner;
    catches_missing_tombstone_after_expiry: NoTombstoneAfterExpiry
        by e3_bl12_a_release_after_expiry_says_not_held;
    catches_tombstone_replacing_another: OneTombstonePerKey by u1_an_undo_touches_no_other_owner;
    catches_single_use_tombstone: SingleUseTombstone by u1_an_undone_owner_can_never_acquire;
    catches_short_lived_tombstone: TombstoneIsShort by u1_a_tombstone_lasts_for_a_minute;
    catches_tombstone_blocking_every_owner: TombstoneForEveryOwner
        by u1_an_undone_owner_can_never_acquire;

    catches_counter_reset_on_release: CounterResetOnRelease
        by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    catches_counter_reset_on_expiry: CounterResetOnExpiry
        by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    catches_counter_reset_when_idle: CounterForgottenWhenIdle
        by f1_bf3_tokens_grow_over_idle_months;
    catches_token_read_back_from_a_shared_counter: OneCounterForAllKeys
        by f1_bf2_renewing_and_repeating_keep_the_token;
    catches_equal_tokens_within_a_millisecond: TokenIsTheTime
        by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    catches_tokens_without_the_fencing_capability: UndeclaredTokens
        by f1_bf4_without_fencing_there_is_no_token;

    catches_case_insensitive_keys: KeysFolded by k1_bl30_awkward_keys_are_all_different;
    catches_trimmed_leading_whitespace: KeysTrimmedAtStart
        by k1_bl30_awkward_keys_are_all_different;
    catches_trimmed_trailing_whitespace: KeysTrimmedAtEnd by k1_bl30_awkward_keys_are_all_different;
    catches_truncated_keys: KeysTruncated by k1_the_longest_key_works;
    catches_normalised_keys: KeysNormalised by k1_bl30_awkward_keys_are_all_different;
    catches_unescaped_keys: KeysUnescaped by k1_bl30_awkward_keys_are_all_different;
    catches_keys_treated_as_paths: KeysArePaths by k1_bl30_awkward_keys_are_all_different;
    catches_counter_colliding_with_a_user_key: CounterCollidesWithKeys
        by k1_bl30_awkward_keys_are_all_different;
    catches_prefix_ignored_everywhere: PrefixForgotten by k1_bl31_two_prefixes_share_nothing;
    catches_prefix_ignored_by_counters: PrefixForgottenByCounters
        by k1_bl31_two_prefixes_share_nothing;
    catches_prefix_ignored_by_renew: PrefixForgottenByRenew by k1_bl31_two_prefixes_share_nothing;
    catches_prefix_ignored_by_release: PrefixForgottenByRelease
        by k1_bl31_two_prefixes_share_nothing;
    catches_prefix_ignored_by_inspect: PrefixForgottenByInspect
        by k1_bl31_two_prefixes_share_nothing;

    catches_inspect_renewing_the_lease: InspectRenews by i1_inspecting_does_not_keep_a_lease_alive;
    catches_inspect_deleting_the_lease: InspectDeletes
        by i1_inspecting_reports_the_holder_and_changes_nothing;
    catches_inspect_missing_the_holder: InspectFindsNoHolder
        by i1_inspecting_reports_the_holder_and_changes_nothing;
    catches_inspect_reporting_an_expired_lease: InspectIgnoresExpiry
        by i1_inspecting_does_not_keep_a_lease_alive;
    catches_inspect_reporting_the_wrong_owner: InspectReportsTheCaller
        by i1_inspecting_reports_the_holder_and_changes_nothing;
    catches_inspect_mixing_two_holders: InspectReadsTwice
        by i1_what_is_reported_together_is_of_one_holder;
    catches_fingerprint_including_metadata: InspectHashesMetadata
        by i1_bl5_metadata_comes_back_byte_for_byte;
    catches_inspect_counting_no_waiters: InspectCountsNoWaiters
        by i1_inspecting_counts_the_claims_that_wait;
    catches_inspect_counting_former_waiters: InspectCountsFormerWaiters
        by i1_inspecting_counts_the_claims_that_wait;
    catches_missing_inspect_capability: InspectNotExposed
        by bl38_capabilities_are_the_expected_ones;
    catches_dropped_metadata: MetadataDropped by i1_bl5_metadata_comes_back_byte_for_byte;
    catches_truncated_metadata: MetadataTruncated by i1_bl5_metadata_comes_back_byte_for_byte;
    catches_metadata_stored_as_text: MetadataIsText by i1_bl5_metadata_comes_back_byte_for_byte;
    catches_metadata_left_by_an_earlier_holder: MetadataLeftBehind
        by i1_bl5_metadata_comes_back_byte_for_byte;
    catches_owner_token_in_debug_output: DebugShowsTheToken by i1_the_owner_token_is_never_shown;

    catches_missing_hints_capability: HintsNotExposed by bl38_capabilities_are_the_expected_ones;
    catches_subscription_closing_immediately: SubscriptionClosesImmediately
        by n1_a_release_wakes_a_waiter_that_listens;
    catches_listener_registered_too_late: ListenerRegisteredLate
        by n1_a_release_wakes_a_waiter_that_listens;
    catches_listener_never_registered: ListenerNeverRegistered
        by n1_a_release_wakes_a_waiter_that_listens;
    catches_subscriptions_exhausting_the_pool: SubscriptionsExhaustThePool
        by n1_bp4_many_open_subscriptions_leave_the_backend_usable;

    catches_lifo_queue: QueueIsAStack by f1_m3_the_queue_is_served_in_the_order_of_arrival;
    catches_queue_grant_without_a_signal: QueueSendsNoSignal
        by e1_f1_m3_a_release_grants_the_head_of_the_queue;
    catches_queue_grant_without_a_new_token: QueueMintsNothing
        by e1_f1_m3_a_release_grants_the_head_of_the_queue;
    catches_unconfirmed_grant_lasting_the_full_ttl: QueueGrantsForTheWholeTtl
        by m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most;
    catches_confirmation_window_exceeding_the_ttl: QueueGrantsForTheWholeWindow
        by t1_a_queue_grants_a_short_claim_for_no_longer_than_its_ttl;
    catches_one_queue_for_all_keys: OneQueueForAllKeys by m3_every_key_has_its_own_queue;
    catches_missing_queue_capability: QueueNotExposed by bl38_capabilities_are_the_expected_ones;
    catches_queue_capability_varying_by_claim: QueueDependsOnTheClaim
        by bl38_capabilities_never_change;
    catches_subscribe_joining_the_queue: SubscribeEnqueues
        by m3_bp5_only_an_attempt_that_queues_and_listens_takes_a_place;
    catches_queue_entry_tied_to_a_handle: QueueEntryNeedsItsHandle
        by e2_a_place_in_the_queue_belongs_to_the_owner;
    catches_dead_waiter_blocking_the_queue: DeadWaiterStaysAtTheHead
        by m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most;
    catches_release_bypassing_the_queue: ReleaseForgetsTheQueue
        by f1_m3_the_queue_is_served_in_the_order_of_arrival;
    catches_expiry_bypassing_the_queue: ExpiryForgetsTheQueue
        by t1_m3_an_expiry_grants_the_head_of_the_queue;
    catches_undone_waiter_staying_queued: UndoneWaiterStaysQueued
        by u1_m3_bp5_an_undone_waiter_has_left_the_queue;
    catches_retry_losing_its_queue_position: RetryLosesItsPosition
        by f1_m3_the_queue_is_served_in_the_order_of_arrival;
    catches_plain_attempt_joining_the_queue: PlainAttemptEnqueues
        by m3_bp5_only_an_attempt_that_queues_and_listens_takes_a_place;
    catches_confirmation_not_extending_the_lease: ConfirmingKeepsTheWindow
        by t1_e2_a_confirmed_grant_has_its_whole_ttl_and_its_metadata;

    catches_non_atomic_hand_over: HandOverInTwoSteps by e1_a_key_is_never_free_during_a_handover;
    catches_hand_over_by_a_non_owner: HandOverByAnyone by e3_u1_a_stranger_can_hand_nothing_over;
    catches_hand_over_to_an_undone_owner: HandOverToUndoneOwner
        by u1_a_key_is_not_handed_over_to_an_undone_owner;
    catches_failed_hand_over_without_a_tombstone: HandOverLeavesNoTombstone
        by e3_u1_a_stranger_can_hand_nothing_over;
    catches_hand_over_of_an_expired_lease: HandOverIgnoresExpiry
        by t1_e3_an_ended_lease_is_not_handed_over;
    catches_non_idempotent_hand_over: HandOverNotIdempotent
        by e2_f1_a_repeated_handover_is_one_grant;
    catches_repeated_hand_over_shortening_the_lease: RepeatedHandOverShortens
        by e2_a_late_handover_cuts_no_lease_short;
    catches_hand_over_reusing_the_token: HandOverMintsNothing
        by e1_t1_f1_i1_a_handover_gives_the_next_owner_its_whole_claim;
    catches_hand_over_keeping_the_old_expiry: HandOverKeepsTheExpiry
        by e1_t1_f1_i1_a_handover_gives_the_next_owner_its_whole_claim;
    catches_hand_over_dropping_metadata: HandOverDropsMetadata
        by e1_t1_f1_i1_a_handover_gives_the_next_owner_its_whole_claim;
    catches_successor_staying_queued: HandOverKeepsQueueEntry
        by m3_a_handover_passes_over_the_queue_and_reports_others;
    catches_hand_over_hiding_other_waiters: HandOverHidesWaiters
        by m3_a_handover_passes_over_the_queue_and_reports_others;
    catches_missing_hand_over_capability: HandOverNotExposed
        by bl38_capabilities_are_the_expected_ones;

    catches_ignored_floor: FloorIsIgnored by f1_q1_a_grant_heeds_the_floor_of_its_claim;
    catches_floor_applied_to_a_repeated_grant: FloorIsForEveryGrant
        by f1_q1_a_grant_heeds_the_floor_of_its_claim;
    catches_raise_by_a_non_owner: RaiseByAnyone by e3_q1_only_a_holder_can_raise;
    catches_raise_after_expiry: RaiseIgnoresExpiry by e3_q1_only_a_holder_can_raise;
    catches_raise_not_stored: RaiseIsForgotten by f1_q1_a_holder_raises_its_token;
    catches_raise_lowering_the_token: RaiseLowers by f1_t2_q1_raising_changes_nothing_else;
    catches_raise_renewing_the_lease: RaiseRenews by f1_t2_q1_raising_changes_nothing_else;
    catches_unbounded_raise: RaiseIsUnbounded by f1_q1_no_token_is_raised_beyond_the_largest;
    catches_missing_floor_capability: FloorNotExposed by bl38_capabilities_are_the_expected_ones;
}
