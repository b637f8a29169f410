#![doc = include_str!("../README.md")]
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
mod proxy;
mod register;

pub use config::KubernetesConfig;
/// The client library, for [`KubernetesConfig::client`].
#[doc(no_inline)]
pub use kube;
pub use name::lease_name;
pub use provider::{KubernetesProvider, factory};
