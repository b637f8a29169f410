//! Mutants that mishandle queue grants, hand-overs, undone owners or duplicate requests.

use super::{Bug, assert_caught};

caught! {
    catches_undone_owner_joining_the_queue: UndoneMayQueue
        by u1_m3_every_verb_that_acquires_refuses_an_undone_owner;
    catches_undone_owner_acquiring_with_a_floor: UndoneMayAcquireAboveFloor
        by u1_m3_every_verb_that_acquires_refuses_an_undone_owner;
    catches_release_by_the_former_owner: ReleaseByTheFormerOwner
        by e1_e3_every_kind_of_grant_belongs_to_its_owner_alone;
    catches_renewal_by_the_former_owner: RenewByTheFormerOwner
        by e1_e3_every_kind_of_grant_belongs_to_its_owner_alone;
    catches_confirmation_minting_a_token: ConfirmingMints
        by f1_i1_confirming_a_grant_of_the_queue_keeps_its_token;
    catches_handed_over_lease_that_never_expires: HandOverNeverExpires
        by t1_t2_every_kind_of_grant_ends_by_its_own_ttl;
    catches_rejected_hand_over_stranding_the_queue: RejectedHandOverStrandsTheQueue
        by m3_u1_a_refused_hand_over_serves_the_queue;
    catches_retry_with_a_floor_minting_a_new_token: RetryWithFloorIsAnotherGrant
        by e2_t2_copies_of_a_request_of_the_holder_have_one_effect;
    catches_non_idempotent_raise: RaiseTwiceAdds
        by e2_t2_copies_of_a_request_of_the_holder_have_one_effect;
    catches_tombstone_expiring_with_the_ttl: TombstoneExpiresWithTheTtl
        by u1_a_tombstone_lasts_for_a_minute;
    catches_inspect_serving_the_queue: InspectServesTheQueue
        by i1_m3_inspecting_an_ended_lease_grants_nothing;
    catches_queue_ignoring_the_prefix: QueueWithoutPrefix by k1_m3_two_prefixes_share_no_queue;
    catches_undo_keeping_the_subscription: UndoKeepsTheSubscription
        by n1_u1_the_undo_of_a_waiter_ends_its_subscription;
    catches_hand_over_clearing_the_queue: HandOverClearsTheQueue
        by m3_e1_the_next_owner_of_a_hand_over_has_left_the_queue;
}
