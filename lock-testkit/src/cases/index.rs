//! The list of all cases, one block per file.

/// The single list of cases, used by everything that runs the whole suite.
///
/// Exported because `conformance!` expands to it in the backend's crate. `xtask` also generates its
/// `cases.txt` from it, to divide the families among the test tiers.
#[doc(hidden)]
#[macro_export]
macro_rules! __cases {
    ([$($callback:tt)*] $($arguments:tt)*) => {
        $($callback)*! { $($arguments)*
            exclusion {
                e1_one_of_two_owners_is_granted,
                e1_bl35_one_of_64_racing_owners_is_granted,
                e1_bl35_one_of_64_racing_owners_takes_over_an_expired_lease,
                e1_a_released_key_is_granted_to_others,
                e1_keys_are_independent,
                e1_a_refused_attempt_changes_nothing,
                e1_f1_holds_of_16_workers_never_overlap_and_tokens_grow,
                e2_the_same_owner_is_granted_again_with_the_same_token,
                e2_granting_again_gives_the_whole_ttl_and_cuts_nothing,
                e2_bl17_copies_of_an_attempt_are_one_grant,
                e3_bl4_metadata_cannot_pass_for_an_owner,
            }
            owner {
                e2_locks_of_one_claim_are_interchangeable,
                e3_bl2_a_stranger_can_neither_renew_nor_release,
                e3_bl4_owners_that_look_alike_are_strangers,
                e3_bl4_owners_with_one_checksum_are_strangers,
                e2_a_lock_can_be_bound_on_any_thread,
                e3_bl14_copies_of_a_release_free_the_key_once,
                e4_bl3_a_stale_owner_cannot_touch_its_successor,
                e3_bl12_a_release_after_expiry_says_not_held,
                e3_bl13_a_second_release_touches_nobody,
                e3_bl39_releasing_what_was_never_acquired_says_not_held,
                e4_every_acquisition_of_a_client_has_its_own_owner_token,
            }
            expiry {
                t1_bl11_a_lease_never_ends_early,
                t1_an_expired_key_is_granted_to_others,
                t1_bl1_a_dropped_request_leaves_no_lock_without_expiry,
                t1_the_remaining_time_that_is_reported_is_what_is_left,
                t1_bl10_a_submillisecond_ttl_is_rounded_up,
                t1_the_longest_ttl_is_kept,
                t1_bl10_ttls_out_of_range_are_refused_before_any_request,
                t2_bl7_renewing_a_live_lease_succeeds,
                t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter,
                t2_bl8_renewing_often_never_adds_up,
                t2_bl9_renewing_never_brings_back_an_ended_lease,
                t2_bw5_a_renewal_that_races_the_release_changes_nothing,
                t2_a_key_is_never_free_while_its_lease_is_renewed,
            }
            batch_renewal {
                t3_each_claim_of_a_batch_has_its_own_answer,
                t3_t2_each_lease_of_a_batch_gets_its_own_ttl,
                t3_e3_m4_a_batch_renews_only_for_the_holder,
                t3_m2_holders_of_one_key_can_share_a_batch,
                t3_t2_a_repeated_batch_adds_nothing_and_brings_nothing_back,
                t3_bw5_a_batch_that_races_a_release_changes_nothing,
                t3_g2_one_loss_among_many_renewed_locks_is_reported,
            }
            coalescing {
                t4_e1_e3_f1_each_operation_of_a_batch_has_its_own_result,
                t4_t1_each_grant_of_a_batch_gets_its_own_lease,
                t4_e2_e3_a_repeated_batch_changes_nothing,
                t4_u1_a_late_batch_does_not_grant_an_undone_member,
                t4_e1_a_key_can_appear_twice_in_a_batch,
                t4_m3_a_batch_respects_the_queue,
            }
            coalescing_client {
                t4_g5_u1_faults_and_cancellations_leave_no_coalesced_key_locked,
            }
            coalescing_used_keys {
                t4_f1_a_batch_grants_above_a_raised_token,
                t4_t1_a_batch_skips_the_release_of_an_expired_lease,
                t4_m2_a_batch_sees_a_reader_behind_an_expired_one,
                t4_m3_a_batch_leaves_an_expired_key_to_the_queue,
            }
            fencing {
                f1_bf1_tokens_grow_over_grants_releases_and_expiries,
                f1_bf3_tokens_grow_over_idle_months,
                f1_tokens_of_racing_owners_grow_in_the_order_of_their_holds,
                f1_bf2_renewing_and_repeating_keep_the_token,
                f1_a_failed_attempt_mints_nothing_for_the_holder,
                f1_bf4_without_fencing_there_is_no_token,
            }
            floor {
                f1_q1_a_grant_heeds_the_floor_of_its_claim,
                f1_q1_a_holder_raises_its_token,
                f1_q1_no_token_is_raised_beyond_the_largest,
                f1_t2_q1_raising_changes_nothing_else,
                e3_q1_only_a_holder_can_raise,
            }
            undo {
                u1_an_undone_owner_can_never_acquire,
                u1_a_tombstone_lasts_for_a_minute,
                u1_undoing_a_grant_frees_the_key,
                u1_bl18_an_undo_that_races_its_acquisition_frees_the_key,
                u1_an_undo_touches_no_other_owner,
                u1_bl14_a_release_that_is_repeated_spares_the_next_holder,
            }
            keys {
                k1_bl30_awkward_keys_are_all_different,
                k1_the_longest_key_works,
                k1_bl30_bad_keys_are_refused_before_any_request,
                k1_bl31_two_prefixes_share_nothing,
                k1_m3_two_prefixes_share_no_queue,
            }
            similar_keys {
                k1_i2_similar_keys_are_never_confused,
            }
            awkward_keys {
                k1_bl30_renewing_one_key_leaves_all_others_alone,
                k1_f1_a_grant_of_one_key_changes_the_token_of_no_other,
                k1_i1_inspecting_one_key_reports_its_own_holder_and_note,
                k1_u1_an_undo_is_remembered_for_every_key,
                k1_n1_a_release_is_reported_to_those_who_listen_for_that_key,
                k1_m3_every_key_has_its_own_queue_whatever_it_looks_like,
                k1_e3_handing_one_key_over_leaves_all_others_alone,
                k1_q1_every_key_has_its_own_floor_and_is_raised_alone,
                k1_the_longest_keys_work_with_every_verb,
                k1_bl30_keys_that_look_like_rows_of_the_store_are_free,
            }
            one_owner_many_keys {
                k1_e1_one_owner_can_hold_many_keys,
                k1_t2_a_renewal_is_of_one_key_of_its_owner,
                k1_e3_a_release_frees_one_key_of_its_owner,
                k1_u1_an_undo_spares_the_other_keys_of_its_owner,
                k1_f1_every_key_of_an_owner_has_its_own_token,
                k1_i1_every_key_of_an_owner_has_its_own_note,
                k1_n1_an_owner_can_listen_for_many_keys,
                k1_m3_an_owner_has_a_place_in_each_queue,
                k1_m3_an_owner_keeps_its_place_while_it_uses_another_key,
                k1_e1_a_handover_is_of_one_key_of_its_owner,
                k1_m3_a_handover_keeps_the_next_owners_place_elsewhere,
            }
            extremes {
                t1_bl10_the_shortest_ttl_ends_whatever_granted_it,
                t1_the_longest_ttl_is_kept_whatever_granted_it,
                t1_bl11_no_part_of_a_ttl_is_lost_whatever_granted_it,
                t2_bl6_renewing_replaces_the_longest_ttl_by_a_short_one,
                i1_bl5_a_note_of_any_length_comes_back_whatever_granted_it,
                e3_owners_of_equal_bits_are_owners_like_others,
                f1_q1_a_floor_that_is_reached_already_changes_nothing,
                f1_q1_a_floor_far_ahead_uses_no_numbers_up,
                f1_q1_a_raise_to_the_largest_leaves_a_number,
            }
            large_numbers {
                e1_2000_leases_at_once_are_all_kept,
                u1_500_undone_owners_of_one_key_are_all_remembered,
                u1_an_undone_owner_of_each_of_200_keys_is_remembered,
                t2_bl8_200_renewals_leave_one_ttl_and_one_token,
                m3_100_waiters_are_served_in_the_order_of_arrival,
                u1_bp5_100_waiters_that_leave_are_in_nobodys_way,
                n1_bp4_100_that_listen_for_one_key_hear_of_its_release,
            }
            inspect {
                i1_a_free_key_has_no_holder,
                i1_inspecting_reports_the_holder_and_changes_nothing,
                i1_every_provider_reports_the_current_holder,
                i1_inspecting_does_not_keep_a_lease_alive,
                i1_what_is_reported_together_is_of_one_holder,
                i1_bl5_metadata_comes_back_byte_for_byte,
                i1_the_owner_token_is_never_shown,
                i1_inspecting_counts_the_claims_that_wait,
                i1_m3_inspecting_an_ended_lease_grants_nothing,
                w3_bl38_inspect_is_refused_where_it_is_missing,
                w3_bl38_metadata_is_refused_where_it_is_missing,
                w3_bl38_modes_are_refused_where_they_are_missing,
                w3_bl38_a_missing_capability_is_named_at_start_up,
                bl38_capabilities_are_the_expected_ones,
                bl38_capabilities_never_change,
            }
            list_and_revoke {
                i2_a_listing_has_every_key_that_is_held,
                i2_k1_a_listing_compares_beginnings_byte_by_byte,
                i2_t1_a_listing_leaves_out_what_has_ended,
                a1_a_revocation_ends_the_grant_with_its_token_alone,
                a1_u1_a_revoked_owner_can_never_acquire,
                a1_m2_a_revocation_leaves_other_holders_alone,
                a1_m3_a_revoked_key_goes_to_the_head_of_the_queue,
                a1_g2_a_revoked_holder_learns_of_its_loss,
                a1_e3_a_late_revocation_never_hits_a_successor,
                w3_bl38_listing_and_revoking_are_refused_where_they_are_missing,
            }
            list_pages {
                i2_a_listing_of_many_pages_is_complete,
            }
            values {
                v1_a_swap_needs_the_stored_version,
                v1_a_repeated_swap_is_recognized_by_its_version,
                v1_versions_keep_every_bit,
                v1_any_bytes_round_trip,
                v1_k1_every_key_has_its_own_value,
                v1_one_of_many_racing_swaps_wins,
                v2_a_later_holders_write_shuts_out_earlier_leases,
                w3_bl38_values_are_rejected_where_they_are_missing,
            }
            value_lifetime {
                v3_a_value_outlives_its_lock,
                v3_a_value_outlives_the_cleanup_of_its_key,
                v3_i1_i2_a_value_is_not_a_lock,
                v3_a_value_expires_after_its_ttl,
                v3_each_write_sets_the_ttl,
                v3_a_read_reports_the_wall_clock_time_or_none,
                v3_contents_are_never_shown,
            }
            long_ttls {
                t1_a_long_lease_lasts_for_all_of_its_ttl,
                v3_a_value_lasts_for_all_of_its_ttl,
            }
            hints {
                n1_a_release_wakes_a_waiter_that_listens,
                n1_bp2_a_waiter_that_tries_at_every_signal_is_served,
                n1_bp4_many_open_subscriptions_leave_the_backend_usable,
                n1_bp4_a_dropped_subscription_leaves_the_key_usable,
                n1_u1_the_undo_of_a_waiter_ends_its_subscription,
                n1_bp1_a_waiter_without_any_hint_is_served,
                n1_bp2_a_release_before_the_subscription_is_not_missed,
                n1_bp3_a_subscription_that_ends_at_once_does_not_spin,
            }
            waiting {
                w1_bl20_a_waiter_gets_a_key_that_is_released_in_time,
                w1_bl21_a_last_attempt_is_made_at_the_deadline,
                w1_bl22_a_wait_does_not_overshoot,
                w1_a_wait_for_a_frozen_backend_ends_soon_after_its_deadline,
                w1_a_slow_backend_answers_the_last_attempt,
                t1_bl23_waiting_does_not_shorten_the_lease,
                w1_an_expired_holder_is_succeeded_at_once,
                w3_a_last_attempt_without_an_answer_is_reported_as_that,
                w3_bl41_each_way_to_give_up_has_its_own_kind,
                w3_bl40_a_dead_backend_is_unavailable_not_contended,
                w3_bl19_a_refusing_backend_ends_the_wait_at_once,
                w3_a_passing_failure_is_survived,
                w2_bl42_200_waiters_do_not_flood_the_backend,
                w2_every_waiter_in_line_is_served_or_gives_up_as_it_wished,
                w3_a_dead_backend_is_reported_to_everybody_in_line,
            }
            guard {
                bl5_a_guard_reports_what_it_was_asked_for,
                g1_a_held_lock_is_let_go_before_another_can_have_it,
                g1_a_slow_answer_does_not_lengthen_a_lease,
                g1_a_grant_that_comes_too_late_is_no_grant,
                t2_bl6_a_guard_renews_by_hand,
                g1_a_shorter_renewal_that_is_lost_is_believed,
                a_detached_lock_is_resumed_elsewhere,
                resuming_a_lost_lock_takes_nothing,
                a_forgotten_lock_stays_until_its_ttl,
                w3_bw14_run_returns_the_result_and_frees_the_key,
                g5_bw14_a_panic_in_run_reaches_the_caller_and_frees_the_key,
                g2_bw14_run_drops_the_work_when_the_lock_is_lost,
                g4_bw14_work_that_outlives_its_lease_has_no_result,
                g2_bw12_max_hold_ends_a_hold_that_is_renewed,
                g1_bw13_tiny_ttls_are_refused_or_work,
            }
            loss {
                g2_a_lease_that_is_not_renewed_is_reported_lost_in_time,
                g2_bw9_a_late_subscriber_learns_of_the_loss,
                g2_bw7_a_release_is_no_loss,
                g2_bw8_a_stolen_lock_is_lost_at_the_next_renewal,
                g2_bw6_a_lock_that_was_taken_again_in_between_is_lost,
                g2_the_cancellation_token_fires_on_loss_alone,
                g3_bw1_renewals_that_fail_for_a_while_are_survived,
                g2_bw2_an_unreachable_backend_is_a_loss_at_the_margin,
                g3_bw3_one_lost_answer_is_no_loss,
                g3_bw4_a_panicking_renewal_is_a_failure_not_the_end,
                bw16_a_lock_has_one_renewal_task,
            }
            release {
                g4_bl15_a_failed_release_hands_the_guard_back,
                g4_bl16_a_cancelled_release_goes_on,
                g4_bw5_nothing_is_sent_after_a_release,
                g4_bl14_a_release_whose_answer_is_lost_can_be_repeated,
                g4_releasing_a_lock_whose_lease_has_ended_says_lost,
                g4_releasing_a_lock_whose_loss_was_noticed_says_lost,
                g4_a_lost_answer_excuses_no_release_after_the_deadline,
                g4_releasing_what_another_has_released_says_lost,
                g4_run_has_no_result_when_the_release_finds_a_loss,
                g5_bw10_a_dropped_guard_frees_the_key,
                g5_a_guard_dropped_off_the_runtime_frees_the_key,
                u1_bl17_an_acquisition_whose_answer_is_lost_is_repeated,
                u1_bl17_giving_up_after_a_lost_answer_undoes_the_grant,
                u1_bl18_a_late_request_after_a_time_out_takes_nothing,
                u1_bl18_a_late_copy_of_a_finished_acquisition_takes_nothing,
                u1_an_owner_token_that_was_undone_is_refused,
                g5_bl18_an_acquisition_dropped_at_any_point_frees_the_key,
            }
            queue {
                e1_f1_m3_a_release_grants_the_head_of_the_queue,
                f1_m3_the_queue_is_served_in_the_order_of_arrival,
                t1_m3_an_expiry_grants_the_head_of_the_queue,
                t1_m3_the_head_of_the_queue_can_take_an_expired_key,
                m3_bp5_a_dead_waiter_costs_one_confirmation_window_at_most,
                t1_a_queue_grants_a_short_claim_for_no_longer_than_its_ttl,
                t1_e2_a_confirmed_grant_has_its_whole_ttl_and_its_metadata,
                u1_m3_bp5_an_undone_waiter_has_left_the_queue,
                u1_m3_bp5_an_undone_grant_goes_to_the_next_in_the_queue,
                m3_bp5_only_an_attempt_that_queues_and_listens_takes_a_place,
                t1_m3_a_waiter_keeps_its_place_for_longer_than_its_ttl,
                m3_waiters_keep_their_places_during_a_long_wait,
                m3_every_key_has_its_own_queue,
                e2_a_place_in_the_queue_belongs_to_the_owner,
            }
            turns {
                w3_a_waiter_that_may_not_queue_polls,
                m3_fifo_serves_all_clients_in_the_order_of_arrival,
                m3_turns_serve_each_client_in_the_order_of_arrival,
                m3_a_busy_client_lets_others_have_their_turn,
                g5_bp5_a_cancelled_waiter_at_the_head_is_passed_over,
                n1_bp5_a_client_that_hears_nothing_is_served_later,
            }
            handover {
                e1_t1_f1_i1_a_handover_gives_the_next_owner_its_whole_claim,
                e3_u1_a_stranger_can_hand_nothing_over,
                t1_e3_an_ended_lease_is_not_handed_over,
                e3_e4_a_late_handover_touches_no_successor,
                u1_a_key_is_not_handed_over_to_an_undone_owner,
                e2_f1_a_repeated_handover_is_one_grant,
                e2_a_late_handover_cuts_no_lease_short,
                e1_a_key_is_never_free_during_a_handover,
                m3_a_handover_passes_over_the_queue_and_reports_others,
                w2_a_release_serves_the_next_waiter_in_one_request,
                u1_g4_a_handover_that_goes_wrong_serves_the_waiter,
                w3_a_release_that_may_not_hand_over_is_a_plain_one,
                u1_g5_a_waiter_cancelled_in_a_handover_frees_the_key,
            }
            every_grant {
                e1_e3_every_kind_of_grant_belongs_to_its_owner_alone,
                t1_t2_every_kind_of_grant_ends_by_its_own_ttl,
                t2_every_kind_of_grant_can_be_renewed_longer_and_shorter,
                f1_every_kind_of_grant_has_a_larger_token,
                f1_i1_confirming_a_grant_of_the_queue_keeps_its_token,
                u1_m3_every_verb_that_acquires_refuses_an_undone_owner,
                m3_u1_a_refused_hand_over_serves_the_queue,
                m3_e1_the_next_owner_of_a_hand_over_has_left_the_queue,
                m3_bp5_a_waiter_without_a_subscription_holds_nobody_up,
                e1_f1_a_chain_of_hand_overs_leaves_one_holder,
            }
            duplicate_requests {
                e2_t2_copies_of_a_request_of_the_holder_have_one_effect,
                e2_copies_of_a_hand_over_are_one_grant,
                e2_m3_copies_of_an_attempt_that_queues_take_one_place,
                e1_u1_a_dropped_hand_over_leaves_one_holder,
                e3_t2_dropped_requests_of_a_holder_take_effect_as_a_whole,
                m3_u1_a_dropped_attempt_that_queues_is_undone_as_a_whole,
            }
            shared {
                m1_readers_hold_a_key_together_and_a_writer_waits_for_all,
                m1_bm3_racing_readers_and_writers_never_get_in_together,
                m1_f1_holds_of_readers_and_writers_never_conflict,
                m2_bm1_a_dead_reader_is_gone_although_another_renews,
                m2_bm2_a_short_reader_cuts_no_long_one_short,
                m2_t2_renewing_one_reader_changes_no_other,
                m2_e3_bm5_releasing_often_ends_one_reader,
                m2_t2_bl9_renewing_brings_back_no_reader,
                m2_t1_a_reader_holds_the_key_for_its_ttl,
                m4_an_owner_gets_a_key_in_one_mode_only,
                e2_f1_a_reader_that_asks_again_has_the_same_grant,
                f1_tokens_grow_between_readers_and_writers,
                u1_an_undone_reader_can_never_get_in,
                i1_inspecting_lists_the_readers,
                g2_m2_one_lost_reader_leaves_the_others_alone,
            }
            permits {
                p1_no_more_permits_are_granted_than_the_limit,
                p1_p3_five_of_32_racing_owners_are_granted,
                p1_bm5_releasing_often_gives_back_one_permit,
                p1_bm6_bm7_bm9_a_permit_ends_with_its_ttl,
                m2_bm1_renewing_one_permit_keeps_no_other,
                p1_e2_an_owner_that_asks_again_has_the_same_permit,
                p2_each_claim_is_judged_by_its_own_limit,
                p3_the_lowest_free_seat_is_given,
                p3_f1_the_tokens_of_a_seat_grow,
                p4_an_exclusive_claim_waits_for_all_permits,
                p4_readers_and_permits_wait_for_each_other,
                m4_an_owner_with_a_permit_does_not_get_the_key,
                p1_e2_a_permit_is_handed_over_as_one_permit,
                p2_a_permit_is_not_handed_over_beyond_the_next_limit,
                u1_p1_an_undone_owner_gets_no_permit,
                p1_i1_the_largest_semaphore_works,
            }
            semaphores {
                p1_p3_bm10_holds_of_a_semaphore_never_exceed_its_limit,
                p1_g5_bm11_a_dropped_acquisition_takes_no_permit,
                p1_m3_a_permit_given_back_elsewhere_is_used_at_once,
            }
            queue_modes {
                m3_a_reader_goes_behind_a_waiting_writer,
                m3_bm3_readers_at_the_head_enter_together,
                m3_bp5_readers_enter_when_the_writer_before_them_gives_up,
                m3_bp5_a_dead_writer_keeps_readers_waiting_for_one_window,
                m2_bp5_a_dead_reader_holds_a_writer_up_for_one_window,
                m3_p1_permits_are_granted_in_the_order_of_arrival,
                m3_p4_a_permit_goes_behind_a_waiting_exclusive_claim,
                m3_p1_an_expired_permit_goes_to_the_head_of_the_queue,
                m3_bm4_a_writer_gets_in_under_a_stream_of_readers,
                m3_bm3_the_readers_of_one_client_enter_together,
            }
            foreign {
                x1_e1_a_lock_of_another_library_counts_as_held,
                x1_w3_data_that_is_no_lock_is_an_error,
                x1_e3_no_verb_changes_foreign_data,
                x1_i1_a_foreign_holder_is_marked_as_foreign,
                x1_t1_f1_a_foreign_lock_that_expires_leaves_the_key_free,
                x1_e3_a_key_that_another_library_took_is_lost,
                x1_m3_the_queue_grants_nothing_while_a_foreign_lock_is_there,
                x1_u1_an_undo_beside_a_foreign_lock_is_remembered,
            }
            hooks {
                another_has_the_same_keys,
                expire_with_ends_a_lease,
                lose_data_with_frees_all_keys,
            }
            store_id {
                q1_providers_of_one_store_report_the_same_id,
            }
            data_loss {
                f1_r5_tokens_grow_after_the_store_has_lost_its_data,
                t2_r5_a_lease_that_the_store_has_lost_is_not_brought_back,
                g2_r5_a_guard_learns_that_the_store_has_lost_its_data,
                n1_r5_a_waiter_is_served_after_the_store_has_lost_its_data,
            }
            connections {
                w3_r14_a_cut_attempt_reports_truly_what_it_did,
                w3_r14_other_cut_requests_report_truly_what_they_did,
                t1_w3_r14_a_provider_works_again_after_a_cut,
                n1_r41_a_waiter_hears_again_after_a_cut,
                m3_r14_a_waiter_that_queues_again_after_a_cut_is_served,
                e1_f1_r14_holds_never_overlap_while_connections_are_cut,
                u1_r14_a_cut_request_does_not_outlive_its_tombstone,
            }
            outages {
                w3_r10_a_request_to_a_silent_store_ends_in_time,
                g3_r10_a_lock_survives_a_short_silence,
                w3_bl40_a_store_that_is_down_is_unavailable,
                w3_bl19_r30_a_user_without_permissions_is_denied,
                w2_other_keys_are_served_while_one_hangs,
            }
            runtimes {
                g3_a_lock_survives_a_blocked_runtime,
            }
            schedules {
                random_schedules_match_the_model,
            }
            leaks {
                u1_a_request_dropped_while_it_hangs_is_undone,
                n1_g5_bp4_nothing_stays_in_use_when_all_has_ended,
            }
        }
    };
}
