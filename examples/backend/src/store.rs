//! Requests to the server, and their errors.

use std::time::Duration;

use lock_core::backend::Connections;
use lock_core::{Error, ErrorKind, LockKey, Result};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisError};

/// The driver can leave a request pending forever if the connection closes just as it is sent.
/// A shorter timeout would discard late responses that still extend a lease (guarantee G6).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// What `lock.lua` returns.
pub(crate) struct Reply {
    pub(crate) word: String,
    pub(crate) token: u64,
    pub(crate) left: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Store(Connections<MultiplexedConnection>);

impl Store {
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let client = Client::open(format!("redis://{address}"))
            .map_err(|cause| Error::misconfigured("invalid address").with_source(cause))?;
        let connections = Connections::new(move || open(client.clone()));
        connections.share(async |_| Ok(())).await?; // reports a wrong address at startup
        Ok(Self(connections))
    }

    /// Runs one operation of `lock.lua`.
    pub(crate) async fn run(
        &self,
        operation: &str,
        key: &LockKey,
        owner: &str,
        ttl: Duration,
    ) -> Result<Reply> {
        let mut script = redis::cmd("EVAL");
        script.arg(include_str!("lock.lua")).arg(3);
        script.arg(format!("tiny:lock:{key}")).arg(format!("tiny:undone:{owner}:{key}"));
        script.arg("tiny:fencing").arg(operation).arg(owner).arg(ttl.as_millis());

        let request = async |mut redis| script.query_async(&mut redis).await.map_err(translate);
        let (word, token, left) = self.0.share(request).await?;
        Ok(Reply { word, token, left: Duration::from_millis(left) })
    }
}

async fn open(client: Client) -> Result<MultiplexedConnection> {
    // `Connections` limits connecting itself.
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(Some(RESPONSE_TIMEOUT));
    let connecting = client.get_multiplexed_async_connection_with_config(&config);
    let mut redis = connecting.await.map_err(translate)?;
    redis::cmd("PING").exec_async(&mut redis).await.map_err(translate)?;
    Ok(redis)
}

fn translate(cause: RedisError) -> Error {
    let (kind, message) = match cause.code() {
        Some("WRONGTYPE") => (ErrorKind::Foreign, "the key holds data that is not a lock"),
        Some("NOAUTH" | "NOPERM") => (ErrorKind::Denied, "the server has denied access"),
        _ => (ErrorKind::Unavailable, "the request failed"),
    };
    Error::new(kind, message).with_source(cause)
}
