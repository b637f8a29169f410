//! Mutants of a provider factory, each paired with the factory conformance case that must catch it.

mod factory;
mod provider;
mod server;

use std::time::Duration;

use factory::{Bug, BuggyFactory};
use lock_testkit::factory::{cases, check};
use lock_testkit::{Case, FactorySubject, factory_conformance};
use server::{PASSWORD, Server};

const WRONG_PASSWORD: &str = "hunter2";

async fn subject(bug: Option<Bug>) -> FactorySubject {
    let server = Server::start().await;
    let address = server.address();
    let factory = BuggyFactory::new(bug);
    FactorySubject::new(factory, format!("buggy://locks:{PASSWORD}@{address}"))
        .at(|address| format!("buggy://locks:{PASSWORD}@{address}?connect_timeout=200ms"))
        .secret(PASSWORD)
        .wrong_password(format!("buggy://locks:{WRONG_PASSWORD}@{address}"))
        .secret(WRONG_PASSWORD)
        .several_hosts(format!("buggy://locks:{PASSWORD}@{address},{address}"))
        .option("connect_timeout", "5s")
        .option("prefix", "app:")
        .guarded_by(server)
}

factory_conformance!(correct_factory, || async { subject(None).await.pin_skips("") });

fn case(name: &str) -> Case<FactorySubject> {
    cases::all().into_iter().find(|case| case.name == name).expect("the case should exist")
}

/// Runs a case, and returns its failure message if it fails.
fn failure<S: Future<Output = FactorySubject>>(
    by: &str,
    subject: impl FnOnce() -> S + Send + 'static,
) -> Option<String> {
    let panic = check(case(by), subject).err()?;
    Some(match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".into(), |text| (*text).into()),
    })
}

fn assert_caught(bug: Bug, by: &'static str) {
    let timeout = Duration::from_secs(2);
    let subject = move || async move { subject(Some(bug)).await.time_limit(timeout) };
    let failure = failure(by, subject).expect("the case should fail");
    assert!(!failure.contains("did not finish within"), "caught only by the watchdog: {failure}");
    assert!(failure.contains("should"), "the message omits the expectation: {failure}");
    for secret in [PASSWORD, WRONG_PASSWORD] {
        assert!(!failure.contains(secret), "the message leaks a secret: {failure}");
    }
}

/// Defines one test per entry, written as `test_name: Bug by case;`.
///
/// There is no mutant for `w3_a_malformed_url_is_refused`, because `lock-core` parses the URL
/// before the factory sees it.
macro_rules! caught {
    ($($test:ident: $bug:ident by $case:ident;)*) => {$(
        #[test]
        fn $test() {
            assert_caught(Bug::$bug, stringify!($case));
        }
    )*};
}

caught! {
    catches_release_without_effect: ReleasesNothing
        by the_working_url_connects_and_a_lock_is_granted_and_released;
    catches_separate_store_per_connection: EveryConnectionIsAStore
        by e1_connecting_twice_makes_providers_that_share_their_locks;
    catches_upper_case_scheme: SchemeInUpperCase by bl36_every_scheme_is_in_lower_case;

    catches_ignored_unknown_option: IgnoresUnknownOptions
        by w3_bl36_an_unknown_option_is_refused_and_named;
    catches_error_not_naming_the_option: ErrorOmitsTheOption
        by w3_bl36_an_unknown_option_is_refused_and_named;
    catches_ignored_unnamed_option: IgnoresOptionsWithoutAName
        by w3_bl36_an_option_without_a_name_is_refused;
    catches_accepted_duplicate_option: LaterOptionWins
        by w3_an_option_that_is_given_twice_is_refused_and_named;
    catches_panic_on_an_invalid_port: PanicsForPortZero by w3_an_unusual_url_is_refused_or_works;
    catches_deadline_overflow: DeadlineOverflows
        by w3_an_unusual_value_of_an_option_is_refused_or_works;

    catches_unreachable_store_reported_as_misconfigured: UnreachableIsMisconfigured
        by w3_a_port_where_nobody_listens_is_unavailable;
    catches_endless_retries: RetriesForever by w3_a_port_where_nobody_listens_is_unavailable;
    catches_deferred_connection: ConnectsLater by w3_a_port_where_nobody_listens_is_unavailable;
    catches_missing_timeout: HasNoTimeout by w3_a_server_that_never_answers_is_unavailable;
    catches_blocking_connect: BlocksItsThread by w3_a_server_that_never_answers_is_unavailable;
    catches_unresponsive_server_reported_as_denied: SilenceIsDenied
        by w3_a_server_that_never_answers_is_unavailable;
    catches_closed_connection_reported_as_denied: ClosedIsDenied
        by w3_a_server_that_closes_every_connection_is_unavailable;
    catches_garbage_accepted_as_a_login_response: AcceptsGarbage
        by w3_a_server_that_answers_garbage_is_an_error;
    catches_timeout_reset_by_every_byte: EveryByteResetsTheTimeout
        by w3_a_server_that_answers_garbage_is_an_error;

    catches_wrong_password_reported_as_unavailable: WrongPasswordIsUnavailable
        by w3_bl19_a_wrong_password_is_denied;
    catches_endless_retries_of_a_wrong_password: RetriesWrongPasswords
        by w3_bl19_a_wrong_password_is_denied;
    catches_multiple_hosts_rejected_without_a_reason: SeveralHostsWithoutAReason
        by w3_several_hosts_work_or_are_refused_with_a_reason;
    catches_multiple_hosts_reported_as_unavailable: SeveralHostsAreUnavailable
        by w3_several_hosts_work_or_are_refused_with_a_reason;

    catches_password_in_an_error_message: PasswordInMessage by no_error_shows_a_secret;
    catches_password_in_an_error_source: PasswordInCause by no_error_shows_a_secret;
    catches_password_in_a_timeout_error: PasswordInTimeoutError by no_error_shows_a_secret;
    catches_password_in_provider_debug_output: ProviderShowsThePassword
        by no_provider_lock_or_registry_shows_a_secret;
    catches_password_in_lock_debug_output: LockShowsThePassword
        by no_provider_lock_or_registry_shows_a_secret;
    catches_password_in_factory_debug_output: FactoryShowsTheLastPassword
        by no_provider_lock_or_registry_shows_a_secret;

    catches_panic_after_a_cancelled_connect: DroppedConnectPanics
        by g5_a_dropped_connect_leaves_nothing_that_panics;
    catches_connection_leaked_by_a_cancelled_connect: DroppedConnectStaysOpen
        by g5_a_dropped_connect_closes_its_connections;
}

#[test]
fn catches_at_hook_ignoring_its_address() {
    let elsewhere = "buggy://locks@127.0.0.1:1?connect_timeout=200ms";
    for by in [
        "w3_a_server_that_never_answers_is_unavailable",
        "w3_a_server_that_closes_every_connection_is_unavailable",
        "w3_a_server_that_answers_garbage_is_an_error",
    ] {
        let timeout = Duration::from_secs(1);
        let subject = move || async move {
            subject(None).await.at(|_| elsewhere.to_owned()).time_limit(timeout)
        };
        let failure = failure(by, subject).expect("the case should fail");
        assert!(failure.contains("`at`"), "{failure}");
    }
}

#[test]
fn a_subject_without_hooks_passes() {
    for case in cases::all() {
        let subject = || async { FactorySubject::new(lock_memory::factory(), "memory://shared") };
        assert!(lock_testkit::factory::check(case, subject).is_ok(), "{}", case.name);
    }
}

#[tokio::test]
async fn subject_debug_output_hides_secrets() {
    let shown = format!("{:?}", subject(None).await);
    assert!(shown.contains("buggy://locks:***@") && !shown.contains(PASSWORD), "{shown}");
}
