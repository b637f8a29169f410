//! The checks of `lockctl doctor`: the server's conditional writes, and the bucket's settings.

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

use crate::bucket::Bucket;
use crate::probe::{Purpose, replaces_absent_objects};
use crate::retention::LONGEST_KEEP;
use crate::verdict::judge;

#[async_trait]
impl Examine for Bucket {
    /// Runs the long probe, which writes its own objects but changes no lock.
    async fn examine(&self) -> Result<Vec<Finding>> {
        let retention = match judge(self, Purpose::Examination).await {
            Ok(retention) => retention.unwrap_or_default(),
            Err(error) if error.is_misconfigured() => {
                let advice = "Do not use this endpoint for locks until that is fixed.";
                return Ok(vec![Finding::problem(error.to_string(), advice)]);
            }
            Err(error) => return Err(error),
        };

        let mut findings = vec![Finding::fine("the server enforces conditional writes atomically")];
        if replaces_absent_objects(self).await? {
            findings.push(Finding::problem(
                "the server lets a conditional write replace an object that does not exist",
                "Locks are safe as long as nobody deletes their objects. Newer servers fix this.",
            ));
        }
        findings.extend(retention.early_deletion(LONGEST_KEEP));
        findings.extend(retention.versioning());
        Ok(findings)
    }
}
