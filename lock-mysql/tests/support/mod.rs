//! Connects drivers and providers to the servers of `lock-harness`.

#![allow(dead_code, reason = "each test target uses different helpers")]

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim};
use lock_core::{ErrorKind, Lock, LockClient, LockProvider as _};
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_mysql::mysql_async::{Conn, Opts, OptsBuilder, Pool};
use lock_mysql::{MysqlConfig, MysqlProvider};

/// Access to a server's database `app`.
pub(crate) trait Connect {
    /// Returns the options of the user `app`.
    fn opts(&self) -> Opts;

    async fn root(&self) -> Conn;

    fn opts_via(&self, proxy: &Proxy) -> Opts {
        OptsBuilder::from_opts(self.opts()).tcp_port(proxy.port).into()
    }

    fn config(&self) -> MysqlConfig {
        MysqlConfig::new(self.opts()).migrate(true)
    }

    fn configs(&self) -> [MysqlConfig; 2] {
        configs(self.opts())
    }
}

impl Connect for Server {
    fn opts(&self) -> Opts {
        OptsBuilder::from_opts(Opts::from_url(&self.url()).unwrap()).prefer_socket(false).into()
    }

    async fn root(&self) -> Conn {
        let socket = self.socket().display().to_string();
        let root = OptsBuilder::default().user(Some("root")).socket(Some(socket));
        Conn::new(root.db_name(Some("app"))).await.unwrap()
    }
}

/// Returns one configuration with dedicated connections, and one with a pool.
pub(crate) fn configs(options: Opts) -> [MysqlConfig; 2] {
    [MysqlConfig::new(options.clone()), MysqlConfig::pool(Pool::new(options))]
}

pub(crate) async fn provider(config: MysqlConfig) -> MysqlProvider {
    MysqlProvider::connect(config.migrate(true)).await.unwrap()
}

pub(crate) async fn client(config: MysqlConfig) -> LockClient {
    LockClient::new(provider(config).await)
}

pub(crate) async fn connect_error(config: MysqlConfig) -> (ErrorKind, String) {
    let error = MysqlProvider::connect(config).await.unwrap_err();
    (error.kind(), error.to_string())
}

/// Creates a claim that outlasts any test.
pub(crate) fn claim(key: &str) -> Claim {
    Claim::mint(key, Duration::from_secs(600)).unwrap()
}

/// Acquires a free key, without the client's timeouts and retries.
pub(crate) async fn grant(store: &MysqlProvider, key: &str) -> Arc<dyn Lock> {
    let lock = store.lock(claim(key));
    assert_matches!(lock.try_acquire().await.unwrap(), Attempt::Granted(_), "{key}");
    lock
}
