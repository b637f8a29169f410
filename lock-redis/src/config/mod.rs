//! Configuration: server addresses, credentials and lock options.

pub(crate) mod aliases;
#[cfg(feature = "cluster")]
pub(crate) mod ask;
pub(crate) mod builder;
pub(crate) mod driver;
pub(crate) mod options;
pub(crate) mod timeouts;
pub(crate) mod tls;
pub(crate) mod topology;
pub(crate) mod url;

pub use self::builder::RedisConfig;
pub use self::options::RedisOptions;
