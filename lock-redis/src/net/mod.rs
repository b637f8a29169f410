//! Connections: opening them, checking the server and routing commands.
//!
//! Renewals have a dedicated connection. Releases share the acquisition connection to save packets,
//! unless it is congested. An undo can thus overtake its acquisition, which the tombstone covers.
//!
//! In a cluster, the driver owns the connections, so a silent one can only be replaced together
//! with all the others. The driver also resends requests, so errors there have an unknown effect.

pub(crate) mod call;
pub(crate) mod checks;
#[cfg(feature = "cluster")]
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod endpoint;
pub(crate) mod identity;
pub(crate) mod links;
pub(crate) mod listener;
#[cfg(feature = "cluster")]
mod node;
pub(crate) mod scan;
#[cfg(feature = "sentinel")]
pub(crate) mod sentinel;
#[cfg(feature = "cluster")]
mod shards;
pub(crate) mod slot;
