//! Direct requests that find out which hop has failed, when the driver does not say.

use lock_core::connection::Secrets;
use lock_core::{Error, ErrorKind, Result};
use redis::{AsyncConnectionConfig, FromRedisValue, Pipeline, RedisError};
use tokio::task::JoinSet;

use super::builder::RedisConfig;
use super::driver::user;
use super::timeouts::Timeouts;
use crate::connect_error::explain_announced;

/// Commands to send to several servers, each on a new connection.
pub(crate) struct Question<'a> {
    pub(crate) commands: &'a Pipeline,
    /// The source of the user and password.
    pub(crate) login: &'a Secrets,
    /// The source of the certificates.
    pub(crate) secrets: &'a Secrets,
    pub(crate) timeouts: Timeouts,
}

impl RedisConfig {
    /// Asks all hosts at once. Returns the first reply with its host, or else the last error.
    pub(crate) async fn ask<T: FromRedisValue + Send + 'static>(
        &self,
        hosts: &[(String, u16)],
        question: &Question<'_>,
    ) -> Result<(String, T)> {
        let mut requests = JoinSet::new();
        for (host, port) in hosts.iter().cloned() {
            let address = self.address(&host, port);
            let client = self.client(address, user(question.login)?, question.secrets)?;
            let commands = question.commands.clone();
            let timeouts = AsyncConnectionConfig::new()
                .set_connection_timeout(Some(question.timeouts.connect))
                .set_response_timeout(Some(question.timeouts.response));
            requests.spawn(async move {
                let opening = client.get_multiplexed_async_connection_with_config(&timeouts);
                let reply = commands.query_async::<T>(&mut opening.await?).await?;
                Ok::<_, RedisError>((host, reply))
            });
        }

        let mut failure = Error::new(ErrorKind::Unavailable, "no server has responded");
        while let Some(Ok(reply)) = requests.join_next().await {
            match reply {
                Ok(reply) => return Ok(reply),
                Err(error) => failure = explain_announced(error),
            }
        }
        Err(failure)
    }
}
