//! The store on dynalite, an emulator of DynamoDB, behind a relay that imitates what it lacks.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod application;
mod clocks;
mod conformance;
mod environment;
mod responses;
mod routine_errors;
mod support;
mod tables;
mod urls;
