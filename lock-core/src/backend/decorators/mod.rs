//! Providers that wrap another provider.

#[macro_use]
mod forward;

mod deferred;
mod pointers;
mod prefixed;

pub(crate) use deferred::Deferred;
pub use prefixed::{Prefixed, check_prefix};
