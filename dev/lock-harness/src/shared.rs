//! Sharing a server between tests that run at the same time.

use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A slot for a `static` whose value, unlike a `static`'s, is dropped after its last user.
#[derive(Debug, Default)]
pub struct Shared<T>(Mutex<Weak<T>>);

impl<T> Shared<T> {
    /// Creates an empty slot.
    pub const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Returns the value that other tests are using, or a new one from `start`.
    pub fn get(&self, start: impl FnOnce() -> T) -> Arc<T> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slot.upgrade().unwrap_or_else(|| {
            let started = Arc::new(start());
            *slot = Arc::downgrade(&started);
            started
        })
    }
}
