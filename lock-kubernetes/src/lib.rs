#![doc = include_str!("../README.md")]
//!
//! # Stored data
//!
//! | Field | Content |
//! |---|---|
//! | annotation `leasehold/record` | the holders, the queue and the last fencing token, in the format that [`RegisterProvider`](lock_register::RegisterProvider) documents |
//! | annotation `leasehold/holder` | the `holderIdentity` that leasehold wrote; any other is a foreign holder |
//! | label `leasehold/held` | present if the last write left a holder |
//! | label `leasehold/idle-after` | the Unix time from which the Lease may be deleted |
//! | `spec` | the first holder, and the time until the last holder's lease expires, for client-go and `kubectl` |
//!
//! A client deletes idle Leases in the background when it creates its first Lease, and after every
//! 32 more. Finding them makes the server read the whole namespace. The release that follows the
//! first such sweep waits up to a second for it, so that short-lived processes clean up too.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod clients;
mod config;
mod credentials;
mod error;
mod examine;
mod kubeconfig;
mod lease;
mod name;
mod plugin;
mod provider;
mod register;

pub use config::KubernetesConfig;
/// The client library, for [`KubernetesConfig::client`].
pub use kube;
pub use name::lease_name;
pub use provider::{KubernetesProvider, factory};
