#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod config;
mod connections;
mod dial;
mod error;
mod examine;
mod factory;
mod fence;
mod identity;
mod negotiation;
mod nowait;
mod provider;
mod register;
mod renewals;
mod schema;
mod session;
mod statement;
mod tls;
mod url;

pub use config::MysqlConfig;
pub use factory::factory;
pub use fence::{fence, fence_reader};
/// The database driver, re-exported so that your version matches the one this crate uses.
#[doc(no_inline)]
pub use mysql_async;
pub use provider::MysqlProvider;
pub use schema::SCHEMA;
