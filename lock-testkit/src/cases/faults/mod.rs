//! Cases that disrupt the store through the subject's hooks, or block its runtime.

pub(crate) mod connections;
pub(crate) mod data_loss;
pub(crate) mod hooks;
pub(crate) mod leaks;
pub(crate) mod outages;
pub(crate) mod runtimes;
