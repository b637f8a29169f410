//! The checks of `lockctl doctor`: the server's version and clock, and the user's permissions.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use lock_core::__private::Topic;
use lock_core::backend::{Examine, Finding};
use lock_core::{Error, ErrorKind, Result};
use serde_json::{Value, json};

use crate::api::{Api, Reply};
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
        let version = self.unless_refused(&reply)?;
        let mut findings = vec![match version["gitVersion"].as_str() {
            Some(version) => {
                Finding::fine(format!("Kubernetes {version}, namespace `{namespace}`"))
            }
            None => Finding::unknown(format!(
                "Kubernetes of an unknown version (check it with `kubectl version`), namespace \
                 `{namespace}`"
            )),
        }];

        // The server read its clock at some point during the request.
        let distance =
            |time: Duration| sent.saturating_sub(time).max(time.saturating_sub(now())).as_secs();
        match reply.time.map(|time| distance(time.day())) {
            Ok(0 | 1) => {}
            Ok(distance) => findings.push(Finding::problem(
                format!("this machine's clock is {distance} s away from the API server's"),
                "A crashed holder's lock is freed that much later. Synchronize the clocks.",
            )),
            Err(error) if reply.code.is_success() => return Err(error),
            // A proxy's refusal may have no date.
            Err(_) => findings.push(Finding::unknown(
                "the API server's clock is unknown; check that it agrees with this machine's",
            )),
        }

        self.examine_permissions(&mut findings).await?;
        Ok(findings)
    }
}

impl Api {
    /// Reports each verb that the user lacks, and whether its Role covers only certain Leases.
    async fn examine_permissions(&self, findings: &mut Vec<Finding>) -> Result<()> {
        let namespace = &self.namespace;

        // A user who may not get every Lease may still have a Role for certain ones.
        let is_limited = self.may("get", None).await? == Some(false);
        let names = match self.named_leases().await? {
            Some(names) if is_limited => names,
            None if is_limited => {
                // Beside a webhook, every user's list is incomplete, so this excuses no denial.
                findings.push(self.unknown("whether this user has rights on named Leases"));
                BTreeSet::new()
            }
            _ => BTreeSet::new(),
        };

        let mut undecided = Vec::new();
        for (verb, consequence) in VERBS {
            // A few named Leases need no listing or cleanup.
            if !names.is_empty() && matches!(verb, "list" | "delete") {
                continue;
            }
            match self.may_with_any(verb, &names).await? {
                Some(true) => {}
                Some(false) => findings.push(Finding::problem(
                    format!("this user may not `{verb}` Leases in `{namespace}`"),
                    format!("Without it, {consequence}. Add the verb to the Role."),
                )),
                None => undecided.push(verb),
            }
        }

        if !undecided.is_empty() {
            let verbs = undecided.join("`, `");
            findings.push(self.unknown(&format!("whether this user may `{verbs}` Leases")));
        }
        if !names.is_empty() {
            let names = Vec::from_iter(names).join("`, `");
            let finding = Finding::fine(format!("this user is limited to the Leases `{names}`"));
            findings.push(finding.with_topic(Some(Topic::NamedLeases)));
        }
        Ok(())
    }

    fn unknown(&self, question: &str) -> Finding {
        Finding::unknown(format!(
            "it is unknown {question}, because the API server did not say; check the user's Roles \
             in `{}`",
            self.namespace
        ))
    }

    /// Like [`may`](Self::may), for all Leases or else for any of `names`.
    async fn may_with_any(&self, verb: &str, names: &BTreeSet<String>) -> Result<Option<bool>> {
        let mut answer = Some(false);
        let names = Vec::from_iter(names.iter().map(|name| Some(name.as_str())));
        for name in [None].into_iter().chain(names) {
            match self.may(verb, name).await? {
                Some(true) => return Ok(Some(true)),
                Some(false) => {}
                None => answer = None,
            }
        }
        Ok(answer)
    }

    /// Returns whether the user may apply a verb to one Lease, or to all, if the server can tell.
    async fn may(&self, verb: &str, name: Option<&str>) -> Result<Option<bool>> {
        let resource = json!({
            "namespace": self.namespace, "verb": verb, "group": "coordination.k8s.io",
            "resource": "leases", "name": name,
        });
        let status =
            self.review("selfsubjectaccessreviews", json!({ "resourceAttributes": resource }));
        let status = status.await?;

        let is_decided = status["allowed"] == true || status["denied"] == true;
        match status["evaluationError"].as_str() {
            // For example, an authorization webhook has timed out.
            Some(cause) if !is_decided => Err(Error::new(
                ErrorKind::Unavailable,
                format!("the API server could not check the permission to `{verb}`: {cause}"),
            )),
            _ => Ok(status["allowed"].as_bool()),
        }
    }

    /// Returns the Leases that the user's rules name, or `None` if it is unknown whether any do.
    async fn named_leases(&self) -> Result<Option<BTreeSet<String>>> {
        let status = self.review("selfsubjectrulesreviews", json!({ "namespace": self.namespace }));
        let status = status.await?;
        let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let rules = items(&status["resourceRules"]).into_iter();
        let rules = rules.filter(|rule| items(&rule["resources"]).contains(&json!("leases")));
        let names = rules.flat_map(|rule| items(&rule["resourceNames"]));
        let names = BTreeSet::from_iter(names.filter_map(|name| name.as_str().map(str::to_owned)));

        // A webhook's rules cannot be listed.
        let is_complete = !status.is_null() && status["incomplete"] != true;
        Ok((is_complete || !names.is_empty()).then_some(names))
    }

    /// Returns the status of a review, or null if the server does not provide it.
    async fn review(&self, kind: &str, spec: Value) -> Result<Value> {
        let path = format!("/apis/authorization.k8s.io/v1/{kind}");
        let body = json!({ "spec": spec });
        let reply = self.call(Method::POST, &path, body.to_string().into()).await?;
        Ok(self.unless_refused(&reply)?["status"].clone())
    }

    /// Decodes a reply. A refusal becomes null, because locks work without these requests.
    fn unless_refused(&self, reply: &Reply) -> Result<Value> {
        match self.decode(reply, "") {
            Err(error) if !error.is_unavailable() => Ok(Value::Null),
            decoded => decoded,
        }
    }
}
