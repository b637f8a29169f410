#![doc = include_str!("../README.md")]

mod clock;
mod factory;
mod faults;
mod holders;
mod provider;
mod store;
mod values;
mod waiters;

pub use clock::ManualClock;
pub use factory::{MemoryFactory, factory};
pub use faults::{Call, Fault, Faults, Faulty};
/// The operations into which faults can be injected, re-exported from `lock-core`.
pub use lock_core::backend::Verb;
pub use provider::{MemoryBuilder, MemoryProvider};
