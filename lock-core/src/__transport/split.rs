//! Keeps what background renewals wait for out of the application's reach.
//!
//! A task whose runtime is blocked, or a future that nobody polls, keeps whatever it holds. Tokio's
//! mutexes and semaphores are fair, so it is even given what it was only waiting for.

use crate::__private::is_in_background;

/// One value for the application's runtimes, and another for the background runtime.
#[derive(Debug, Default)]
pub struct Split<T> {
    /// The value that all of the application's runtimes share.
    pub application: T,
    /// The value for the background runtime, whose tasks are always polled.
    pub background: T,
}

impl<T> Split<T> {
    /// Calls `create` for each of the two values.
    pub fn new(create: impl Fn() -> T) -> Self {
        Self { application: create(), background: create() }
    }

    /// Returns the value for the current runtime.
    pub fn current(&self) -> &T {
        if is_in_background() { &self.background } else { &self.application }
    }
}
