#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod config;
mod error;
mod examine;
mod exchange;
mod provider;
mod register;
mod table;

/// The SDK, for [`DynamoDbConfig::client`].
#[doc(no_inline)]
pub use aws_sdk_dynamodb;
pub use config::DynamoDbConfig;
pub use provider::{DynamoDbProvider, factory};
