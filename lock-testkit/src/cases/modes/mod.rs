//! Shared locks and semaphores (M1, M2, M4, P).

pub(crate) mod permits;
pub(crate) mod semaphores;
pub(crate) mod shared;
