//! What the response to a write reveals about the bucket's lifecycle rules and versioning.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::Response;
use lock_core::backend::Finding;

use crate::error::header;

const DAY: Duration = Duration::from_hours(24);

/// The longest time for which a record is needed: the longest TTL, and a day.
pub(crate) const LONGEST_KEEP: Duration = Duration::from_secs(366 * DAY.as_secs());

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retention {
    /// How long it is until a lifecycle rule deletes the object. Only S3 says so.
    expires_in: Option<Duration>,
    is_versioned: bool,
}

impl Retention {
    /// `is_paced` marks R2, which has no versioning but sends a version for every write.
    pub(crate) fn of(response: &Response<Bytes>, is_paced: bool) -> Self {
        let rule = header(response, "x-amz-expiration");
        let date = rule.and_then(|rule| rule.split_once("expiry-date=\"")?.1.split('"').next());
        let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
        let versions = ["x-amz-version-id", "x-ms-version-id"].map(|name| header(response, name));
        Self {
            expires_in: date.map(|date| date.duration_since(SystemTime::now()).unwrap_or_default()),
            is_versioned: !is_paced
                && versions.into_iter().flatten().any(|version| version != "null"),
        }
    }

    /// Reports on the lifecycle rules and the versioning of a `bucket`, as its cloud calls it.
    ///
    /// Many servers mention neither in a response, so their silence proves nothing.
    pub(crate) fn findings(&self, bucket: &str) -> [Finding; 2] {
        let lifecycle = self.early_deletion(LONGEST_KEEP).unwrap_or_else(|| {
            Finding::unknown(match self.expires_in {
                Some(_) => "a lifecycle rule keeps the test's objects for over a year".to_owned(),
                None => format!(
                    "the lifecycle rules are unknown; check in the {bucket}'s settings that none \
                     deletes leasehold's objects within 400 days"
                ),
            })
        });
        let versioning = self.versioning().unwrap_or_else(|| {
            Finding::unknown(format!(
                "it is unknown whether old versions are kept; check in the {bucket}'s settings \
                 that versioning and soft delete are off"
            ))
        });
        [lifecycle, versioning]
    }

    /// Reports a lifecycle rule that would delete an object before `keep` has passed.
    pub(crate) fn early_deletion(&self, keep: Duration) -> Option<Finding> {
        let days = self.expires_in.filter(|left| *left < keep)?.as_secs() / DAY.as_secs();
        Some(Finding::problem(
            format!("a lifecycle rule deletes leasehold's objects after {days} days"),
            "A finished job or an idempotency key that is remembered for longer would run again. \
             Exclude the path from the rule, or raise it to 400 days.",
        ))
    }

    pub(crate) fn versioning(&self) -> Option<Finding> {
        self.is_versioned.then(|| {
            Finding::problem(
                "the bucket keeps old versions of its objects",
                "Every renewal adds one, and some servers reject writes after 10,000. Use a bucket \
                 without versioning.",
            )
        })
    }
}
