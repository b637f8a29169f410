//! The probe of a client that was not allowed to write when it connected.
//!
//! Such a client can look at locks. It may be given the right to write later, and must then not use
//! a server that nobody has probed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_core::__transport::delayed_by;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::bucket::Bucket;
use crate::probe::Purpose;
use crate::verdict::{Verdicts, judge};

#[derive(Default)]
pub(crate) struct DeferredProbe {
    /// Outside the mutex, which may have passed to a request that nobody polls.
    has_passed: AtomicBool,
    /// Has at most one task, since a probe can take longer than the request that starts it.
    running: Mutex<JoinSet<Result<()>>>,
}

impl DeferredProbe {
    /// Returns once the bucket's endpoint has passed.
    pub(crate) async fn pass(&self, bucket: &Arc<Bucket>) -> Result<()> {
        if self.has_passed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let reason = "the test of the server's conditional writes";
        let result = delayed_by(reason, self.run_or_join(bucket)).await;
        result.map_err(|error| error.with_effect(Effect::NotApplied))
    }

    async fn run_or_join(&self, bucket: &Arc<Bucket>) -> Result<()> {
        let mut running = self.running.lock().await;
        if self.has_passed.load(Ordering::Relaxed) {
            return Ok(());
        }

        if running.is_empty() {
            let bucket = Arc::clone(bucket);
            running.spawn(async move {
                match Verdicts::read(&bucket).await?.apply(&bucket)? {
                    true => Ok(()),
                    false => judge(&bucket, Purpose::FirstUse).await.map(drop),
                }
            });
        }

        let Some(Ok(result)) = running.join_next().await else {
            return Err(Error::new(ErrorKind::Unavailable, "the test of the server was cancelled"));
        };
        self.has_passed.store(result.is_ok(), Ordering::Relaxed);
        result
    }
}
