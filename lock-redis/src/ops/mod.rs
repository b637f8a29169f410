//! Lock operations and the Lua scripts that implement them.

mod batch;
mod bound_claim;
mod joint;
pub(crate) mod lock;
mod reply;
pub(crate) mod scripts;
pub(crate) mod split;
pub(crate) mod store;
mod values;
