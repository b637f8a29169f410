//! Connection attempts with a timeout, and assertions on their results.

use std::error::Error as _;
use std::fmt;
use std::time::{Duration, Instant};

use lock_core::{Error, ErrorKind, LockClient};

use super::subject::FactorySubject;

/// A finished connection attempt.
#[derive(Debug)]
pub(super) struct Attempt<'a> {
    subject: &'a FactorySubject,
    /// What the attempt tests, such as `a port without a listener`.
    what: String,
    url: String,
    took: Duration,
    pub(super) outcome: Result<LockClient, Error>,
}

impl FactorySubject {
    /// Connects through the registry, and fails the case if that panics or times out.
    pub(super) async fn attempt(&self, what: &str, url: &str) -> Attempt<'_> {
        let registry = self.registry().clone();
        let owned = url.to_owned();
        let started = Instant::now();

        // Connect in a separate task, so that the timeout also catches a factory that blocks its
        // thread.
        let mut connecting = tokio::spawn(async move { registry.connect(&owned).await });
        let joined = tokio::time::timeout(self.timeout(), &mut connecting).await;

        let shown = self.redacted(url);
        let Ok(joined) = joined else {
            connecting.abort();
            panic!(
                "connecting to {what} should finish within {:?} (contract of `ProviderFactory`), \
                 but with `{shown}` it did not",
                self.timeout()
            );
        };
        let outcome = joined.unwrap_or_else(|panic| {
            let panic = self.redacted(&panic.to_string());
            panic!(
                "connecting to {what} should return a provider or an error (guarantee W3), but \
                 with `{shown}` it panicked: {panic}"
            )
        });

        let what = what.to_owned();
        let url = url.to_owned();
        let took = started.elapsed();
        Attempt { subject: self, what, url, took, outcome }
    }

    /// Connects, and fails the case on an error.
    pub(super) async fn connected(&self, what: &str, url: &str) -> LockClient {
        let attempt = self.attempt(what, url).await;
        let message = attempt.to_string();
        attempt.outcome.unwrap_or_else(|_| {
            panic!(
                "connecting to {what} should succeed (contract of `ProviderFactory`), but \
                 {message}"
            )
        })
    }

    /// Awaits a client request, and fails the case on an error or a timeout.
    pub(super) async fn expect_ok<T>(
        &self,
        what: &str,
        request: impl Future<Output = Result<T, Error>>,
    ) -> T {
        let url = self.redacted(self.url());
        match tokio::time::timeout(self.timeout(), request).await {
            Ok(Ok(value)) => value,
            Ok(Err(error)) => {
                let error = self.redacted(&format!("{error:#}"));
                panic!("{what} should succeed on `{url}`, but it failed: {error}")
            }
            Err(_) => panic!(
                "{what} should finish within {:?} on `{url}` (guarantee W1), but it did not",
                self.timeout()
            ),
        }
    }

    /// Acquires and releases a lock that only this case uses.
    pub(super) async fn locks_and_releases(&self, client: &LockClient) {
        // On a busy machine a request may time out, which is not the factory's fault.
        for _ in 0..2 {
            let cycle = async {
                let attempt = async { client.lock(self.key()).acquire().await?.release().await };
                match attempt.await {
                    Err(error) if error.is_unavailable() => Ok(Some(error)),
                    other => other.map(|()| None),
                }
            };
            match self.expect_ok("acquiring and releasing a free lock", cycle).await {
                Some(timeout) => self.record_rerun(&timeout.to_string()),
                None => return,
            }
        }

        let guard =
            self.expect_ok("acquiring a free lock", client.lock(self.key()).acquire()).await;
        self.expect_ok("releasing a lock", guard.release()).await;
    }
}

impl Attempt<'_> {
    /// Asserts that the attempt failed with one of these kinds, and returns the error.
    pub(super) fn assert_fails_with(&self, kinds: &[ErrorKind]) -> &Error {
        let error = self.assert_fails();
        assert!(
            kinds.contains(&error.kind()),
            "connecting to {} should fail with one of {kinds:?} (guarantee W3), but {self}",
            self.what
        );
        error
    }

    /// Asserts that the attempt failed with any error, and returns the error.
    pub(super) fn assert_fails(&self) -> &Error {
        match &self.outcome {
            Err(error) => error,
            Ok(_) => panic!("connecting to {} should fail (guarantee W3), but {self}", self.what),
        }
    }

    /// Asserts that the URL is rejected as one that can never work, and returns the error.
    pub(super) fn assert_rejected(&self) -> &Error {
        self.assert_fails_with(&[ErrorKind::Misconfigured, ErrorKind::Invalid])
    }

    /// Asserts that the error message contains one of these words.
    pub(super) fn assert_mentions(&self, words: &[&str]) {
        let message = self.assert_fails().to_string().to_lowercase();
        assert!(
            words.iter().any(|word| message.contains(&word.to_lowercase())),
            "the error for {} should mention one of {words:?} (guarantee W3), but {self}",
            self.what
        );
    }

    /// Asserts that neither the error nor its sources reveal a secret in any format.
    pub(super) fn assert_no_secret(&self) {
        let Err(error) = &self.outcome else { return };
        for (form, text) in renderings(error) {
            assert!(
                !self.subject.contains_secret(&text),
                "errors should not reveal a secret (contract of `ProviderFactory`), but after \
                 connecting to {}, {form} does: {self}",
                self.what
            );
        }
    }
}

impl fmt::Display for Attempt<'_> {
    /// Writes the result of the attempt, without secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.subject.redacted(&self.url);
        let took = self.took;
        match &self.outcome {
            Ok(_) => write!(f, "with `{url}` it succeeded after {took:?}"),
            Err(error) => {
                let message = self.subject.redacted(&format!("{error:#}"));
                write!(f, "with `{url}` it failed as {} after {took:?}: {message}", error.kind())
            }
        }
    }
}

/// Formats the error in every way that a user might, each with a description of the format.
fn renderings(error: &Error) -> Vec<(&'static str, String)> {
    let mut forms = vec![
        ("its `Display`", error.to_string()),
        ("its `Display` with causes", format!("{error:#}")),
        ("its `Debug`", format!("{error:?}")),
    ];
    let mut cause = error.source();
    while let Some(one) = cause {
        forms.push(("the `Display` of a cause", one.to_string()));
        forms.push(("the `Debug` of a cause", format!("{one:?}")));
        cause = one.source();
    }
    forms
}
