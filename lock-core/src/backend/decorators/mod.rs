//! Providers that wrap another provider.

mod deferred;
mod forward;
mod pointers;
mod prefixed;

pub(crate) use deferred::Deferred;
pub use prefixed::{Prefixed, check_prefix};
