//! Translates the clouds' error codes. A status alone never means "absent" or a lost race.
//!
//! No error of the library becomes a source, because it quotes the request's URL and the response,
//! and so signatures and tokens.

use bytes::Bytes;
use http::Response;
use lock_cloud::wrong_clock;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind};

/// The codes of a 4xx response that say that the bucket or the account never takes such a request.
const PERMANENT_CODES: &[&str] = &[
    // S3, its imitators, and Google Cloud Storage
    "InvalidArgument",
    "InvalidBucketName",
    "InvalidEncryptionAlgorithmError",
    "InvalidRequest",
    "InvalidStorageClass",
    "InvalidURI",
    "KMS.DisabledException",
    "KMS.InvalidKeyUsageException",
    "KMS.KMSInvalidStateException",
    "KMS.NotFoundException",
    "KeyTooLongError",
    "MethodNotAllowed",
    "MissingContentMD5",
    "MissingSecurityHeader",
    "NotImplemented",
    "UserProjectMissing",
    // Azure
    "AccountRequiresHttps",
    "BlobArchived",
    "BlobImmutableDueToLegalHold",
    "BlobImmutableDueToPolicy",
    "BlobUsesCustomerSpecifiedEncryption",
    "ContainerDisabled",
    "InvalidBlobType",
    "InvalidHeaderValue",
    "InvalidQueryParameterValue",
    "InvalidResourceName",
    "InvalidUri",
    "MissingRequiredHeader",
    "OutOfRangeInput",
    "ResourceNotFound",
    "UnsupportedHeader",
    "UnsupportedHttpVerb",
];

/// What an unsuccessful response means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Absent,
    /// The object does not have the expected version.
    Mismatch,
    /// Another request is writing the object.
    Conflict,
    /// Too many requests, and this one was not applied.
    RateLimit,
    /// The store is overloaded, and may apply the request anyway.
    Overload,
    /// The credentials are wrong or have expired. Or the signature is too old, because the process
    /// was frozen after signing.
    Login,
    Permission,
    /// A Google bucket's retention policy forbids replacing the object.
    Retained,
    NoBucket,
    WrongRegion,
    /// The blob has one of Azure's own leases.
    Leased,
    Unsupported,
    /// One of the [`PERMANENT_CODES`]. Nothing says whether a write was applied.
    Permanent,
    /// Anything else, after which a write may have been applied.
    Other,
}

pub(crate) fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Returns the start of an element of an error's body, if that body is complete.
fn element(response: &Response<Bytes>, name: &str) -> Option<String> {
    let body = str::from_utf8(response.body()).ok().filter(|body| body.contains("</Error>"))?;
    let text = body.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next()?;
    Some(text.chars().take(300).collect())
}

fn code(response: &Response<Bytes>) -> String {
    let azure = header(response, "x-ms-error-code").map(str::to_owned);
    azure.or_else(|| element(response, "Code")).unwrap_or_default()
}

impl Refusal {
    pub(crate) fn of(response: &Response<Bytes>) -> Self {
        match (response.status().as_u16(), &*code(response)) {
            (404, "NoSuchKey" | "BlobNotFound") => Self::Absent,
            (412, "PreconditionFailed" | "ConditionNotMet") | (409, "BlobAlreadyExists") => {
                Self::Mismatch
            }
            (409, "ConditionalRequestConflict") => Self::Conflict,
            (429, _) => Self::RateLimit,
            (503, "SlowDown" | "SlowDownRead" | "SlowDownWrite" | "ServerBusy") => Self::Overload,
            (401, _)
            | (
                400 | 403,
                "ExpiredToken"
                | "InvalidToken"
                | "TokenRefreshRequired"
                | "InvalidAccessKeyId"
                | "SignatureDoesNotMatch"
                | "RequestTimeTooSkewed"
                | "AuthenticationFailed"
                | "InvalidAuthenticationInfo",
            ) => Self::Login,
            (403, "RetentionPolicyNotMet") => Self::Retained,
            (403, code) if !code.is_empty() => Self::Permission,
            (404, "NoSuchBucket" | "ContainerNotFound") => Self::NoBucket,
            (301, "PermanentRedirect")
            | (400, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                Self::WrongRegion
            }
            (412, "LeaseIdMissing") => Self::Leased,
            (501, "NotImplemented") => Self::Unsupported,
            (400..=499, code) if PERMANENT_CODES.contains(&code) => Self::Permanent,
            _ => Self::Other,
        }
    }
}

/// Returns whether a response is neither a store's refusal nor a sign of passing trouble.
pub(crate) fn is_strange(response: &Response<Bytes>) -> bool {
    let is_passing = matches!(response.status().as_u16(), 408 | 429 | 500..);
    !is_passing && code(response).is_empty() && Refusal::of(response) == Refusal::Other
}

/// Returns the error for an unsuccessful response. `place` describes the bucket, and `needs` says
/// which permissions the request needs.
pub(crate) fn explain(response: &Response<Bytes>, place: &str, needs: &str) -> Error {
    let code = code(response);
    let status = response.status().as_u16();
    let detail = element(response, "Message").unwrap_or_default();

    let refusal = Refusal::of(response);
    if let (Refusal::Login, Some(error)) = (refusal, wrong_clock(header(response, "date"))) {
        return error;
    }

    let (kind, message) = match refusal {
        Refusal::RateLimit | Refusal::Overload => {
            (ErrorKind::Unavailable, format!("the store is throttling requests to {place}"))
        }
        // These messages can quote the request's headers.
        Refusal::Login => (
            ErrorKind::Denied,
            format!("the store rejected the credentials with {status} `{code}`; renew them"),
        ),
        Refusal::Permission => {
            // Google gives the reason only here, such as a read-only scope or the account's name.
            let reason =
                element(response, "Details").map(|it| format!(" {it}")).unwrap_or_default();
            let message = format!("access to {place} was denied with `{code}`: {detail}{reason}");
            (ErrorKind::Denied, format!("{message}; {needs}"))
        }
        Refusal::Retained => (
            ErrorKind::Misconfigured,
            format!("{place} has a retention policy, but locks must be rewritten; use one without"),
        ),
        Refusal::NoBucket => {
            (ErrorKind::Misconfigured, format!("{place} does not exist; create it first"))
        }
        Refusal::WrongRegion => {
            let region = header(response, "x-amz-bucket-region").map(str::to_owned);
            let advice = match region.or_else(|| element(response, "Region")) {
                Some(region) => format!("set `region={region}`"),
                None => "check `region`".to_owned(),
            };
            (ErrorKind::Misconfigured, format!("{place} is in another region; {advice}"))
        }
        Refusal::Leased => (
            ErrorKind::Foreign,
            "another program has taken an Azure lease on the key's blob".to_owned(),
        ),
        Refusal::Permanent if detail.contains("Object Lock") || code.contains("Immutable") => (
            ErrorKind::Misconfigured,
            format!(
                "{place} retains its objects with Object Lock or an immutability policy, but locks \
                 must be rewritten; use one without"
            ),
        ),
        Refusal::Unsupported | Refusal::Permanent
            if detail.to_lowercase().contains("encryption") =>
        {
            (
                ErrorKind::Misconfigured,
                format!("{place} refused the encryption settings with `{code}`: {detail}"),
            )
        }
        Refusal::Permanent if code != "NotImplemented" => (
            ErrorKind::Misconfigured,
            format!("{place} refused the request with {status} `{code}`: {detail}"),
        ),
        Refusal::Unsupported | Refusal::Permanent => (
            ErrorKind::Misconfigured,
            format!("the server does not support conditional writes, which locks need: {detail}"),
        ),
        _ if code.is_empty() => return not_from_store(status),
        _ => (ErrorKind::Unavailable, format!("the store failed with {status} `{code}`: {detail}")),
    };

    // These refusals do not prove that the store left the object unchanged.
    let may_apply = matches!(refusal, Refusal::Overload | Refusal::Permanent | Refusal::Other);
    let effect = if may_apply { Effect::Unknown } else { Effect::NotApplied };
    Error::new(kind, message).with_effect(effect)
}

/// Returns the error for a response that a proxy has made up or damaged.
pub(crate) fn not_from_store(status: u16) -> Error {
    let problem = match status {
        301..=303 | 307 | 308 => "is a redirect, which is never followed",
        _ => "is incomplete or not from an object store",
    };
    let message =
        format!("a response with the status {status} {problem}; check the endpoint, and any proxy");
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::Unknown)
}

/// Translates the library's failure to send a request.
pub(crate) fn unsent(error: &object_store::Error) -> Error {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    // The cache of credentials has translated its own errors.
    let ours = causes.find_map(|cause| cause.downcast_ref::<Error>()).cloned();
    let error = ours.unwrap_or_else(|| match error.to_string().contains("CryptoProvider") {
        true => Error::misconfigured("signing a request needs the `tls` feature"),
        false => Error::misconfigured("failed to sign a request; check the credentials"),
    });
    error.with_effect(Effect::NotApplied)
}
