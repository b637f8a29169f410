//! Maps each bug of the exclusive-lock store to the case that catches it.

use super::bug::Bug;
use super::subject;
use crate::stores::assert_caught;

caught! {
    E1 {
        ReadThenWrite by e1_bl35_one_of_64_racing_owners_is_granted;
        WindowNotExclusive by e1_f1_m3_a_release_grants_the_head_of_the_queue;
    }
    E2 {
        HandOverNotRepeatable by e2_f1_a_repeated_handover_is_one_grant;
        LeaseIdInProvider by e2_the_same_owner_is_granted_again_with_the_same_token;
        RepeatKeepsExpiry by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
        RepeatShortens by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
        RepeatedHandOverShortens by e2_a_late_handover_cuts_no_lease_short;
    }
    E3 {
        HandOverAfterExpiry by t1_e3_an_ended_lease_is_not_handed_over;
        OwnerCollation by e3_bl4_owners_that_look_alike_are_strangers;
        ReleaseByFormerOwner by e1_e3_every_kind_of_grant_belongs_to_its_owner_alone;
        ReleaseReadsFirst by e3_bl14_copies_of_a_release_free_the_key_once;
    }
    F1 {
        ClockReadOnce by f1_r5_tokens_grow_after_the_store_has_lost_its_data;
        ConfirmMintsToken by f1_i1_confirming_a_grant_of_the_queue_keeps_its_token;
        CounterOnly by f1_r5_tokens_grow_after_the_store_has_lost_its_data;
        FloorRaisesGrant by f1_q1_a_grant_heeds_the_floor_of_its_claim;
        RaiseLowers by f1_t2_q1_raising_changes_nothing_else;
        RaiseNotRemembered by f1_q1_a_holder_raises_its_token;
        RaiseUnbounded by f1_q1_no_token_is_raised_beyond_the_largest;
        SequenceCache by e1_f1_holds_of_16_workers_never_overlap_and_tokens_grow;
        TokenIsTimeAlone by f1_q1_a_grant_heeds_the_floor_of_its_claim;
    }
    G5 {
        PoolLeaks by n1_g5_bp4_nothing_stays_in_use_when_all_has_ended;
    }
    I1 {
        ForeignHasToken by x1_i1_a_foreign_holder_is_marked_as_foreign;
        ForeignUnmarked by x1_i1_a_foreign_holder_is_marked_as_foreign;
        HandOverKeepsMetadata by i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it;
        InspectCache by i1_every_provider_reports_the_current_holder;
        InspectExpiredLease by i1_inspecting_does_not_keep_a_lease_alive;
        InspectServesQueue by i1_m3_inspecting_an_ended_lease_grants_nothing;
    }
    K1 {
        KeyTruncated by k1_the_longest_key_works;
        KeyIsRange by k1_bl30_awkward_keys_are_all_different;
        QueueWithoutPrefix by k1_m3_two_prefixes_share_no_queue;
        TrailingSpaces by k1_bl30_awkward_keys_are_all_different;
    }
    M3 {
        RetryLosesPlace by m3_100_waiters_are_served_in_the_order_of_arrival;
        ExpiryForgetsQueue by t1_m3_an_expiry_grants_the_head_of_the_queue;
        HandOverInTwoSteps by m3_a_handover_passes_over_the_queue_and_reports_others;
        HandOverKeepsPlace by m3_e1_the_next_owner_of_a_hand_over_has_left_the_queue;
        LapsedKeepsPlace by m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most;
        OnlyLocalWaitersReported by random_schedules_match_the_model;
        PlaceWithoutSubscription by m3_bp5_only_an_attempt_that_queues_and_listens_takes_a_place;
        QueueSortedByTime by random_schedules_match_the_model;
        QueueInProvider by m3_100_waiters_are_served_in_the_order_of_arrival;
        RejectionStrandsQueue by m3_u1_a_refused_hand_over_serves_the_queue;
        ReleaseKeepsPlace by u1_m3_bp5_an_undone_waiter_has_left_the_queue;
        WindowIsWholeTtl by m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most;
    }
    N1 {
        CutLeaksListener by n1_g5_bp4_nothing_stays_in_use_when_all_has_ended;
        DeadAfterCut by n1_r41_a_waiter_hears_again_after_a_cut;
        ReleaseKeepsSubscription by n1_u1_the_undo_of_a_waiter_ends_its_subscription;
        SubscriptionLeaks by n1_g5_bp4_nothing_stays_in_use_when_all_has_ended;
    }
    T1 {
        ExpiryInSeconds by t1_bl11_a_lease_never_ends_early;
        HandOverKeepsOldTtl by t1_bl10_the_shortest_ttl_ends_whatever_granted_it;
        LeaseBoundToConnection by t1_w3_r14_a_provider_works_again_after_a_cut;
        LocalClock by t1_bl11_a_lease_never_ends_early;
        TimerOutlivesConfirmation by t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it;
        TtlOf32Bits by t1_the_longest_ttl_is_kept;
        WindowIgnoresShortTtl by t1_a_queue_grants_a_short_claim_for_no_longer_than_its_ttl;
    }
    T2 {
        RenewOnlyExtends by t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter;
        RenewRecreates by t2_bl6_a_guard_renews_by_hand;
        RenewRevives by t2_bl9_renewing_never_brings_back_an_ended_lease;
    }
    U1 {
        DetachedRequest by u1_a_request_dropped_while_it_hangs_is_undone;
        EnqueueSkipsTombstone by u1_m3_every_verb_that_acquires_refuses_an_undone_owner;
        HandOverLeavesNoTombstone by e3_u1_a_stranger_can_hand_nothing_over;
        HandOverSkipsTombstone by u1_a_key_is_not_handed_over_to_an_undone_owner;
        NoTombstoneWhenHeld by u1_an_undo_touches_no_other_owner;
        OneTombstonePerKey by u1_an_undo_touches_no_other_owner;
        ResentAfterCut by u1_r14_a_cut_request_does_not_outlive_its_tombstone;
        TombstoneExpiresWithTtl by u1_a_tombstone_lasts_for_a_minute;
        TombstoneInProvider by u1_an_owner_token_that_was_undone_is_refused;
        TombstoneReadFirst by u1_bl18_an_undo_that_races_its_acquisition_frees_the_key;
    }
    W3 {
        CauseDropped by w3_r14_a_cut_attempt_reports_truly_what_it_did;
        CutIsContention by w3_r14_a_cut_attempt_reports_truly_what_it_did;
        CutSaysNotApplied by w3_r14_a_cut_attempt_reports_truly_what_it_did;
        LossIsError by w3_r14_a_cut_attempt_reports_truly_what_it_did;
        NeverReconnects by w3_r14_a_cut_attempt_reports_truly_what_it_did;
        NotHeldIsDenied by e3_bl2_a_stranger_can_neither_renew_nor_release;
    }
    X1 {
        DataCountsAsHeld by x1_w3_data_that_is_no_lock_is_an_error;
        DataIsOverwritten by x1_w3_data_that_is_no_lock_is_an_error;
        ForeignNotContested by x1_e1_a_lock_of_another_library_counts_as_held;
        NullIsExpired by x1_e1_a_lock_of_another_library_counts_as_held;
        QueueOverwritesForeign by x1_m3_the_queue_grants_nothing_while_a_foreign_lock_is_there;
        TombstoneInForeignRow by x1_e1_a_lock_of_another_library_counts_as_held;
    }
}
