//! Maps each bug of the store with shared locks and semaphores to the case that catches it.

use super::bug::Bug;
use super::subject;
use crate::stores::assert_caught;

caught! {
    F1 {
        HandOverForgetsRaise by random_schedules_match_the_model;
        QueueForgetsRaise by random_schedules_match_the_model;
        ExpiryForgetsRaise by random_schedules_match_the_model;
        CounterFollowsForAMinute by random_schedules_match_the_model;
        NewestHolderSetsCounter by random_schedules_match_the_model;
        PermitTokensRestart by f1_r5_tokens_grow_after_the_store_has_lost_its_data;
        SequenceOfEightBits by f1_bf1_tokens_grow_over_grants_releases_and_expiries;
    }
    P1 {
        HandOverKeepsOldPermit by p1_e2_a_permit_is_handed_over_as_one_permit;
    }
    P3 {
        ExpiredPermitKeepsSeat by p3_the_lowest_free_seat_is_given;
        HandOverKeepsSeat by random_schedules_match_the_model;
    }
    P4 {
        ExpiredPermitStopsExclusive by p4_an_exclusive_claim_waits_for_all_permits;
    }
    M3 {
        LowLimitStrandsQueue by p2_a_permit_is_not_handed_over_beyond_the_next_limit;
        PlaceExpiresWithTtl by t1_m3_a_waiter_keeps_its_place_for_longer_than_its_ttl;
        RejoinsDeadPlace by m3_r14_a_waiter_that_queues_again_after_a_cut_is_served;
        LeavingStrandsQueue by m3_bp5_readers_enter_when_the_writer_before_them_gives_up;
        ReadersLeaveTogether by random_schedules_match_the_model;
        PlaceNumberIsLength by random_schedules_match_the_model;
    }
    T1 {
        CutDropsReaders by t1_w3_r14_a_provider_works_again_after_a_cut;
    }
    T2 {
        RenewalRestoresReader by m2_t2_renewing_one_reader_changes_no_other;
    }
    K1 {
        ReadersWithoutPrefix by random_schedules_match_the_model;
        KeyIsHash by k1_bl30_renewing_one_key_leaves_all_others_alone;
    }
    E1 {
        LeasesAreCapped by e1_2000_leases_at_once_are_all_kept;
    }
    E3 {
        OwnerIsFolded by e3_bl4_owners_with_one_checksum_are_strangers;
    }
    U1 {
        TombstonesAreCapped by u1_500_undone_owners_of_one_key_are_all_remembered;
        TombstoneIsHash by k1_u1_an_undo_is_remembered_for_every_key;
    }
    W3 {
        BindingNeedsRuntime by e2_a_lock_can_be_bound_on_any_thread;
        InspectNeedsThreads by random_schedules_match_the_model;
    }
    G5 {
        GrantsExhaustSlots by p1_i1_the_largest_semaphore_works;
        DroppedInspectLeaks by n1_g5_bp4_nothing_stays_in_use_when_all_has_ended;
    }
    I1 {
        DroppedInspectLocksRow by e3_t2_dropped_requests_of_a_holder_take_effect_as_a_whole;
    }
}
