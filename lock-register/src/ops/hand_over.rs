//! Giving a key to another owner in one write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use lock_core::Result;
use lock_core::backend::{Claim, HandOver, Transfer};

use crate::contract::register::Register;
use crate::ops::lock::{RegisterLock, unless_held};
use crate::ops::race::Priority;

#[async_trait]
impl<R: Register> HandOver for RegisterLock<R> {
    async fn hand_over(&self, next: &Claim) -> Result<Transfer> {
        self.claim.mode().require_hand_over_to(next.mode())?;
        let max_holders = self.register.limits().holders();
        let next = next.clone();

        let found_held = Arc::new(AtomicBool::new(false));
        let has_seen = Arc::clone(&found_held);
        let transfer = self.step(Priority::Holder, move |claim, record, time| {
            let step = record.hand_over(claim, &next, max_holders, time)?;
            has_seen.fetch_or(step.result != Transfer::NotHeld, Ordering::Relaxed);
            Ok(step)
        });
        transfer.await.map_err(|error| unless_held(error, &found_held))
    }
}
