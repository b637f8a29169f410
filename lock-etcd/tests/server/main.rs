//! The suites and the behaviour that is specific to etcd, on real clusters.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod batches;
mod clients;
mod clusters;
mod data;
mod doctor;
mod etcdctl;
mod failover;
mod leases;
mod logins;
mod requests;
mod seating;
mod slow_members;
mod suites;
#[path = "../support/mod.rs"]
mod support;
mod waiting;
