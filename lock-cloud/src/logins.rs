//! Observes the requests of a login, to tell an outage from a denial and to keep secrets out of
//! errors.
//!
//! The libraries report both as text, and quote the service's response. That response can quote the
//! request, and with it a token. So the libraries get only its error code.

use std::error::Error as StdError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, DATE, RETRY_AFTER};
use http::{Response, Uri};
use lock_core::__private::locked;
use lock_core::{Error, Result};
use lock_register::Throttle;

/// How the paths of the clouds' metadata services start. Most machines have no such service, so one
/// that does not respond only means that there are no credentials.
const METADATA_PATHS: [&str; 3] = ["/latest/", "/metadata/identity/", "/computeMetadata/"];

/// For how long a first login is repeated if it is unclear whether its failure will pass, as when a
/// metadata service is either starting or absent. A machine without credentials still gets its
/// advice within a lazy client's request timeout.
const BRIEF_PATIENCE: Duration = Duration::from_secs(3);

/// This name resolves only inside Google Cloud.
const GOOGLE_HOST: &str = "metadata.google.internal";

/// Error codes that report passing trouble, whatever the status.
const PASSING_CODES: [&str; 8] = [
    "IDPCommunicationError",
    "InternalFailure",
    "RequestLimitExceeded",
    "RequestTimeout",
    "ServiceUnavailable",
    "Throttling",
    "TooManyRequests",
    "temporarily_unavailable",
];

/// STS gives this code both for a token that it cannot verify yet, and for one that is wrong.
const DOUBTFUL_CODE: &str = "InvalidIdentityToken";

tokio::task_local! {
    static CURRENT: Login;
}

/// One call to a source of credentials. It remembers its last request.
#[derive(Clone, Default)]
pub(crate) struct Login(Arc<Mutex<Option<Exchange>>>);

#[derive(Clone)]
struct Exchange {
    uri: Uri,
    outcome: Outcome,
    /// Whether this request or an earlier one has [found a server](finds_server).
    has_found_server: bool,
}

#[derive(Clone)]
enum Outcome {
    /// The library has stopped waiting.
    Silence,
    Failed(Error),
    Accepted,
    Refused {
        status: u16,
        code: Option<String>,
        pause: Duration,
    },
}

/// Why a login has failed.
pub(crate) struct Cause {
    /// Holds no secret.
    pub(crate) text: String,
    /// Whether a later login may succeed without anyone's help.
    pub(crate) is_passing: bool,
    /// For how long a first login is worth repeating.
    pub(crate) patience: Duration,
    /// How long the service has asked to be left alone.
    pub(crate) pause: Duration,
}

impl Cause {
    fn new(text: String, is_passing: bool) -> Self {
        let patience = if is_passing {
            Duration::MAX
        } else if text.contains(DOUBTFUL_CODE) {
            BRIEF_PATIENCE
        } else {
            Duration::ZERO
        };
        Self { text, is_passing, patience, pause: Duration::ZERO }
    }
}

impl Login {
    /// Treats every request that `loading` makes as part of this login.
    pub(crate) fn observe<F: Future>(
        &self,
        loading: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), loading)
    }

    /// Explains the error with which the login has ended.
    pub(crate) fn cause_of(&self, error: &(dyn StdError + 'static)) -> Cause {
        let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
        let own_error = causes.find_map(|cause| cause.downcast_ref::<Error>());
        let Some(exchange) = locked(&self.0).clone() else {
            // An application's own HTTP client cannot be observed.
            let text = first_lines(error);
            let is_passing =
                own_error.is_some_and(Error::is_unavailable) || has_passing_code(&text);
            return Cause::new(text, is_passing);
        };

        let path = exchange.uri.path();
        let is_metadata = METADATA_PATHS.iter().any(|start| path.starts_with(start));
        let (what, is_passing) = match &exchange.outcome {
            Outcome::Silence | Outcome::Failed(_) if is_metadata => {
                let patience = exchange.patience_without_response();
                return Cause {
                    text: first_lines(error),
                    is_passing: false,
                    patience,
                    pause: Duration::ZERO,
                };
            }
            Outcome::Silence => ("did not respond".to_owned(), true),
            Outcome::Failed(error) => (format!("failed: {error:#}"), error.is_unavailable()),
            // The parser's error could quote the credentials.
            Outcome::Accepted => {
                let detail = own_error.map(|error| format!(": {error}")).unwrap_or_default();
                (format!("returned no usable credentials{detail}"), false)
            }
            Outcome::Refused { status, code, .. } => {
                // Azure's metadata service responds with 410 while it is being updated.
                let is_passing = matches!(status, 408 | 429 | 500..)
                    || is_metadata && *status == 410
                    || code.as_deref().is_some_and(has_passing_code);
                let code = code.as_ref().map(|code| format!(" `{code}`")).unwrap_or_default();
                (format!("responded with {status}{code}"), is_passing)
            }
        };

        let service = if is_metadata { "metadata service" } else { "login service" };
        let host = exchange.uri.host().unwrap_or_default();
        let mut cause = Cause::new(format!("the {service} at {host} {what}"), is_passing);

        if let Outcome::Refused { status, pause, .. } = exchange.outcome {
            cause.pause = pause;
            // Azure's identity endpoints also respond with 404 during an update, but so does
            // another cloud's metadata service at the same address.
            if status == 404 && exchange.uri.query().is_some_and(|it| it.contains("api-version=")) {
                cause.patience = cause.patience.max(BRIEF_PATIENCE);
            }
        }
        cause
    }

    fn record(&self, uri: &Uri, outcome: Outcome) {
        let mut last = locked(&self.0);
        let has_found_server = last.as_ref().is_some_and(|last| last.has_found_server)
            || matches!(&outcome, Outcome::Failed(error) if finds_server(uri, error));
        *last = Some(Exchange { uri: uri.clone(), outcome, has_found_server });
    }
}

impl Exchange {
    /// Returns for how long to keep asking a metadata service that has not responded.
    ///
    /// In a new pod, Google's takes a few seconds to start. AWS's has no such delay.
    fn patience_without_response(&self) -> Duration {
        if self.uri.path().starts_with("/latest/") {
            Duration::ZERO
        } else if self.has_found_server {
            Duration::MAX
        } else {
            BRIEF_PATIENCE
        }
    }
}

/// Returns whether a failed request shows that this machine has a service at that address.
fn finds_server(uri: &Uri, error: &Error) -> bool {
    let is_refused = format!("{error:#}").to_lowercase().contains("connection refused");
    error.is_disconnected() || (is_refused && uri.host() == Some(GOOGLE_HOST))
}

/// Awaits the response to a request. If that is part of a login, this records it, and reduces a
/// refusal to its code.
pub(crate) async fn screen(
    uri: Uri,
    sending: impl Future<Output = Result<Response<Bytes>>>,
) -> Result<Response<Bytes>> {
    let Ok(login) = CURRENT.try_with(Login::clone) else { return sending.await };
    login.record(&uri, Outcome::Silence);
    let failed = |error: &Error| login.record(&uri, Outcome::Failed(error.clone()));
    let mut response = sending.await.inspect_err(failed)?;
    if response.status().is_success() {
        login.record(&uri, Outcome::Accepted);
        return Ok(response);
    }

    let body = String::from_utf8_lossy(response.body());
    let code = code_in(&body).map(str::to_owned);
    let reduced = match (&code, body.trim_start().starts_with('<')) {
        (None, _) => String::new(),
        (Some(code), true) => {
            format!("<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>")
        }
        (Some(code), false) => format!(r#"{{"error":"{code}","code":"{code}"}}"#),
    };
    *response.body_mut() = reduced.into();
    response.headers_mut().remove(CONTENT_LENGTH);

    let status = response.status().as_u16();
    let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
    let throttle = Throttle::default();
    throttle.record(status, header(RETRY_AFTER), header(DATE));
    login.record(&uri, Outcome::Refused { status, code, pause: throttle.remaining() });
    Ok(response)
}

/// Finds the error code in a body of XML or JSON. Only a short word counts, which no token is.
fn code_in(body: &str) -> Option<&str> {
    ["<Code>", r#""error""#, r#""code""#, r#""Code""#].iter().find_map(|name| {
        let rest = body.split_once(name)?.1.trim_start_matches([':', ' ', '"']);
        let code = rest.split(['<', '"']).next()?;
        let is_word = code.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        (is_word && (1..40).contains(&code.len())).then_some(code)
    })
}

fn has_passing_code(text: &str) -> bool {
    PASSING_CODES.iter().any(|code| text.contains(code))
}

/// Joins the messages of an error and its sources. Each is cut at its first line break, literal or
/// escaped, because that is where AWS starts to quote a request.
fn first_lines(error: &(dyn StdError + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |&cause| cause.source()) {
        let message = cause.to_string();
        let line = message.trim().lines().next().unwrap_or_default();
        let line = line.split("\\n").next().unwrap_or_default().trim();
        // Some libraries repeat a cause in the message of its effect.
        if !text.contains(line) {
            text = if text.is_empty() { line.to_owned() } else { format!("{text}: {line}") };
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cause of a login that quotes the response to its only request.
    async fn cause_after(uri: &'static str, response: Option<(u16, &'static str)>) -> Cause {
        let sending = async {
            let unreachable = || Error::new(lock_core::ErrorKind::Unavailable, "unreachable");
            let (status, body) = response.ok_or_else(unreachable)?;
            Ok(Response::builder().status(status).body(Bytes::from(body)).unwrap())
        };
        let login = Login::default();
        let screened = login.observe(screen(Uri::from_static(uri), sending)).await;
        let quoted = format!("{screened:?}");
        assert!(!quoted.contains("s3cret") || screened.unwrap().status() == 200, "{quoted}");
        login.cause_of(&std::io::Error::other(quoted))
    }

    #[tokio::test]
    async fn only_trouble_that_can_pass_is_an_outage_and_no_secret_is_quoted() {
        let sts = "https://sts.example/?token=s3cret";
        let metadata = "http://metadata.example/latest/api/token";
        for (uri, response, is_passing, says) in [
            (sts, None, true, "unreachable"),
            (sts, Some((503, "s3cret")), true, "503"),
            (sts, Some((400, "<Code>Throttling</Code>s3cret")), true, "`Throttling`"),
            (sts, Some((403, "<Code>AccessDenied</Code>s3cret")), false, "`AccessDenied`"),
            (sts, Some((401, r#"{"error": "invalid_client", "a": "s3cret"}"#)), false, "_client`"),
            (sts, Some((400, r#"{"error":"s3cret"}"#)), false, "400"),
            (sts, Some((200, "s3cret")), false, "no usable"),
            (metadata, None, false, "unreachable"),
            (metadata, Some((404, "")), false, "404"),
            (metadata, Some((410, "")), true, "410"),
        ] {
            let Cause { text, is_passing: found, .. } = cause_after(uri, response).await;
            assert_eq!(found, is_passing, "{text}");
            assert!(text.contains(says) && !text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn other_messages_end_at_their_first_line_break() {
        for message in ["bad signature\ntoken:s3cret", r"bad signature\ntoken:s3cret"] {
            assert_eq!(first_lines(&std::io::Error::other(message)), "bad signature");
        }
    }
}
