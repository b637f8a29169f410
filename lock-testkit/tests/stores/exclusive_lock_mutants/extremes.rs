//! Mutants that need unusual keys, several keys per owner, boundary values or scale to be caught.

use super::{Bug, assert_caught};

caught! {
    catches_case_insensitive_renewal: RenewFoldsTheKey
        by k1_bl30_renewing_one_key_leaves_all_others_alone;
    catches_inspect_trimming_the_key: InspectTrimsTheKey
        by k1_i1_inspecting_one_key_reports_its_own_holder_and_note;
    catches_case_insensitive_metadata_lookup: MetadataKeysFolded
        by k1_i1_inspecting_one_key_reports_its_own_holder_and_note;
    catches_case_insensitive_counters: CountersFolded
        by k1_f1_a_grant_of_one_key_changes_the_token_of_no_other;
    catches_case_insensitive_tombstone_lookup: TombstonesFoldedWhenRead
        by k1_u1_an_undo_is_remembered_for_every_key;
    catches_missing_tombstone_for_long_keys: LongKeysLeaveNoTombstone
        by k1_the_longest_keys_work_with_every_verb;
    catches_truncated_channel_names: ListeningTruncatesTheKey
        by k1_the_longest_keys_work_with_every_verb;
    catches_case_insensitive_channel_names: ListeningFoldsTheKey
        by k1_n1_a_release_is_reported_to_those_who_listen_for_that_key;
    catches_queue_ignoring_long_keys: QueueForgetsLongKeys
        by k1_the_longest_keys_work_with_every_verb;
    catches_case_insensitive_queues: QueueFoldsTheKey
        by k1_m3_every_key_has_its_own_queue_whatever_it_looks_like;
    catches_hand_over_trimming_the_key: HandOverTrimsTheKey
        by k1_e3_handing_one_key_over_leaves_all_others_alone;
    catches_raise_normalising_the_key: RaiseNormalisesTheKey
        by k1_q1_every_key_has_its_own_floor_and_is_raised_alone;
    catches_tombstone_colliding_with_a_user_key: TombstoneCollidesWithKeys
        by k1_bl30_keys_that_look_like_rows_of_the_store_are_free;
    catches_queue_colliding_with_a_user_key: QueueCollidesWithKeys
        by k1_bl30_keys_that_look_like_rows_of_the_store_are_free;

    catches_one_lease_per_owner: OneLeasePerOwner by k1_e1_one_owner_can_hold_many_keys;
    catches_renewal_affecting_the_owners_other_keys: RenewByOwner
        by k1_t2_a_renewal_is_of_one_key_of_its_owner;
    catches_release_affecting_the_owners_other_keys: ReleaseByOwner
        by k1_e3_a_release_frees_one_key_of_its_owner;
    catches_undo_affecting_the_owners_other_keys: UndoFreesEverything
        by k1_u1_an_undo_spares_the_other_keys_of_its_owner;
    catches_tombstone_blocking_renewals_of_other_keys: TombstoneStopsRenewals
        by k1_u1_an_undo_spares_the_other_keys_of_its_owner;
    catches_tombstone_blocking_releases_of_other_keys: TombstoneStopsReleases
        by k1_u1_an_undo_spares_the_other_keys_of_its_owner;
    catches_metadata_stored_per_owner: MetadataPerOwner
        by k1_i1_every_key_of_an_owner_has_its_own_note;
    catches_raise_affecting_the_owners_other_keys: RaiseByOwner
        by k1_f1_every_key_of_an_owner_has_its_own_token;
    catches_one_queue_entry_per_owner: OneQueueEntryPerOwner
        by k1_m3_an_owner_has_a_place_in_each_queue;
    catches_one_listener_per_owner: OneListenerPerOwner by k1_n1_an_owner_can_listen_for_many_keys;
    catches_grant_dequeuing_from_other_keys: GrantLeavesEveryQueue
        by k1_m3_an_owner_keeps_its_place_while_it_uses_another_key;
    catches_release_dequeuing_from_other_keys: ReleaseLeavesEveryQueue
        by k1_m3_an_owner_keeps_its_place_while_it_uses_another_key;
    catches_hand_over_affecting_the_owners_other_keys: HandOverGivesEverything
        by k1_e1_a_handover_is_of_one_key_of_its_owner;
    catches_hand_over_dequeuing_from_other_keys: HandOverLeavesEveryQueue
        by k1_m3_a_handover_keeps_the_next_owners_place_elsewhere;

    catches_renewal_ttl_truncated_to_seconds: RenewInWholeSeconds
        by t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it;
    catches_renewal_ttl_overflow: RenewInThirtyTwoBits
        by t2_bl6_renewing_replaces_the_longest_ttl_by_a_short_one;
    catches_hand_over_ttl_truncated_to_seconds: HandOverInWholeSeconds
        by t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it;
    catches_subsecond_renewal_that_never_expires: SubsecondRenewalNeverExpires
        by t1_bl10_the_shortest_ttl_ends_whatever_granted_it;
    catches_hand_over_ttl_overflow: HandOverInThirtyTwoBits
        by t1_the_longest_ttl_is_kept_whatever_granted_it;
    catches_remaining_time_overflow: InspectInThirtyTwoBits
        by t1_the_longest_ttl_is_kept_whatever_granted_it;
    catches_queue_truncating_metadata: QueueTruncatesMetadata
        by i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it;
    catches_queue_keeping_old_metadata: QueueKeepsOldMetadata
        by i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it;
    catches_hand_over_truncating_metadata: HandOverTruncatesMetadata
        by i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it;
    catches_hand_over_keeping_old_metadata: HandOverKeepsOldMetadata
        by i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it;
    catches_all_zero_owner_treated_as_absent: ZeroOwnerMeansFree
        by e3_owners_of_equal_bits_are_owners_like_others;
    catches_floor_repeating_the_last_token: FloorRepeatsTheLastToken
        by f1_q1_a_floor_that_is_reached_already_changes_nothing;
    catches_error_for_a_floor_far_ahead: FloorFarAheadIsAnError
        by f1_q1_a_floor_far_ahead_uses_no_numbers_up;
    catches_floor_lowering_the_token: FloorIsTheToken
        by f1_q1_a_floor_that_is_reached_already_changes_nothing;
    catches_floating_point_counter: CounterIsAFloat by f1_q1_a_raise_to_the_largest_leaves_a_number;
    catches_raise_rejecting_the_maximum: RaiseStopsShort
        by f1_q1_a_raise_to_the_largest_leaves_a_number;

    catches_evicted_leases: LeasesAreCapped by e1_2000_leases_at_once_are_all_kept;
    catches_evicted_tombstones: TombstonesAreCapped
        by u1_an_undone_owner_of_each_of_200_keys_is_remembered;
    catches_cap_on_tombstones_per_key: TombstonesPerKeyAreCapped
        by u1_500_undone_owners_of_one_key_are_all_remembered;
    catches_cap_on_renewals: RenewalsAreCapped by t2_bl8_200_renewals_leave_one_ttl_and_one_token;
    catches_cap_on_waiters: WaitersAreCapped by m3_100_waiters_are_served_in_the_order_of_arrival;
    catches_undone_waiters_staying_in_a_long_queue: LongQueuesKeepUndoneWaiters
        by u1_bp5_100_waiters_that_leave_are_in_nobodys_way;
    catches_queue_positions_sorted_as_text: QueueSortedAsText
        by m3_100_waiters_are_served_in_the_order_of_arrival;
    catches_cap_on_listeners: ListenersAreCapped
        by n1_bp4_100_that_listen_for_one_key_hear_of_its_release;
}
