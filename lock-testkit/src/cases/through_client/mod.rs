//! The client's guarantees for holding and waiting, on top of the store (G, W).

pub(crate) mod guard;
pub(crate) mod loss;
pub(crate) mod release;
pub(crate) mod waiting;
