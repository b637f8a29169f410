//! The requests that read and write records.

pub(crate) mod batch;
pub(crate) mod combine;
pub(crate) mod lock;
pub(crate) mod pending;
pub(crate) mod queues;
pub(crate) mod quiet;
pub(crate) mod sweeper;
pub(crate) mod traces;
pub(crate) mod values;
