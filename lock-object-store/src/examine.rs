//! The checks of `lockctl doctor`: the server's conditional writes, and the bucket's settings.

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};

use crate::bucket::Bucket;
use crate::probe::{Purpose, replaces_absent_objects};
use crate::retention::Retention;
use crate::verdict::judge;

#[async_trait]
impl Examine for Bucket {
    /// Runs the long probe, which writes its own objects but changes no lock.
    async fn examine(&self) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();
        let mut retention = Retention::default();
        match judge(self, Purpose::Examination).await {
            Ok(reported) => {
                retention = reported.unwrap_or_default();
                findings.push(Finding::fine("the server enforces conditional writes atomically"));
                findings.extend(self.examine_absent_objects().await?);
            }
            Err(error) if error.is_denied() => {
                findings.push(self.untested("enforces conditional writes"));
            }
            Err(error) if error.is_misconfigured() => {
                let advice = "Do not use this endpoint for locks until that is fixed.";
                let finding = Finding::problem(error.to_string(), advice);
                return Ok(vec![finding.with_topic(error.topic().cloned())]);
            }
            Err(error) => return Err(error),
        }

        findings.extend(retention.findings(self.dialect.bucket));
        Ok(findings)
    }
}

impl Bucket {
    async fn examine_absent_objects(&self) -> Result<Option<Finding>> {
        match replaces_absent_objects(self).await {
            Ok(false) => Ok(None),
            // The object may be left from an earlier examination.
            Ok(true) => Ok(Some(Finding::problem(
                "the server has let a conditional write replace an object that does not exist",
                format!(
                    "Locks are safe as long as nobody deletes their objects. Newer servers fix \
                     this; after an upgrade, delete `{}probe/absent` to repeat the test.",
                    self.path
                ),
            ))),
            Err(error) if error.is_denied() => {
                Ok(Some(self.untested("refuses to replace an absent object")))
            }
            Err(error) => Err(error),
        }
    }

    fn untested(&self, behaviour: &str) -> Finding {
        Finding::unknown(format!(
            "it is unknown whether the server {behaviour}; check that with `lockctl doctor`, as a \
             user who may read and write `{}probe/*`",
            self.path
        ))
    }
}
