//! The Leases of a namespace as a compare-and-swap register.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use lock_core::__private::incomplete_batch;
use lock_core::backend::Examine;
use lock_core::connection::wrong_protocol;
use lock_core::{Error, ErrorKind, Result};
use lock_register::{
    Changes, ForeignHolder, ForeignLocks, Found, Limits, Listed, Names, Records, Register, Scanned,
    Sweep, Time, Watch, Write,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::{Api, Reply};
use crate::error::{self, Status};
use crate::lease::{HELD, IDLE_AFTER, Lease, MANAGER, now};
use crate::name::lease_name;

pub(crate) const GROUP: &str = "/apis/coordination.k8s.io/v1";

/// How many Leases one request lists.
const PAGE: usize = 250;

/// The whole Lease that was read, since a write must preserve what others have put there.
type Version = Arc<Lease>;

pub(crate) struct Leases(pub(crate) Api);

/// Leaves half of the 256 KiB that an object's annotations may have to other tools.
pub(crate) fn limits() -> Limits {
    Limits::default().with_record(128 * 1024)
}

impl Leases {
    fn path(&self, rest: &str) -> String {
        format!("{GROUP}/namespaces/{}/leases{rest}", self.0.namespace)
    }

    /// Returns a page of our Leases that match a label selector, and the token of the next page.
    async fn list(
        &self,
        selector: &str,
        token: &str,
    ) -> Result<(Vec<Lease>, Time, Option<String>)> {
        #[derive(Deserialize)]
        struct Page {
            metadata: Value,
            items: Vec<Lease>,
        }

        let [selector, token] =
            [selector, token].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string());
        let path = self.path(&format!("?labelSelector={selector}&limit={PAGE}&continue={token}"));
        let reply = self.0.call(Method::GET, &path, Vec::new()).await?;

        let Page { metadata, mut items } = match reply.code {
            // The token has expired, and the response has one that continues in the latest state.
            StatusCode::GONE if status(&reply).metadata["continue"].is_string() => {
                Page { metadata: status(&reply).metadata, items: Vec::new() }
            }
            _ => self.0.decode(&reply, "list")?,
        };

        items.retain(|lease| lease.foreign_holder().is_none());
        let next = metadata["continue"].as_str().filter(|next| !next.is_empty());
        Ok((items, reply.time?, next.map(str::to_owned)))
    }
}

fn status(reply: &Reply) -> Status {
    serde_json::from_slice(&reply.body).unwrap_or_default()
}

#[async_trait]
impl Register for Leases {
    type Version = Version;

    async fn read(&self, name: &str) -> Result<Found<Version>> {
        // Without a `resourceVersion`, the server returns the latest state rather than a cached
        // one.
        let reply = self.0.call(Method::GET, &self.path(&format!("/{name}")), Vec::new()).await?;
        let is_absent = reply.code == StatusCode::NOT_FOUND;
        if is_absent && status(&reply).details["name"] != name {
            let message = "a proxy in front of the API server responded with 404 Not Found";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let record =
            if is_absent { None } else { Some(self.0.decode::<Lease>(&reply, "get")?.split()) };
        Ok(Found { record, time: reply.time? })
    }

    async fn swap(&self, name: &str, expected: Option<&Version>, new: Write<'_>) -> Result<bool> {
        let lease = expected.map_or_else(|| Lease::new(name), |lease| Lease::clone(lease));
        let body = serde_json::to_vec(&lease.with(&new)).map_err(|cause| {
            Error::new(ErrorKind::Corrupt, "failed to encode the Lease").with_source(cause)
        })?;

        // PUT also creates, and unlike POST it works under a Role with `resourceNames`.
        let path = self.path(&format!("/{name}?fieldManager={MANAGER}"));
        let reply = self.0.call(Method::PUT, &path, body).await?;
        match reply.code.as_u16() {
            200 | 201 => Ok(true),
            409 => Ok(false),
            // The Lease exists, so this counted as an update without a version.
            422 if expected.is_none() && status(&reply).message.contains("resourceVersion") => {
                Ok(false)
            }
            _ => {
                let verbs = if expected.is_some() { "update" } else { "create` and `update" };
                Err(self.0.error(&reply, verbs))
            }
        }
    }

    fn limits(&self) -> Limits {
        limits()
    }

    fn as_records(&self) -> Option<&dyn Records> {
        Some(self)
    }

    fn as_sweep(&self) -> Option<&dyn Sweep<Version>> {
        Some(self)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(&self.0)
    }

    fn as_watch(&self) -> Option<&dyn Watch<Version>> {
        Some(self)
    }

    fn as_names(&self) -> Option<&dyn Names> {
        Some(self)
    }

    fn as_foreign_locks(&self) -> Option<&dyn ForeignLocks<Version>> {
        Some(self)
    }

    fn throttled_for(&self) -> Duration {
        self.0.throttled_for()
    }
}

impl Names for Leases {
    fn name(&self, key: &str) -> String {
        lease_name(key)
    }
}

impl ForeignLocks<Version> for Leases {
    fn foreign_holder(&self, lease: &Version) -> Option<ForeignHolder> {
        lease.foreign_holder()
    }
}

#[async_trait]
impl Watch<Version> for Leases {
    async fn watch(&self, name: &str, changes: &Changes<Version>) -> Result<()> {
        #[derive(Deserialize)]
        struct Event {
            r#type: String,
            object: Lease,
        }

        // Version 0 starts with the current state, and lets the server use its cache.
        let query = format!("?watch=1&resourceVersion=0&fieldSelector=metadata.name%3D{name}");
        let response = self.0.send(Method::GET, &self.path(&query), Vec::new()).await?;
        let code = response.status();
        let mut body = response.into_body();
        if !code.is_success() {
            let body = body.collect_bytes().await.map_err(error::transport)?;
            return Err(self.0.explain(code, &body, "watch"));
        }

        // Each event is one line of JSON, which may span several frames.
        let mut pending = Vec::new();
        while let Some(frame) = body.frame().await {
            pending.extend(frame.map_err(error::transport)?.data_ref().into_iter().flatten());
            while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
                let event = serde_json::from_slice(pending.drain(..=end).as_slice());
                let Event { r#type, object } = event.map_err(|_| wrong_protocol("Kubernetes"))?;
                match r#type.as_str() {
                    "ADDED" | "MODIFIED" => changes.send(Some(object.split())),
                    "DELETED" => changes.send(None),
                    _ => return Ok(()),
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Records for Leases {
    async fn page(&self, _prefix: &str, cursor: &str) -> Result<(Listed, Option<String>)> {
        let (leases, time, next) = self.list(HELD, cursor).await?;
        let record = |(lease, record): (Version, _)| (lease.metadata.name.clone(), record);
        let records = leases.into_iter().map(Lease::split).map(record).collect();
        Ok((Listed { records, time }, next))
    }
}

#[async_trait]
impl Sweep<Version> for Leases {
    /// Examines only idle Leases, which the server selects and returns in the order of their names.
    async fn scan(&self, after: &str, limit: usize) -> Result<Scanned<Version>> {
        let selector = format!("{IDLE_AFTER}<{}", now().as_secs());
        let mut token = String::new();
        loop {
            let (mut leases, time, more) = self.list(&selector, &token).await?;
            leases.retain(|lease| lease.is_idle(time.lease()) && !lease.is_terminating());
            leases.retain(|lease| lease.metadata.name.as_str() > after);

            // Skip pages that have nothing to clean up.
            if let Some(more) = more.clone().filter(|_| leases.is_empty()) {
                token = more;
                continue;
            }

            let has_more = more.is_some() || leases.len() > limit;
            leases.truncate(limit);
            let next = leases.last().filter(|_| has_more).map(|last| last.metadata.name.clone());
            let named =
                |(lease, record): (Version, _)| (lease.metadata.name.clone(), lease, record);
            let idle = leases.into_iter().map(Lease::split).map(named).collect();
            return Ok(Scanned { idle, next, time });
        }
    }

    async fn delete(&self, leases: Vec<(String, Version)>) -> Result<()> {
        let mut protected = Vec::new();
        for (name, lease) in leases {
            let uid = &lease.metadata.uid;
            let version = &lease.metadata.resource_version;
            let body = json!({ "preconditions": { "uid": uid, "resourceVersion": version } });
            let path = self.path(&format!("/{name}"));
            let reply = self.0.call(Method::DELETE, &path, body.to_string().into_bytes()).await?;

            match reply.code.as_u16() {
                200 | 202 | 404 | 409 => {}
                // An admission policy can protect some Leases, whereas a Role applies to all.
                400 | 403 | 422 if !error::is_from_rbac(&status(&reply).message) => {
                    protected.push((name, self.0.error(&reply, "delete")));
                }
                _ => return Err(self.0.error(&reply, "delete")),
            }
        }

        let Some((name, error)) = protected.first() else { return Ok(()) };
        let count = protected.len();
        tracing::warn!(lease = name, count, %error, "the cleanup skips Leases that it cannot delete");
        Err(incomplete_batch("some Leases cannot be deleted"))
    }

    async fn sample(&self) -> Result<Option<String>> {
        Ok(Some(String::new()))
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases").field("namespace", &self.0.namespace).finish_non_exhaustive()
    }
}
