//! Mutants of a store with shared locks and semaphores, each paired with the conformance case that
//! must catch it.

pub(crate) mod bug;
mod store;

use bug::Bug;
use lock_testkit::Subject;
use store::Store;

use super::verdict;

pub(crate) fn subject(bug: Option<Bug>) -> Subject {
    let store = Store::new(bug);
    Subject::new(store.clone()).another(store)
}

fn assert_caught(bug: Bug, by: &str) {
    super::assert_caught(bug, by, subject);
}

/// Defines one test per entry, written as `test_name: Bug by case;`.
macro_rules! caught {
    ($($test:ident: $bug:ident by $case:ident;)*) => {
        $(
            #[test]
            fn $test() {
                assert_caught(Bug::$bug, stringify!($case));
            }
        )*
    };
}

caught! {
    catches_reader_admitted_alongside_a_writer: ReaderAdmittedWithWriter
        by m1_readers_hold_a_key_together_and_a_writer_waits_for_all;
    catches_writer_admitted_before_the_last_reader_leaves: WriterWaitsForAllButOne
        by m1_readers_hold_a_key_together_and_a_writer_waits_for_all;
    catches_non_atomic_check_and_grant: CheckThenAdd
        by m1_bm3_racing_readers_and_writers_never_get_in_together;
    catches_one_permit_too_many: PermitOneTooMany by p1_no_more_permits_are_granted_than_the_limit;
    catches_permit_granted_alongside_a_reader: PermitAdmittedWithReader
        by p4_readers_and_permits_wait_for_each_other;
    catches_exclusive_lock_granted_alongside_permits: ExclusiveAdmittedWithPermits
        by p4_an_exclusive_claim_waits_for_all_permits;
    catches_first_limit_applied_to_every_claim: FirstLimitForAll
        by p2_each_claim_is_judged_by_its_own_limit;
    catches_limit_stored_in_one_byte: LimitInOneByte by p1_i1_the_largest_semaphore_works;
    catches_expired_permits_counting_against_the_limit: ExpiredPermitsCount
        by p1_bm6_bm7_bm9_a_permit_ends_with_its_ttl;

    catches_one_ttl_for_all_readers: OneTtlForAll
        by m2_bm1_a_dead_reader_is_gone_although_another_renews;
    catches_short_ttl_applied_to_all_readers: ShortTtlShortensAll
        by m2_bm2_a_short_reader_cuts_no_long_one_short;
    catches_readers_kept_until_the_last_one_expires: KeyOutlivesItsHolders
        by m2_bm1_a_dead_reader_is_gone_although_another_renews;
    catches_renewal_reviving_a_reader: RenewRevives by m2_t2_bl9_renewing_brings_back_no_reader;
    catches_release_freeing_every_holder: ReleaseFreesAll
        by m2_e3_bm5_releasing_often_ends_one_reader;
    catches_second_release_freeing_another_permit: NonHolderReleaseFreesOne
        by p1_bm5_releasing_often_gives_back_one_permit;
    catches_release_of_an_expired_permit: ReleaseIgnoresExpiry
        by p1_bm6_bm7_bm9_a_permit_ends_with_its_ttl;
    catches_retry_taking_a_second_permit: RetryIsAnotherGrant
        by p1_e2_an_owner_that_asks_again_has_the_same_permit;

    catches_reader_upgraded_to_a_writer: ReaderBecomesWriter
        by m4_an_owner_gets_a_key_in_one_mode_only;
    catches_renewal_ignoring_the_mode: RenewInAnyMode
        by m4_an_owner_with_a_permit_does_not_get_the_key;

    catches_readers_without_a_new_token: ReadersMintNothing
        by f1_tokens_grow_between_readers_and_writers;
    catches_permits_without_a_new_token: PermitsMintNothing by p3_f1_the_tokens_of_a_seat_grow;
    catches_seat_derived_from_the_holder_count: SeatIsTheCount by p3_the_lowest_free_seat_is_given;
    catches_seats_assigned_round_robin: SeatsOnlyGrow by p3_the_lowest_free_seat_is_given;
    catches_seat_changing_on_renewal: SeatMovesWithRenewals
        by p1_e2_an_owner_that_asks_again_has_the_same_permit;

    catches_undone_reader_being_admitted: UndoneReadersAreAdmitted
        by u1_an_undone_reader_can_never_get_in;

    catches_reader_overtaking_a_writer: ReadersIgnoreTheQueue
        by m3_a_reader_goes_behind_a_waiting_writer;
    catches_permit_overtaking_an_exclusive_claim: PermitsIgnoreTheQueue
        by m3_p4_a_permit_goes_behind_a_waiting_exclusive_claim;
    catches_writer_starvation: ReadersAreServedFirst by m3_bm3_readers_at_the_head_enter_together;
    catches_readers_admitted_one_at_a_time: ReadersEnterOneByOne
        by m3_bm3_readers_at_the_head_enter_together;
    catches_cancelled_writer_still_blocking_readers: LeavingStrandsTheQueue
        by m3_bp5_readers_enter_when_the_writer_before_them_gives_up;
    catches_expired_permit_bypassing_the_queue: ExpiryBypassesTheQueue
        by m3_p1_an_expired_permit_goes_to_the_head_of_the_queue;
    catches_unconfirmed_reader_lasting_the_full_ttl: ReadersAreGrantedForTheWholeTtl
        by m2_bp5_a_dead_reader_holds_a_writer_up_for_one_window;

    catches_inspect_counting_expired_holders: InspectCountsExpiredHolders
        by i1_inspecting_lists_the_readers;
    catches_inspect_listing_only_one_holder: InspectListsOne by i1_inspecting_lists_the_readers;
    catches_inspect_dropping_modes: InspectReportsExclusive by i1_inspecting_lists_the_readers;
    catches_inspect_dropping_limits: InspectForgetsTheLimits
        by p2_each_claim_is_judged_by_its_own_limit;
}
