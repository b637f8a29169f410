//! The checks of `lockctl doctor`: the server's version and clock, and the user's permissions.

use std::collections::BTreeSet;

use async_trait::async_trait;
use http::Method;
use lock_core::backend::{Examine, Finding};
use lock_core::{Error, ErrorKind, Result};
use serde_json::{Value, json};

use crate::api::Api;
use crate::lease::now;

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
        let sent = now();
        let namespace = &self.namespace;
        let reply = self.call(Method::GET, "/version", Vec::new()).await?;
        let version: Value = self.decode(&reply, "get")?;
        let version = version["gitVersion"].as_str().unwrap_or("of an unknown version");
        let mut findings =
            vec![Finding::fine(format!("Kubernetes {version}, namespace `{namespace}`"))];

        // The server read its clock at some point during the request.
        let time = reply.time?.day();
        let distance = sent.saturating_sub(time).max(time.saturating_sub(now())).as_secs();
        if distance > 1 {
            findings.push(Finding::problem(
                format!("this machine's clock is {distance} s away from the API server's"),
                "A crashed holder's lock is freed that much later. Synchronize the clocks.",
            ));
        }

        self.examine_permissions(&mut findings).await?;
        Ok(findings)
    }
}

impl Api {
    /// Reports each verb that the user lacks, and whether its Role covers only certain Leases.
    async fn examine_permissions(&self, findings: &mut Vec<Finding>) -> Result<()> {
        let namespace = &self.namespace;
        let names = self.named_leases().await?;

        let mut is_limited = false;
        for (verb, consequence) in VERBS {
            if self.may(verb, None).await? {
                continue;
            }

            is_limited |= verb == "get" && !names.is_empty();
            // A few named Leases need no listing or cleanup.
            let mut is_fine = is_limited && matches!(verb, "list" | "delete");
            for name in names.iter().filter(|_| is_limited) {
                is_fine = is_fine || self.may(verb, Some(name)).await?;
            }
            if !is_fine {
                findings.push(Finding::problem(
                    format!("this user may not `{verb}` Leases in `{namespace}`"),
                    format!("Without it, {consequence}. Add the verb to the Role."),
                ));
            }
        }

        if is_limited {
            // `lockctl doctor` skips its test lock if a finding starts with these words.
            let names = Vec::from_iter(names).join("`, `");
            findings.push(Finding::fine(format!("this user is limited to the Leases `{names}`")));
        }
        Ok(())
    }

    /// Returns whether the user may apply a verb to one Lease, or to all.
    async fn may(&self, verb: &str, name: Option<&str>) -> Result<bool> {
        let resource = json!({
            "namespace": self.namespace, "verb": verb, "group": "coordination.k8s.io",
            "resource": "leases", "name": name,
        });
        let status =
            self.review("selfsubjectaccessreviews", json!({ "resourceAttributes": resource }));
        let status = status.await?;

        let is_decided = status["allowed"] == true || status["denied"] == true;
        match status["evaluationError"].as_str().filter(|_| !is_decided) {
            // For example, an authorization webhook has timed out.
            Some(cause) => Err(Error::new(
                ErrorKind::Unavailable,
                format!("the API server could not check the permission to `{verb}`: {cause}"),
            )),
            None => Ok(status["allowed"] == true),
        }
    }

    /// Returns the Leases that the user's rules name.
    async fn named_leases(&self) -> Result<BTreeSet<String>> {
        let status = self.review("selfsubjectrulesreviews", json!({ "namespace": self.namespace }));
        let status = status.await?;
        let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let rules = items(&status["resourceRules"]).into_iter();
        let rules = rules.filter(|rule| items(&rule["resources"]).contains(&json!("leases")));
        let names = rules.flat_map(|rule| items(&rule["resourceNames"]));
        Ok(names.filter_map(|name| name.as_str().map(str::to_owned)).collect())
    }

    async fn review(&self, kind: &str, spec: Value) -> Result<Value> {
        let path = format!("/apis/authorization.k8s.io/v1/{kind}");
        let body = json!({ "spec": spec });
        let reply = self.call(Method::POST, &path, body.to_string().into()).await?;
        Ok(self.decode::<Value>(&reply, "create")?["status"].take())
    }
}
