//! The objects under a path as a compare-and-swap register.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use lock_cloud::with_pause;
use lock_core::Result;
use lock_core::backend::{Examine, Finding, Limit};
use lock_register::{Found, Limits, Listed, Records, Register, VALUE_SUFFIX, Write};

use crate::bucket::{Bucket, Content, Put};
use crate::config::ObjectStoreConfig;
use crate::deferred::DeferredProbe;
use crate::probe::Purpose;
use crate::stuck::Stuck;
use crate::verdict::{Verdicts, judge};

const LOCKS: &str = "locks/";
const VALUES: &str = "values/";

/// How many objects a page of a listing has. Each of them has to be read, and all at once.
const PAGE: usize = 32;

/// How many holders of one key can keep renewing, if the store allows one write per second.
const PACED_HOLDERS: u32 = 4;

pub(crate) struct Objects {
    pub(crate) bucket: Arc<Bucket>,
    deferred_probe: Option<DeferredProbe>,
    stuck: Stuck,
    has_warned_of_deletion: AtomicBool,
    has_warned_of_versions: AtomicBool,
}

impl Objects {
    /// Connects, and checks that a custom endpoint enforces conditions.
    pub(crate) async fn open(config: &ObjectStoreConfig) -> Result<Self> {
        let connecting = async {
            let bucket = Bucket::open(config).await?;
            let verdicts = Verdicts::read(&bucket).await;
            let verdicts =
                verdicts.map_err(|error| with_pause(error, bucket.throttle.remaining()))?;
            let is_trusted = verdicts.apply(&bucket)?;
            Ok((bucket, is_trusted))
        };
        let (bucket, is_trusted) = config.settings.connecting(connecting).await?;

        let mut deferred_probe = None;
        if !is_trusted {
            match judge(&bucket, Purpose::FirstUse).await {
                Err(error) if error.is_denied() => deferred_probe = Some(DeferredProbe::default()),
                Err(error) => return Err(with_pause(error, bucket.throttle.remaining())),
                Ok(_) => {}
            }
        }

        Ok(Self {
            bucket: Arc::new(bucket),
            deferred_probe,
            stuck: Stuck::default(),
            has_warned_of_deletion: AtomicBool::new(false),
            has_warned_of_versions: AtomicBool::new(false),
        })
    }

    /// Reads an object of a listing, and returns its record's name and content if it is ours.
    async fn listed(&self, object: &str) -> Result<Option<(String, Vec<u8>)>> {
        let content = match self.bucket.get(object).await {
            Ok((found, _)) => found.map(|(_, content)| content.into()),
            Err(error) if error.is_foreign() => None,
            Err(error) => return Err(error),
        };
        Ok(object.strip_prefix(LOCKS).map(str::to_owned).zip(content))
    }

    fn warn(&self, has_warned: &AtomicBool, finding: Option<Finding>) {
        let Some(Finding { what, advice: Some(advice), .. }) = finding else { return };
        if !has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(place = self.bucket.place, advice, "{what}");
        }
    }
}

/// Returns the name of a record's object, within the URL's path.
fn object_of(name: &str) -> String {
    match name.strip_suffix(VALUE_SUFFIX) {
        Some(name) => format!("{VALUES}{name}"),
        None => format!("{LOCKS}{name}"),
    }
}

#[async_trait]
impl Register for Objects {
    /// An ETag, or a generation. Neither can be known in advance.
    type Version = String;

    async fn read(&self, name: &str) -> Result<Found<String>> {
        let (object, time) = self.bucket.get(&object_of(name)).await?;
        self.stuck.record_read(name, object.as_ref().map(|(version, _)| version.as_str()));
        Ok(Found { record: object.map(|(version, content)| (version, content.into())), time })
    }

    async fn swap(&self, name: &str, expected: Option<&String>, new: Write<'_>) -> Result<bool> {
        if let Some(probe) = &self.deferred_probe {
            probe.pass(&self.bucket).await?;
        }

        let expected = expected.map(String::as_str);
        let content = Content {
            bytes: Bytes::copy_from_slice(new.record),
            keep: new.keep,
            has_other_holders: new.holder.is_some_and(|holder| holder.has_others),
        };

        match self.bucket.put(&object_of(name), expected, content).await? {
            Put::Written(retention) => {
                self.warn(&self.has_warned_of_deletion, retention.early_deletion(new.keep));
                self.warn(&self.has_warned_of_versions, retention.versioning());
                Ok(true)
            }
            Put::Mismatch => self.stuck.record_rejection(name, expected).map(|()| false),
            Put::Busy => Ok(false),
        }
    }

    fn limits(&self) -> Limits {
        match Limit::new(PACED_HOLDERS) {
            Ok(few) if !self.bucket.spacing.interval.is_zero() => {
                lock_cloud::limits().with_holders(few)
            }
            _ => lock_cloud::limits(),
        }
    }

    fn as_records(&self) -> Option<&dyn Records> {
        Some(self)
    }

    fn as_examine(&self) -> Option<&dyn Examine> {
        Some(&*self.bucket)
    }

    fn throttled_for(&self) -> Duration {
        self.bucket.throttle.remaining()
    }
}

#[async_trait]
impl Records for Objects {
    async fn page(&self, prefix: &str, cursor: &str) -> Result<(Listed, Option<String>)> {
        let token = Some(cursor).filter(|cursor| !cursor.is_empty());
        // On Azure, the library leaves out the object whose name is the whole prefix.
        let prefix = prefix.get(..prefix.len().saturating_sub(1)).unwrap_or_default();
        let (names, next, time) =
            self.bucket.list(&format!("{LOCKS}{prefix}"), token, PAGE).await?;
        let found = try_join_all(names.iter().map(|name| self.listed(name))).await?;
        Ok((Listed { records: found.into_iter().flatten().collect(), time }, next))
    }
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").field("place", &self.bucket.place).finish_non_exhaustive()
    }
}

#[cfg(all(test, feature = "azure", feature = "s3", feature = "tls"))]
mod tests;
