//! Notices a write that can never win, because its version is rejected although it is current.
//!
//! The register would otherwise retry until its lease had expired, and then report a timeout.

use std::collections::HashMap;
use std::sync::Mutex;

use lock_core::__private::locked;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};

/// How often one version may be read and then rejected.
const MAX_REJECTIONS: u32 = 5;

/// An entry stays behind if its operation is cancelled, so the map is cleared at this size.
const MAX_ENTRIES: usize = 1_024;

#[derive(Default)]
pub(crate) struct Stuck(Mutex<HashMap<String, Rejected>>);

struct Rejected {
    version: Option<String>,
    count: u32,
    /// Whether a read has returned the version since its last rejection. Without one, several
    /// writers have simply lost the same race.
    was_read: bool,
}

impl Stuck {
    pub(crate) fn record_read(&self, name: &str, version: Option<&str>) {
        let mut all = locked(&self.0);
        match all.get_mut(name) {
            Some(rejected) if rejected.version.as_deref() == version => rejected.was_read = true,
            _ => drop(all.remove(name)),
        }
    }

    /// Fails if the version has been rejected too often.
    pub(crate) fn record_rejection(&self, name: &str, version: Option<&str>) -> Result<()> {
        let mut all = locked(&self.0);
        let earlier = all.remove(name).filter(|earlier| earlier.version.as_deref() == version);
        let count = earlier.map_or(1, |earlier| earlier.count + u32::from(earlier.was_read));
        if count >= MAX_REJECTIONS {
            let message = "the store keeps rejecting the version that it returns; a cache may be \
                           serving old objects, or a proxy may be changing their ETags";
            return Err(Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied));
        }

        if all.len() >= MAX_ENTRIES {
            all.clear();
        }
        let version = version.map(str::to_owned);
        all.insert(name.to_owned(), Rejected { version, count, was_read: false });
        Ok(())
    }
}
