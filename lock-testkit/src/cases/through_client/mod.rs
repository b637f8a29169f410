//! The client's guarantees for holding and waiting, on top of the store (G, W).

pub mod guard;
pub mod loss;
pub mod release;
pub mod waiting;
