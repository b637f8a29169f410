//! The cases of the factory suite.
//!
//! A name starts with the codes of the guarantees (`docs/guarantees.md`) or bug patterns
//! (`lock-testkit/CATALOGUE.md`) that the case covers. A case without a code tests the contract of
//! `ProviderFactory`.

use std::time::Duration;

use lock_core::backend::{Claim, Ttl};
use lock_core::{ErrorKind, LockKey, OwnerToken};
use tokio::time::Instant;

use super::fake::{Behaviour, ClosedPort, FakeServer};
use super::malformed::{OddUrl, broken, unusual, unusual_values};
use super::probe::Attempt;
use super::subject::FactorySubject;
use super::text::Parts;
use super::{rotation, table};
use crate::base::concurrent::poll_and_drop;
use crate::case::Case;

/// An option that no factory recognizes.
const UNKNOWN_OPTION: &str = "no_such_option";

/// The latest point, in polls, at which a connection attempt is cancelled.
const MAX_POLLS: usize = 64;

/// The interval between checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What a server might send if it speaks another protocol, or none at all.
const GARBAGE: [&[u8]; 7] = [
    b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n",
    b"SSH-2.0-OpenSSH_9.6\r\n",
    b"\r\n",
    b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    // Length-prefixed protocols read these as the start of a huge response.
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"$9223372036854775807\r\n",
    b"*2147483647\r\n",
];

macro_rules! list {
    (factory { $($case:ident,)* }) => {
        vec![$(Case::new(stringify!($case), |subject| Box::pin($case(subject))),)*]
    };
}

/// Returns every case of the factory suite.
pub fn all() -> Vec<Case<FactorySubject>> {
    crate::__factory_cases!([list])
}

/// Finds a case by name. Tests use this because calling a case directly would compile it again.
pub fn named(name: &str) -> Case<FactorySubject> {
    let found = all().into_iter().find(|case| case.name == name);
    found.unwrap_or_else(|| panic!("the factory suite has no case `{name}`"))
}

/// The working URL connects through the registry. A lock is granted, released and granted again.
pub async fn the_working_url_connects_and_a_lock_is_granted_and_released(subject: &FactorySubject) {
    let client = subject.connected("the working URL", subject.url()).await;
    for _ in 0..2 {
        subject.locks_and_releases(&client).await;
    }
}

/// Two connections to the working URL see each other's locks.
pub async fn e1_connecting_twice_makes_providers_that_share_their_locks(subject: &FactorySubject) {
    let one = subject.connected("the working URL", subject.url()).await;
    let two = subject.connected("the working URL again", subject.url()).await;
    let key = subject.key();
    let guard = subject.expect_ok("acquiring a free lock", one.lock(&key).acquire()).await;

    match two.lock(&key).try_acquire().await {
        Err(error) if error.is_contended() => {}
        other => {
            let url = subject.redacted(subject.url());
            let other = subject.redacted(&format!("{:?}", other.map(drop)));
            panic!(
                "a lock held through one connection to `{url}` should be contended on another \
                 (guarantee E1), but got {other}"
            );
        }
    }

    subject.expect_ok("releasing a lock", guard.release()).await;
    subject.locks_and_releases(&two).await;
}

/// Every scheme is lower-case, because URL schemes are lower-cased before they are matched.
pub async fn bl36_every_scheme_is_in_lower_case(subject: &FactorySubject) {
    let schemes: Vec<_> = subject.registry().schemes().collect();
    let valid = |scheme: &&str| {
        let is_allowed =
            |one: u8| one.is_ascii_lowercase() || one.is_ascii_digit() || b"+-.".contains(&one);
        scheme.starts_with(|first: char| first.is_ascii_lowercase())
            && scheme.bytes().all(is_allowed)
    };
    assert!(
        !schemes.is_empty() && schemes.iter().all(valid),
        "a factory should have at least one scheme, all in lower case (bug B-L36), but it has \
         {schemes:?}"
    );
}

/// An unknown option is rejected with a message that names it.
pub async fn w3_bl36_an_unknown_option_is_refused_and_named(subject: &FactorySubject) {
    let attempt = subject.attempt("a URL with an unknown option", &unknown_option(subject)).await;
    attempt.assert_rejected();
    attempt.assert_mentions(&[UNKNOWN_OPTION]);
}

/// An option without a name is rejected.
pub async fn w3_bl36_an_option_without_a_name_is_refused(subject: &FactorySubject) {
    let url = Parts::of(subject.url()).option("", &["value"]).url();
    subject.attempt("a URL with an option that has no name", &url).await.assert_rejected();
}

/// An option that works when given once is rejected when given twice, with a message that names it.
pub async fn w3_an_option_that_is_given_twice_is_refused_and_named(subject: &FactorySubject) {
    let Some(options) = subject.needs_options() else { return };
    for (name, value) in options {
        let with = |values: &[&str]| Parts::of(subject.url()).option(name, values).url();
        subject.connected(&format!("a URL with the option `{name}`"), &with(&[value])).await;
        let what = format!("a URL with the option `{name}` twice");
        let attempt = subject.attempt(&what, &with(&[value, value])).await;
        attempt.assert_rejected();
        attempt.assert_mentions(&[name]);
    }
}

/// A URL that cannot work with any store is rejected.
pub async fn w3_a_malformed_url_is_refused(subject: &FactorySubject) {
    for OddUrl { what, url } in broken(subject.url()) {
        subject.attempt(&format!("a URL with {what}"), &url).await.assert_rejected();
    }
}

/// A URL that only some stores support either works or fails cleanly.
pub async fn w3_an_unusual_url_is_refused_or_works(subject: &FactorySubject) {
    assert_works_or_fails_cleanly(subject, unusual(subject.url())).await;
}

/// An out-of-range option value either works or fails cleanly.
pub async fn w3_an_unusual_value_of_an_option_is_refused_or_works(subject: &FactorySubject) {
    if subject.needs_options().is_some() {
        assert_works_or_fails_cleanly(subject, unusual_values(subject)).await;
    }
}

/// A closed port is reported as unavailable, because a retry may help.
pub async fn w3_a_port_where_nobody_listens_is_unavailable(subject: &FactorySubject) {
    let Some(at) = subject.needs_at() else { return };
    let port = ClosedPort::reserve();
    let attempt = subject.attempt("a port without a listener", &at(&port.address())).await;
    attempt.assert_fails_with(&[ErrorKind::Unavailable]);
}

/// A server that accepts connections but never responds is reported as unavailable within the
/// timeout.
pub async fn w3_a_server_that_never_answers_is_unavailable(subject: &FactorySubject) {
    let what = "a server that never responds";
    if let Some(attempt) = attempt_against(subject, what, Behaviour::Silent).await {
        attempt.assert_fails_with(&[ErrorKind::Unavailable]);
    }
}

/// A server that closes every connection is reported as unavailable within the timeout.
pub async fn w3_a_server_that_closes_every_connection_is_unavailable(subject: &FactorySubject) {
    let what = "a server that closes every connection";
    if let Some(attempt) = attempt_against(subject, what, Behaviour::Closes).await {
        attempt.assert_fails_with(&[ErrorKind::Unavailable]);
    }
}

/// A server that speaks another protocol causes an error within the timeout.
pub async fn w3_a_server_that_answers_garbage_is_an_error(subject: &FactorySubject) {
    if subject.needs_at().is_none() {
        return;
    }
    for bytes in GARBAGE {
        for behaviour in [Behaviour::Sends(bytes), Behaviour::Repeats(bytes)] {
            let what = format!("a server that sends garbage, {behaviour}");
            if let Some(attempt) = attempt_against(subject, &what, behaviour).await {
                attempt.assert_fails();
            }
        }
    }
}

/// A wrong password is reported as denied within the timeout, because a retry would not help.
pub async fn w3_bl19_a_wrong_password_is_denied(subject: &FactorySubject) {
    let Some(url) = subject.needs_wrong_password() else { return };
    let attempt = subject.attempt("a store with a wrong password", url).await;
    attempt.assert_fails_with(&[ErrorKind::Denied, ErrorKind::Misconfigured]);
}

/// A URL with several hosts either works or is rejected with a message that says why.
pub async fn w3_several_hosts_work_or_are_refused_with_a_reason(subject: &FactorySubject) {
    let Some(url) = subject.needs_several_hosts() else { return };
    let attempt = subject.attempt("a URL with several hosts", url).await;
    if let Ok(client) = &attempt.outcome {
        subject.locks_and_releases(client).await;
        return;
    }

    attempt.assert_fails_with(&[
        ErrorKind::Misconfigured,
        ErrorKind::Invalid,
        ErrorKind::Unsupported,
    ]);
    attempt.assert_mentions(&[
        "several",
        "multiple",
        "one host",
        "one name",
        "one server",
        "single",
        "no host",
    ]);
}

/// No connection error reveals a secret in its `Display` or `Debug` output, or in any of its
/// sources.
pub async fn no_error_shows_a_secret(subject: &FactorySubject) {
    if subject.needs_secrets().is_none() {
        return;
    }

    let mut odd = broken(subject.url());
    odd.extend(unusual(subject.url()));
    odd.extend(unusual_values(subject));
    odd.push(OddUrl { what: "an unknown option".into(), url: unknown_option(subject) });
    odd.extend(subject.options().iter().map(|(name, value)| OddUrl {
        what: format!("the option `{name}` twice"),
        url: Parts::of(subject.url()).option(name, &[value, value]).url(),
    }));

    for OddUrl { what, url } in odd {
        subject.attempt(&format!("a URL with {what}"), &url).await.assert_no_secret();
    }
    if let Some(url) = subject.wrong_password_if_given() {
        subject.attempt("a store with a wrong password", url).await.assert_no_secret();
    }

    let Some(at) = subject.at_if_given() else { return };
    let port = ClosedPort::reserve();
    let attempt = subject.attempt("a port without a listener", &at(&port.address())).await;
    attempt.assert_no_secret();
    for behaviour in [Behaviour::Silent, Behaviour::Closes, Behaviour::Sends(GARBAGE[0])] {
        let what = format!("a server that misbehaves, {behaviour}");
        if let Some(attempt) = attempt_against(subject, &what, behaviour).await {
            attempt.assert_no_secret();
        }
    }
}

/// The `Debug` output of a provider, lock, client, guard or registry reveals no secret.
pub async fn no_provider_lock_or_registry_shows_a_secret(subject: &FactorySubject) {
    if subject.needs_secrets().is_none() {
        return;
    }

    let client = subject.connected("the working URL", subject.url()).await;
    let connecting = subject.registry().provider(subject.url());
    let provider = subject.expect_ok("connecting a provider", connecting).await;
    let key = LockKey::new(subject.key()).unwrap();
    let ttl = Ttl::new(Duration::from_secs(10)).unwrap();
    let lock = provider.lock(Claim::new(key.clone(), OwnerToken::mint().unwrap(), ttl));
    let guard = subject.expect_ok("acquiring a free lock", client.lock(key).acquire()).await;

    for (what, shown) in [
        ("a provider", format!("{provider:?} {provider:#?} {:?}", provider.info())),
        ("a lock", format!("{lock:?} {lock:#?}")),
        ("a client", format!("{client:?}")),
        ("a guard", format!("{guard:?}")),
        ("a registry with its factory", format!("{0:?} {0:#?}", subject.registry())),
    ] {
        assert!(
            !subject.contains_secret(&shown),
            "the `Debug` output of {what} should not reveal a secret (contract of \
             `ProviderFactory`), but for `{}` it does: {}",
            subject.redacted(subject.url()),
            subject.redacted(&shown)
        );
    }

    subject.expect_ok("releasing a lock", guard.release()).await;
}

/// Wherever a connection attempt is cancelled, no task panics and the store remains usable.
pub async fn g5_a_dropped_connect_leaves_nothing_that_panics(subject: &FactorySubject) {
    for polls in 0..MAX_POLLS {
        let connecting = subject.registry().connect(subject.url());
        if tokio::time::timeout(subject.timeout(), poll_and_drop(polls, connecting)).await
            == Ok(true)
        {
            break;
        }
    }
    for delay in [0, 1, 2, 5, 10] {
        let connecting = subject.registry().connect(subject.url());
        let _ = tokio::time::timeout(Duration::from_millis(delay), connecting).await;
    }
    // The runner checks for panics once the case has finished.
    let client = subject.connected("the working URL after cancelled attempts", subject.url()).await;
    subject.locks_and_releases(&client).await;
}

/// A cancelled connection attempt closes the connections that it opened, within the timeout.
pub async fn g5_a_dropped_connect_closes_its_connections(subject: &FactorySubject) {
    let Some(at) = subject.needs_at() else { return };
    let server = FakeServer::start(Behaviour::Silent).await;
    let url = at(&server.address());
    let shown = subject.redacted(&url);

    let until = Instant::now() + subject.timeout();
    let connect = || Box::pin(subject.registry().connect(&url));
    let mut connecting = connect();
    while server.accepted() == 0 {
        assert!(
            Instant::now() < until,
            "connecting to `{shown}` should open a connection within {:?}, but none was opened",
            subject.timeout()
        );
        // On a loaded machine, the attempt may time out before it reaches the server.
        if tokio::time::timeout(POLL_INTERVAL, &mut connecting).await.is_ok() {
            connecting = connect();
        }
    }

    drop(connecting);
    let until = Instant::now() + subject.timeout();
    while server.open() > 0 {
        assert!(
            Instant::now() < until,
            "cancelling the attempt to connect to `{shown}` should close its connections within \
             {:?} (contract of `ProviderFactory`), but {} are still open",
            subject.timeout(),
            server.open()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The timeout and credential options that all networked stores share have their usual meaning.
pub async fn common_url_options_work_or_are_rejected(subject: &FactorySubject) {
    if subject.needs_common_options() {
        table::check_options(subject).await;
    }
}

/// Every common spelling of the TLS options works, and the server's certificate is verified.
pub async fn common_tls_options_work_or_are_rejected(subject: &FactorySubject) {
    if let Some((url, ca)) = subject.needs_tls() {
        table::check_tls(subject, url, ca).await;
    }
}

/// A credential callback takes precedence over the URL, and its errors reveal no secret.
pub async fn callback_replaces_the_credentials_in_the_url(subject: &FactorySubject) {
    if subject.needs_common_options() {
        table::check_callbacks(subject).await;
    }
}

/// Held locks, a leader and concurrent acquisitions survive a password change, whether the password
/// comes from a URL file or a callback, even if connections are closed and it arrives 5 s late.
pub async fn password_rotation_loses_no_lock_and_fails_no_request(subject: &FactorySubject) {
    if let Some(prepare) = subject.needs_rotation() {
        rotation::check(subject, prepare().await).await;
    }
}

/// Connects to a misbehaving server. Returns `None` if the `at` hook is missing.
async fn attempt_against<'a>(
    subject: &'a FactorySubject,
    what: &str,
    behaviour: Behaviour,
) -> Option<Attempt<'a>> {
    let at = subject.needs_at()?;
    let server = FakeServer::start(behaviour).await;
    let url = at(&server.address());

    let until = Instant::now() + subject.timeout();
    let mut attempt = subject.attempt(what, &url).await;
    // On a loaded machine, the attempt may time out before it reaches the server.
    while server.accepted() == 0 {
        assert!(
            Instant::now() < until,
            "the URL that `at` returns should point to the given address, but no client connected \
             there: {attempt}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        attempt = subject.attempt(what, &url).await;
    }
    Some(attempt)
}

/// Asserts that each URL works, is rejected, or points to a store that is unavailable or denies
/// access. Any of these can be correct, depending on what the store supports.
async fn assert_works_or_fails_cleanly(subject: &FactorySubject, odd: Vec<OddUrl>) {
    use ErrorKind::{Denied, Invalid, Misconfigured, Unavailable};
    for OddUrl { what, url } in odd {
        let attempt = subject.attempt(&format!("a URL with {what}"), &url).await;
        if attempt.outcome.is_err() {
            attempt.assert_fails_with(&[Misconfigured, Invalid, Unavailable, Denied]);
        }
    }
}

fn unknown_option(subject: &FactorySubject) -> String {
    Parts::of(subject.url()).option(UNKNOWN_OPTION, &["1"]).url()
}
