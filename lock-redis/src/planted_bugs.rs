//! Plausible bugs injected into the Lua scripts, and the conformance case that catches each one.

use std::sync::Arc;

use lock_harness::redis::Server;
use lock_testkit::{Pace, Subject, cases, check};

use crate::config::RedisConfig;
use crate::ops::injection::{IS_INJECTED, MISTAKE};
use crate::ops::scripts::Scripts;
use crate::provider::RedisProvider;

async fn subject(mistake: (&'static str, &'static str)) -> Subject {
    let server = Arc::new(Server::start());
    let connect = async || {
        MISTAKE.set(Some(mistake));
        RedisProvider::connect(RedisConfig::tcp("127.0.0.1", server.port)).await.unwrap()
    };
    let subject = Subject::new(connect().await).another(connect().await);
    subject.lose_data_with(move || {
        server.send(&["FLUSHALL"]);
        async {}
    })
}

/// Replaces `right` with `wrong` in the scripts, and expects the case to fail.
fn is_caught(right: &'static str, wrong: &'static str, by: &str) {
    MISTAKE.set(Some((right, wrong)));
    Scripts::eager(std::time::Duration::ZERO);
    assert!(IS_INJECTED.get(), "the scripts have changed, and lack `{right}`");
    let outcome =
        check("mistakes", Pace::default(), cases::named(by), move || subject((right, wrong)));
    assert!(outcome.is_err(), "{by} does not catch `{wrong}`");
}

/// Declares tests: the name, the replaced text, its replacement, and the case that must fail.
macro_rules! caught {
    ($($test:ident: $right:literal => $wrong:literal by $case:ident;)*) => {
        $(
            #[test]
            #[ignore = "`cargo xtask test mistakes` runs it"]
            fn $test() {
                is_caught($right, $wrong, stringify!($case));
            }
        )*
    };
}

caught! {
    ignored_tombstone: "if stored[3] then" => "if false then"
        by u1_an_undone_owner_can_never_acquire;
    repeat_shortens_a_lease: "lengthen(KEYS[1], tonumber(ARGV[2]))" => "call('PEXPIRE', KEYS[1], ARGV[2])"
        by e2_granting_again_gives_the_whole_ttl_and_cuts_nothing;
    owners_compared_in_part: "(held, 1, 22) == string.sub(ARGV[1], 1, 22)"
        => "(held, 1, 21) == string.sub(ARGV[1], 1, 21)"
        by e3_bl4_owners_that_look_alike_are_strangers;
    release_by_any_owner: "ours = held and string.sub(held, 1, 22) == ARGV[1]" => "ours = held"
        by e3_bl2_a_stranger_can_neither_renew_nor_release;
    renewal_only_lengthens: "redis.call('PEXPIRE', KEYS[1], ARGV[2])"
        => "redis.call('PEXPIRE', KEYS[1], math.max(ARGV[2], redis.call('PTTL', KEYS[1])))"
        by t2_bl6_renewing_sets_the_remaining_time_longer_or_shorter;
    token_ignores_the_last: "math.max(now(), last + 1, floor)" => "math.max(now(), floor)"
        by f1_q1_a_holder_raises_its_token;
    token_ignores_the_clock: "math.max(now(), last + 1, floor)" => "math.max(last + 1, floor)"
        by f1_r5_tokens_grow_after_the_store_has_lost_its_data;
    raise_lowers_a_token: "if last >= token then" => "if last == token then"
        by f1_t2_q1_raising_changes_nothing_else;
    hand_over_to_an_undone_owner: "if last and not stored[3] then" => "if last then"
        by u1_a_key_is_not_handed_over_to_an_undone_owner;
    batch_ignores_tombstones: "if last and not stored[at + 2] then" => "if last then"
        by t4_u1_a_late_batch_does_not_grant_an_undone_member;
    batch_releases_for_any_owner: "held and string.sub(held, 1, 22) == ARGV[argument]" => "held"
        by t4_e1_e3_f1_each_operation_of_a_batch_has_its_own_result;
    batch_uses_its_first_ttl: "if ttl ~= ARGV[2 * n + 2] then" => "if not ttl then"
        by t4_t1_each_grant_of_a_batch_gets_its_own_lease;
    batch_ignores_a_raised_token: "token and last < number" => "token"
        by t4_f1_a_batch_grants_above_a_raised_token;
    one_permit_too_many: "holders.count() < tonumber(limit)" => "holders.count() <= tonumber(limit)"
        by p1_no_more_permits_are_granted_than_the_limit;
    key_expires_with_its_first_reader: "holders.left('-1') + 2" => "holders.left('0') + 2"
        by m2_bm2_a_short_reader_cuts_no_long_one_short;
    newest_permit_frees_the_key: "is_last and others_left <= 0" => "is_last"
        by p2_each_claim_is_judged_by_its_own_limit;
    repeat_shortens_a_readers_lease: "tonumber(ARGV[2]), true)" => "tonumber(ARGV[2]))"
        by e2_f1_a_reader_that_asks_again_has_the_same_grant;
    renewal_in_another_mode: "not token or holders.mode ~= ARGV[3]" => "not token"
        by p4_readers_and_permits_wait_for_each_other;
    repeated_swap_conflicts: "if version and version == ARGV[2] then" => "if false then"
        by v1_a_repeated_swap_is_recognized_by_its_version;
}
