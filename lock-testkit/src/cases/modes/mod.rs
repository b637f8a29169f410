//! Shared locks and semaphores (M1, M2, M4, P).

pub mod permits;
pub mod semaphores;
pub mod shared;
