//! The checks of `lockctl doctor`: the server's version and clock, and the user's permissions.

use async_trait::async_trait;
use http::Method;
use lock_core::Result;
use lock_core::backend::{Examine, Finding};
use serde_json::{Value, json};

use crate::api::Api;
use crate::lease::now;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// Each verb, and what happens without it.
const VERBS: [(&str, &str); 6] = [
    ("get", "no lock works"),
    ("create", "only existing Leases can be locked"),
    ("update", "no lock works"),
    ("watch", "waiters poll twice a second"),
    ("list", "locks cannot be listed, and idle Leases are never deleted"),
    ("delete", "idle Leases are never deleted"),
];

#[async_trait]
impl Examine for Api {
    async fn examine(&self) -> Result<Vec<Finding>> {
        let (namespace, reply) =
            (&self.namespace, self.call(Method::GET, "/version", Vec::new()).await?);
        let version: Value = self.decode(&reply, "get")?;
        let version = version["gitVersion"].as_str().unwrap_or("of an unknown version");
        let mut findings =
            vec![Finding::fine(format!("Kubernetes {version}, namespace `{namespace}`"))];
        let distance = reply.time?.day().abs_diff(now()).as_secs();
        if distance > 1 {
            findings.push(Finding::problem(
                format!("this machine's clock is {distance} s away from the API server's"),
                "A crashed holder's lock is freed that much later. Synchronize the clocks.",
            ));
        }
        for (verb, consequence) in VERBS {
            let resource = json!({
                "namespace": namespace, "verb": verb, "group": "coordination.k8s.io", "resource": "leases"
            });
            let review = json!({ "spec": { "resourceAttributes": resource } }).to_string();
            let review: Value =
                self.decode(&self.call(Method::POST, REVIEWS, review.into()).await?, verb)?;
            if review["status"]["allowed"] != true {
                findings.push(Finding::problem(
                    format!("this user may not `{verb}` Leases in `{namespace}`"),
                    format!("Without it, {consequence}. Add the verb to the Role, unless that allows it for named Leases."),
                ));
            }
        }
        Ok(findings)
    }
}
