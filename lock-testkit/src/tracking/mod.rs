//! Wrappers that record a case's requests, resend them, and check the responses for safety.

pub(crate) mod handle;
pub(crate) mod history;
pub(crate) mod resend;
pub(crate) mod safety;
pub(crate) mod slot;
pub(crate) mod steps;
