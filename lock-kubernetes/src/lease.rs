//! The Lease object: our record in an annotation, and its holder mirrored in `spec` for client-go.
//!
//! Only the first holder is mirrored, and client-go reads nothing else. A `holderIdentity` that
//! this crate did not write counts as a foreign holder.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use lock_register::{ForeignHolder, HolderSummary, Write};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Our name in `managedFields`.
pub(crate) const MANAGER: &str = "leasehold";

/// The annotation that holds the record.
const RECORD: &str = "leasehold/record";
/// The annotation that repeats the `holderIdentity` that we wrote. Any other is a foreign holder.
const IDENTITY: &str = "leasehold/holder";
/// The label of Leases that had a holder of ours at the last write.
pub(crate) const HELD: &str = "leasehold/held";
/// The label with the Unix time from which a Lease may be deleted. Only those that we created have
/// it.
pub(crate) const IDLE_AFTER: &str = "leasehold/idle-after";

/// A Lease. Fields that we do not use are written back unchanged.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) name: String,
    /// Part of the version. Without it, a stale write would recreate a deleted Lease.
    pub(crate) uid: Option<String>,
    pub(crate) resource_version: Option<String>,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    /// The server keeps these if a write omits them.
    #[serde(skip_serializing)]
    managed_fields: Vec<Value>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    holder_identity: Option<String>,
    lease_duration_seconds: Option<u32>,
    acquire_time: Option<String>,
    renew_time: Option<String>,
    lease_transitions: Option<i32>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl Lease {
    /// Creates a Lease that we may delete again.
    pub(crate) fn new(name: &str) -> Self {
        let labels = [(IDLE_AFTER.to_owned(), String::new())].into();
        let metadata = Metadata { name: name.to_owned(), labels, ..Metadata::default() };
        Self { metadata, spec: Spec::default() }
    }

    /// Separates the record, which is empty if there is none. The rest serves as its version.
    pub(crate) fn split(mut self) -> (Arc<Self>, Vec<u8>) {
        let record = self.metadata.annotations.remove(RECORD).unwrap_or_default();
        (Arc::new(self), record.into_bytes())
    }

    /// Returns this Lease as it is after a write.
    pub(crate) fn with(mut self, write: &Write<'_>) -> Self {
        let Metadata { labels, annotations, .. } = &mut self.metadata;
        annotations.insert(RECORD.to_owned(), String::from_utf8_lossy(write.record).into_owned());
        if let Some(idle_after) = labels.get_mut(IDLE_AFTER) {
            *idle_after = now().saturating_add(write.keep).as_secs().to_string();
        }

        // The holder in `spec` is only ours to clear if we wrote it.
        let ours = annotations
            .remove(IDENTITY)
            .filter(|ours| Some(ours) == self.spec.holder_identity.as_ref());
        labels.remove(HELD);
        if let Some(holder) = &write.holder {
            labels.insert(HELD.to_owned(), "true".to_owned());
            annotations.insert(IDENTITY.to_owned(), self.spec.hold(holder, ours));
        } else if ours.is_some() {
            self.spec.holder_identity = Some(String::new());
            self.spec.lease_duration_seconds = Some(1);
        }
        self
    }

    /// Returns the holder in `spec`, unless we wrote it.
    pub(crate) fn foreign_holder(&self) -> Option<ForeignHolder> {
        let identity =
            self.spec.holder_identity.as_ref().filter(|identity| !identity.is_empty())?;
        if self.metadata.annotations.get(IDENTITY) == Some(identity) {
            return None;
        }

        // `renewTime` is by the holder's clock, which may be behind. These are by the server's.
        let writes = self.metadata.managed_fields.iter();
        let writes =
            writes.filter(|one| one["manager"] != MANAGER && one["fieldsV1"]["f:spec"].is_object());
        let times =
            writes.filter_map(|one| one["time"].as_str()).chain(self.spec.renew_time.as_deref());
        let renewed = times.filter_map(|time| humantime::parse_rfc3339(time).ok()).max();
        let renewed = renewed.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());

        let duration =
            self.spec.lease_duration_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        let expires = renewed.zip(duration).map(|(time, duration)| time + duration);
        Some(ForeignHolder::new(identity, expires))
    }

    /// Returns whether the Lease has been deleted, and only a finalizer keeps it.
    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.other.contains_key("deletionTimestamp")
    }

    /// Returns whether we created this Lease, and its last write asked to keep it until before
    /// `now`.
    pub(crate) fn is_idle(&self, now: Duration) -> bool {
        let idle_after = self.metadata.labels.get(IDLE_AFTER).and_then(|time| time.parse().ok());
        idle_after.is_some_and(|idle_after: u64| idle_after < now.as_secs())
    }
}

impl Spec {
    /// Shows a holder, and returns its identity. `shown` is the current one, if we wrote it.
    fn hold(&mut self, holder: &HolderSummary, shown: Option<String>) -> String {
        static HOST: LazyLock<String> =
            LazyLock::new(|| gethostname::gethostname().to_string_lossy().into_owned());

        let suffix = format!("_{:016x}", holder.owner.as_u64());
        let time =
            humantime::format_rfc3339_micros(SystemTime::UNIX_EPOCH + holder.as_of).to_string();

        // A change of owner counts as a transition.
        let same = shown.filter(|shown| shown.ends_with(&suffix));
        if same.is_none() {
            let transitions = self.lease_transitions.map_or(0, |count| count.saturating_add(1));
            self.acquire_time = Some(time.clone());
            self.lease_transitions = Some(transitions);
        }

        // After a grant by the queue, only the holder's own next write can supply its host.
        let identity = match same {
            _ if holder.is_writer => format!("{}{suffix}", *HOST),
            same => same.unwrap_or_else(|| format!("unknown{suffix}")),
        };

        // client-go overlooks a change of `renewTime` within one second, hence the extra one.
        let seconds = holder.remaining.as_millis().div_ceil(1_000) + 1;
        let seconds = i32::try_from(seconds).unwrap_or(i32::MAX).cast_unsigned();
        self.renew_time = Some(time);
        self.lease_duration_seconds = Some(seconds);
        self.holder_identity.insert(identity).clone()
    }
}

/// Returns this machine's wall clock, as the time since the Unix epoch.
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

impl fmt::Debug for Lease {
    /// Omits the record, which contains owner tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lease").field(&self.metadata.resource_version).finish()
    }
}
