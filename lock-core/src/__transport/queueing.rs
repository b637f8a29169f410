//! Tells a store's connections which requests are made for the waiters in a key's queue.
//!
//! A register sees only reads and writes, but a crowd of waiters must not open more connections
//! when the server is slow.

tokio::task_local! {
    static IS_QUEUEING: bool;
}

/// Marks every request that this future makes as a waiter's, if `is_queueing` is true.
pub fn as_queueing<F: Future>(is_queueing: bool, requests: F) -> impl Future<Output = F::Output> {
    IS_QUEUEING.scope(is_queueing, requests)
}

/// Returns whether the caller's request is a waiter's.
pub fn is_queueing() -> bool {
    IS_QUEUEING.try_with(|is_queueing| *is_queueing).unwrap_or_default()
}
