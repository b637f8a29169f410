//! How `until_free` stays out of the way of permits.
//!
//! It waits as a reader, and a queued reader keeps every later claim from a semaphore's free
//! permits. So while permits hold the key, it takes no place in the store's queue, and polls from a
//! second local queue. A rejected attempt does not say who holds the key, so the head of either
//! queue inspects it, and redirects all of that queue's callers if they are in the wrong one.

use super::acquisition::Acquisition;
use super::schedule::Purpose;
use crate::backend::{Capability, Limit, Mode};
use crate::engine::wait_queue::Waiter;
use crate::error::{Error, ErrorKind, Result, has_too_many_readers, too_many_readers};
use crate::fairness::Fairness;

impl Acquisition {
    /// Checks that this caller and those in its queue are in the right one, before it pauses.
    ///
    /// # Errors
    ///
    /// Fails if the key is full of readers, which [ends the wait](Self::ends_watch).
    pub(super) async fn check_queue(&mut self) -> Result<()> {
        let is_aside = self.settings.purpose == Purpose::WatchAside;
        let is_head = self.waiter.as_ref().is_some_and(Waiter::is_head);
        let has_own_place = self.settings.fairness == Fairness::Fifo && !is_aside;
        let info = self.bound.engine.provider.info();
        let max_readers = info.max_holders().unwrap_or(Limit::MAX).get() as usize;
        if !(is_head || has_own_place)
            || !info.declared().has(Capability::Semaphores)
            || self.observed.has_failed()
        {
            return Ok(());
        }

        if is_head {
            let done_by = self.now().after(self.bound.engine.latency.grace());
            self.update_queue_state(|state| state.next_request = done_by);
        }
        let may_have_permits = match self.inspect_until(self.timing.deadline()).await {
            // PostgreSQL says only that such a key is held.
            Ok(found)
                if found.live() >= max_readers
                    && found.holder().is_some_and(|one| one.mode() == Mode::Shared) =>
            {
                let error = Error::new(ErrorKind::Contended, "the key has its maximum of readers");
                return Err(too_many_readers(error));
            }
            Ok(found) => !found.limits().is_empty(),
            Err(error) if error.is_unavailable() => return Ok(()),
            // The store cannot tell, or this user may not ask.
            Err(_) => true,
        };

        if may_have_permits != is_aside {
            self.waiter.iter().for_each(Waiter::redirect_readers);
        }
        Ok(())
    }

    /// Leaves this queue and the store's, so that the next pause is spent in the other one.
    pub(super) fn change_queue(&mut self) -> Result<()> {
        self.rotate_owner()?;

        let was_aside = self.settings.purpose == Purpose::WatchAside;
        self.settings.purpose = if was_aside { Purpose::Watch } else { Purpose::WatchAside };
        self.settings.hints = was_aside && self.bound.lock.as_hints().is_some();
        // The default strategy polls more often without hints.
        if self.settings.retry.is_none() {
            self.schedule.restart_strategy();
        }
        Ok(())
    }

    /// Returns whether an error is as good as a grant: a key that is full of readers has no writer.
    pub(super) fn ends_watch(&self, error: &Error) -> bool {
        self.settings.purpose != Purpose::Hold && has_too_many_readers(error)
    }
}
