//! The store on a real kube-apiserver, as the service account from the manual.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod client_go;
mod clocks;
mod conformance;
mod connecting;
mod credentials;
mod leases;
mod outages;
mod proxies;
mod routine_errors;
mod support;
