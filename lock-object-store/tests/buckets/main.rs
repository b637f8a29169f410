//! The stores on MinIO and Azurite, behind a relay that imitates other servers and their faults.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod conformance;
mod environment;
mod objects;
mod paced;
mod probe;
mod responses;
mod routine_errors;
mod support;
mod urls;
