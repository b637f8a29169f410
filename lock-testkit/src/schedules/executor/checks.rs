//! Compares responses and inspections with the model, for as long as timing cannot affect them.

use lock_core::Capability;

use super::{Executor, OWNERS, Op, Outcome, Sent, metadata_for};
use crate::schedules::model::{Listed, Response, Seen};

impl Executor<'_> {
    /// Checks a response against the model, and drops subscriptions that are no longer needed.
    pub(super) fn compare(
        &mut self,
        number: usize,
        key: usize,
        sent: Sent,
        response: Response,
    ) -> Outcome {
        self.stop_if_grant_may_lapse(key);
        self.model.compare(key, sent.request, response)?;
        if matches!(response, Response::Released | Response::Rejected) {
            self.stop_if_break_may_be_due(key);
        }
        self.track_unconfirmed_grant(key);
        match (sent.op, response) {
            (_, Response::Held(_)) | (Op::Renew(_) | Op::Raise(_), Response::NotHeld) => {}
            (Op::HandOver(further), Response::Given { .. }) => {
                self.slots[(number + further) % OWNERS].subscriptions[key] = None;
            }
            _ => self.slots[number].subscriptions[key] = None,
        }
        Ok(())
    }

    /// In real time, stops checking a key before an unconfirmed grant by the queue can lapse.
    fn stop_if_grant_may_lapse(&mut self, key: usize) {
        let now = self.subject.clock().now();
        if !self.subject.is_exact() && self.timings[key].grant_may_lapse(now) {
            self.model.stop_checking(key);
        }
    }

    /// In real time, stops checking a key that a release may have left free for other libraries.
    pub(super) fn stop_if_break_may_be_due(&mut self, key: usize) {
        let now = self.subject.clock().now();
        let has_waiters = self.slots.iter().any(|slot| slot.subscriptions[key].is_some());
        if !self.subject.is_exact() && has_waiters && self.timings[key].break_may_be_due(now) {
            self.model.stop_checking(key);
        }
    }

    pub(super) fn track_unconfirmed_grant(&mut self, key: usize) {
        self.timings[key].record_step(self.began, self.model.is_unconfirmed(key));
    }

    pub(super) async fn inspect(&mut self, key: usize) -> Outcome {
        let found = self.slots[0].locks[key].occupancy().await;
        let found = match found {
            Ok(found) => found,
            Err(error) if error.is_unavailable() => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };

        let mut listed = Vec::new();
        for holder in found.holders() {
            let owner = self.owners.get(&holder.owner()).copied();
            let owner = owner.ok_or_else(|| {
                format!(
                    "guarantee I1: inspection reported {holder:?} for key {key}, which is not an \
                     owner in this schedule"
                )
            })?;

            let is_early = self.model.may_lack_metadata(key, owner) && holder.metadata().is_empty();
            let is_right = is_early || *holder.metadata() == metadata_for(owner);
            if self.subject.has(Capability::Metadata) && !is_right {
                return Err(format!(
                    "guarantee I1: inspection reported the wrong metadata for owner {owner}: \
                     {holder:?}"
                ));
            }

            let remaining = holder.remaining();
            let token = holder.fencing();
            listed.push(Listed { owner, mode: holder.mode(), remaining, token });
        }

        self.stop_if_grant_may_lapse(key);
        self.model.inspect(key, &Seen { live: found.live(), listed, waiting: found.waiting() })
    }
}
