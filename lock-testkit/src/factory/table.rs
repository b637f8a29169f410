//! The table of URL, TLS and credential cases that every networked store passes.

use lock_core::connection::{CredentialSource, Credentials};
use lock_core::registry::{LocksConfig, ProviderConfig};
use lock_core::{ErrorKind, LockClient, Result};

use super::subject::FactorySubject;
use super::text::Parts;

/// The URL that a row's options are added to.
#[derive(Clone, Copy, PartialEq)]
enum Base {
    Working,
    /// The working URL without its user and password.
    Anonymous,
    /// The URL of the TLS server, without TLS options.
    Tls,
}

#[derive(Clone, Copy)]
enum Expect {
    Works,
    /// Fails as misconfigured, with this text in the message.
    Rejected(&'static str),
    /// Fails in any way.
    Fails,
}

use Base::{Anonymous, Tls, Working};
use Expect::{Fails, Rejected, Works};

/// Each row's options replace those of the same name. `{user}`, `{password}` and `{ca}` are filled
/// in, and `-name` removes an option.
const ROWS: &[(Base, &str, Expect)] = &[
    (Working, "connect_timeout=30", Works),
    (Working, "connect_timeout=30s", Works),
    (Working, "connect_timeout=0", Rejected("connect_timeout")),
    (Working, "connect_timeout=0s", Rejected("connect_timeout")),
    (Working, "connect_timeout=soon", Rejected("connect_timeout")),
    (Working, "statement-cache-capacity=0", Works),
    (Working, "no-such-option=1", Rejected("`no-such-option`")),
    (Working, "no_such[option2]=1", Rejected("`no_such[option2]`")),
    (Anonymous, "user={user}&password={password}", Works),
    (Anonymous, "username={user}&password={password}", Works),
    (Working, "password={password}", Rejected("twice")),
    // The rest of a password with an unescaped `&`.
    (Anonymous, "user={user}&password=x&{password}=y", Rejected("unknown option")),
    // TLS is never silently dropped, and certificates are always verified.
    (Working, "-ca&sslmode=require&connect_timeout=1s", Fails),
    (Working, "-ca&-sslmode&ssl=true&connect_timeout=1s", Fails),
    (Working, "sslmode=sometimes", Rejected("sslmode")),
    (Working, "ssl_cert_reqs=none", Rejected("always verified")),
    (Tls, "sslmode=require&ca={ca}", Works),
    (Tls, "sslmode=verify-full&sslrootcert={ca}", Works),
    (Tls, "ssl-mode=verify-ca&ssl-root-cert={ca}", Works),
    (Tls, "ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}", Works),
    (Tls, "ssl_mode=REQUIRED&ssl_ca={ca}", Works),
    (Tls, "tls=true&sslca={ca}", Works),
    (Tls, "ssl=true&ssl_ca_certs={ca}&ssl_cert_reqs=required", Works),
    (Tls, "sslmode=require", Rejected("certificate")),
    (Tls, "sslmode=require&ca=/no/such/ca.pem", Rejected("/no/such/ca.pem")),
    (Tls, "sslmode=require&ca={ca}&cert={ca}", Rejected("`cert` and `key`")),
    (Tls, "sslmode=require&ca={ca}&sslcert={ca}&sslkey={ca}", Rejected("key")),
    (Tls, "sslmode=require&ca={ca}&sslrootcert={ca}", Rejected("twice")),
];

/// Runs the rows that start from the working URL.
pub(super) async fn check_options(subject: &FactorySubject) {
    for &(base, options, expect) in ROWS.iter().filter(|(base, ..)| *base != Tls) {
        let mut url = Parts::of(subject.url());
        let (user, password) = url.credentials();
        let options = options.replace("{user}", &user).replace("{password}", &password);
        if base == Anonymous {
            url.user.clear();
        }
        check_row(subject, url, &options, expect).await;
    }
}

/// Runs the rows that need a TLS server.
pub(super) async fn check_tls(subject: &FactorySubject, url: &str, ca: &str) {
    for &(_, options, expect) in ROWS.iter().filter(|(base, ..)| *base == Tls) {
        check_row(subject, Parts::of(url), &options.replace("{ca}", ca), expect).await;
    }
}

async fn check_row(subject: &FactorySubject, mut url: Parts, options: &str, expect: Expect) {
    for option in options.split('&') {
        url = match option.split_once('=') {
            Some((name, value)) => url.option(name, &[value]),
            None => url.option(option.trim_start_matches('-'), &[]),
        };
    }

    let what = format!("a URL with `{}`", subject.redacted(options));
    if let Works = expect {
        return subject.locks_and_releases(&subject.connected(&what, &url.url()).await).await;
    }

    let attempt = subject.attempt(&what, &url.url()).await;
    attempt.assert_fails();
    attempt.assert_no_secret();
    if let Rejected(text) = expect {
        attempt.assert_rejected();
        attempt.assert_mentions(&[text]);
    }
}

/// Checks that a callback's credentials replace the URL's, and that its failures reveal nothing.
pub(super) async fn check_callbacks(subject: &FactorySubject) {
    let mut url = Parts::of(subject.url());
    let credentials = url.decoded_credentials();
    url.user = "wrong:wrong@".into();
    let right = source(move || Ok(credentials.clone()));
    let client = subject.expect_ok("connecting with a callback", connect(subject, &url, right));
    subject.locks_and_releases(&client.await).await;

    let url = Parts::of(subject.url());
    let password = url.credentials().1;
    let failing = password.clone();
    for (what, source, kind) in [
        ("a wrong password", source(|| Ok(Credentials::from_password("wrong"))), ErrorKind::Denied),
        ("an error", source(move || Err(failing.clone())), ErrorKind::Unavailable),
    ] {
        let outcome = async { Ok(connect(subject, &url, source).await.map(drop)) };
        let outcome = subject.expect_ok("connecting with a callback", outcome).await;
        let shown = format!("{outcome:?}");
        assert!(
            outcome.is_err_and(|error| error.kind() == kind) && !shown.contains(&password),
            "a callback that returns {what} should fail as {kind} without revealing a secret, but \
             got {}",
            subject.redacted(&shown)
        );
    }
}

pub(super) fn source(
    fetch: impl Fn() -> Result<Credentials, String> + Send + Sync + 'static,
) -> CredentialSource {
    CredentialSource::from_fn(move |_| std::future::ready(fetch()))
}

async fn connect(
    subject: &FactorySubject,
    url: &Parts,
    source: CredentialSource,
) -> Result<LockClient> {
    let provider = ProviderConfig::new(url.url()).with_credentials(source);
    subject.registry().connect_default(&LocksConfig::new().with("callback", provider)).await
}
