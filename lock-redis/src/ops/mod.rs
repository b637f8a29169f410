//! Lock operations and the Lua scripts that implement them.

pub(crate) mod batch;
mod bound_claim;
#[cfg(test)]
pub(crate) mod injection;
mod joint;
pub(crate) mod lock;
mod reply;
pub(crate) mod scripts;
pub(crate) mod split;
pub(crate) mod store;
mod values;
