//! Script calls: `EVALSHA`, with a fallback to `EVAL` if the server has not cached the script.

use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, ErrorKind, RedisError, RedisResult, ServerErrorKind, ToRedisArgs, Value};

/// A Lua script and its SHA-1 digest.
pub(crate) struct Script {
    text: String,
    sha: String,
}

impl Script {
    pub(crate) fn new(text: String) -> Self {
        let sha = redis::Script::new(&text).get_hash().to_owned();
        Self { text, sha }
    }
}

/// A script call. It is encoded only once, because encoding is a large part of a request's cost.
pub(crate) struct Call<'a> {
    /// Sent in full if the server does not recognize the digest.
    script: &'a Script,
    /// `EVALSHA` with the digest, keys and arguments.
    command: Cmd,
    /// Whether the server's run ID must be appended as the last argument. Only the connection knows
    /// it.
    names_process: bool,
    /// Whether to send `ASKING` in the same pipeline.
    is_asking: bool,
}

impl<'a> Call<'a> {
    pub(crate) fn new<const N: usize>(script: &'a Script, keys: [&str; N]) -> Self {
        Self::with_keys(script, &keys)
    }

    pub(crate) fn with_keys(script: &'a Script, keys: &[&str]) -> Self {
        // Reserve space for the arguments to avoid reallocating.
        let room = script.sha.len() + keys.iter().map(|key| key.len()).sum::<usize>() + 128;
        let mut command = Cmd::with_capacity(keys.len() + 9, room);
        command.arg("EVALSHA").arg(&script.sha).arg(keys.len()).arg(keys);
        Self { script, command, names_process: false, is_asking: false }
    }

    /// Returns the first key, which determines the slot of all keys.
    #[cfg(feature = "cluster")]
    pub(crate) fn first_key(&self) -> &str {
        match self.command.args_iter().nth(3) {
            Some(Arg::Simple(key)) => std::str::from_utf8(key).unwrap_or_default(),
            _ => "",
        }
    }

    pub(crate) fn arg(&mut self, argument: impl ToRedisArgs) -> &mut Self {
        self.command.arg(argument);
        self
    }

    /// Asks for the server's run ID to be appended as the last argument.
    pub(crate) fn name_process(&mut self) {
        self.names_process = true;
    }

    /// Lets the call follow its key to the node that is importing its slot.
    ///
    /// The driver does send `ASKING` after a redirect, but as a separate request. It applies only to
    /// the next command on the connection, which under load is usually another caller's.
    pub(crate) fn follow_migration(&mut self) {
        self.is_asking = true;
    }

    /// Returns the `EVALSHA` command, which works only if the server has cached the script.
    pub(crate) fn command(self) -> Cmd {
        self.command
    }

    /// Appends the run ID of the connected server, if it was asked for.
    pub(crate) fn bind(&mut self, process: Option<&str>) {
        if self.names_process {
            self.command.arg(process.unwrap_or_default());
        }
    }

    /// Runs the script, resending it in full on `NOSCRIPT`.
    pub(crate) async fn run(&self, connection: &mut impl ConnectionLike) -> RedisResult<Value> {
        match self.send(&self.command, connection).await {
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                self.send(&self.in_full(), connection).await
            }
            reply => reply,
        }
    }

    async fn send(
        &self,
        command: &Cmd,
        connection: &mut impl ConnectionLike,
    ) -> RedisResult<Value> {
        if !self.is_asking {
            return command.query_async(connection).await;
        }
        let mut pipeline = redis::pipe();
        pipeline.cmd("ASKING").ignore().add_command(command.clone());
        let (reply,) = pipeline.query_async(connection).await.map_err(first)?;
        Ok(reply)
    }

    /// Runs the script, then waits up to `limit` for `replicas` replicas to acknowledge its writes.
    ///
    /// Returns the script's reply and the number of acknowledgements. `WAIT` covers only writes on
    /// its own connection, so the two commands are pipelined.
    pub(crate) async fn run_and_wait(
        &self,
        connection: &mut impl ConnectionLike,
        replicas: u32,
        limit: Duration,
    ) -> RedisResult<(Value, u32)> {
        let both = |command: Cmd| {
            let mut pipeline = redis::pipe();
            pipeline.add_command(command).cmd("WAIT").arg(replicas).arg(limit.as_millis());
            pipeline
        };
        match both(self.command.clone()).query_async(connection).await.map_err(first) {
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                both(self.in_full()).query_async(connection).await.map_err(first)
            }
            reply => reply,
        }
    }

    /// Returns the same call as an `EVAL`. `SCRIPT LOAD` would go to every cluster node and fail if
    /// any of them did, whereas this reaches only the node that owns the keys and saves a round
    /// trip.
    fn in_full(&self) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg(&self.script.text);
        for argument in self.command.args_iter().skip(2) {
            if let Arg::Simple(argument) = argument {
                command.arg(argument);
            }
        }
        command
    }
}

/// Extracts the first server error from a failed pipeline.
fn first(error: RedisError) -> RedisError {
    match error.clone().into_server_errors() {
        Some(errors) => errors.first().map_or(error, |(_, rejection)| rejection.clone().into()),
        None => error,
    }
}
