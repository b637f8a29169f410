//! Connections: opening them, checking the server and routing commands.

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
#[cfg(feature = "cluster")]
mod shards;
