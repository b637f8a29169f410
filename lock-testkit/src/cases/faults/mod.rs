//! Cases that disrupt the store through the subject's hooks.

pub mod connections;
pub mod data_loss;
pub mod hooks;
pub mod leaks;
pub mod outages;
