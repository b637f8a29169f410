//! Script calls: `EVALSHA`, with a fallback to `EVAL` if the server has not cached the script.
//!
//! A script can exceed 20 kB, and after a failover every call in flight finds it missing. If each
//! of them uploaded it, a narrow link would be blocked for seconds. Only the first does, and the
//! others repeat their `EVALSHA` behind it, which normally takes no additional round trip.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use lock_core::__private::locked;
use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, ErrorKind, RedisError, RedisResult, ServerErrorKind, ToRedisArgs, Value};

use super::identity::Process;

/// How many times a call sends the digest before it stops relying on other calls' uploads. It can
/// overtake one that is made by another thread or on another connection.
const MAX_DIGESTS: usize = 3;

/// A Lua script.
pub(crate) struct Script {
    /// Assembled on first use. Hashing all scripts would take longer than connecting to a server.
    source: LazyLock<Source, Box<dyn FnOnce() -> Source + Send>>,
    /// How many times the text has been uploaded.
    uploads: AtomicU64,
    /// The value of `uploads` after the latest upload to each shard.
    last_uploads: Mutex<HashMap<u64, u64>>,
}

struct Source {
    text: String,
    sha: String,
}

impl Script {
    pub(crate) fn new(assemble: impl FnOnce() -> String + Send + 'static) -> Self {
        let source = LazyLock::new(Box::new(|| {
            let text = assemble();
            let sha = redis::Script::new(&text).get_hash().to_owned();
            Source { text, sha }
        }) as _);
        Self { source, uploads: AtomicU64::new(0), last_uploads: Mutex::default() }
    }

    /// Assembles the script now, rather than on first use.
    pub(crate) fn assemble(&self) {
        LazyLock::force(&self.source);
    }

    /// Records an upload to a shard, or returns `false` if another call has begun one. `seen` is
    /// the value of `uploads` from before the caller sent its digest.
    fn begin_upload(&self, shard: u64, seen: u64) -> bool {
        let mut last_uploads = locked(&self.last_uploads);
        let last = last_uploads.entry(shard).or_default();
        let is_first = *last <= seen;
        if is_first {
            *last = self.uploads.fetch_add(1, Ordering::Relaxed) + 1;
        }
        is_first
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
    /// The only server process that the call may be sent to.
    only_to: Option<Arc<Process>>,
    /// The server process that the connection leads to, if that is known.
    reached: Option<Arc<Process>>,
}

impl<'a> Call<'a> {
    pub(crate) fn new<const N: usize>(script: &'a Script, keys: [&str; N]) -> Self {
        Self::with_keys(script, &keys)
    }

    pub(crate) fn with_keys(script: &'a Script, keys: &[&str]) -> Self {
        // Reserve space for the arguments to avoid reallocating. A batch has some for each key.
        let sha = &script.source.sha;
        let room = sha.len() + keys.iter().map(|key| key.len() + 12).sum::<usize>() + 80;
        let mut command = Cmd::with_capacity(2 * keys.len() + 6, room);
        command.arg("EVALSHA").arg(sha).arg(keys.len()).arg(keys);
        Self {
            script,
            command,
            names_process: false,
            is_asking: false,
            only_to: None,
            reached: None,
        }
    }

    /// Returns the first key, which determines the slot of all keys.
    #[cfg(feature = "cluster")]
    pub(crate) fn first_key(&self) -> &str {
        first_key(&self.command)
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
    /// The driver does send `ASKING` after a redirect, but as a separate request. It applies only
    /// to the next command on the connection, which under load is usually another caller's.
    pub(crate) fn follow_migration(&mut self) {
        self.is_asking = true;
    }

    /// Returns the `EVALSHA` command, which works only if the server has cached the script.
    pub(crate) fn command(self) -> Cmd {
        self.command
    }

    /// Keeps the call from being sent to any other process than this. Its reply is then nil.
    pub(crate) fn only_to(&mut self, process: Option<Arc<Process>>) {
        self.only_to = process;
    }

    #[cfg(feature = "deadpool")]
    pub(super) fn needs_process(&self) -> bool {
        self.only_to.is_some()
    }

    /// Records the connection's server process, and appends its run ID if that was asked for.
    pub(super) fn bind(&mut self, process: Option<&Arc<Process>>) {
        if self.names_process {
            self.command.arg(process.map_or("", |process| process.run_id()));
        }
        self.reached = process.cloned();
    }

    pub(crate) fn into_reached(self) -> Option<Arc<Process>> {
        self.reached
    }

    /// Returns the process that the call has reached, if it is not the one that it was meant for.
    pub(crate) fn stranger(&self) -> Option<&Arc<Process>> {
        let only_to = self.only_to.as_ref()?;
        self.reached.as_ref().filter(|reached| *reached != only_to)
    }

    /// Runs the script on a single server.
    pub(crate) fn run(
        &self,
        connection: &mut impl ConnectionLike,
    ) -> impl Future<Output = RedisResult<Value>> {
        self.run_on_shard(connection, || 0)
    }

    /// Runs the script. `shard` identifies the server that the connection routes it to.
    pub(crate) fn run_on_shard(
        &self,
        connection: &mut impl ConnectionLike,
        shard: impl Fn() -> u64,
    ) -> impl Future<Output = RedisResult<Value>> {
        self.send_or_upload(connection, shard, None)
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
        if self.stranger().is_some() {
            return Ok((Value::Nil, 0));
        }
        let mut wait = redis::cmd("WAIT");
        wait.arg(replicas).arg(limit.as_millis());
        let replies = self.send_or_upload(connection, || 0, Some(&wait)).await?;
        Ok(redis::from_redis_value(replies)?)
    }

    /// Returns the script's reply, or an array of both replies if there is a `wait`.
    async fn send_or_upload(
        &self,
        connection: &mut impl ConnectionLike,
        shard: impl Fn() -> u64,
        wait: Option<&Cmd>,
    ) -> RedisResult<Value> {
        if self.stranger().is_some() {
            return Ok(Value::Nil);
        }

        for _ in 0..MAX_DIGESTS {
            let seen = self.script.uploads.load(Ordering::Relaxed);
            let reply = if wait.is_none() && !self.is_asking {
                connection.req_packed_command(&self.command).await.and_then(Value::extract_error)
            } else {
                Box::pin(self.send(connection, self.command.clone(), wait)).await
            };
            if !reply.as_ref().is_err_and(is_script_missing) {
                return reply;
            }
            if self.script.begin_upload(shard(), seen) {
                break;
            }
        }
        Box::pin(self.send(connection, self.in_full(), wait)).await
    }

    /// Sends a command, in a pipeline if another must accompany it.
    async fn send(
        &self,
        connection: &mut impl ConnectionLike,
        command: Cmd,
        wait: Option<&Cmd>,
    ) -> RedisResult<Value> {
        let mut pipeline = redis::pipe();
        if let Some(wait) = wait {
            pipeline.add_command(command).add_command(wait.clone());
            pipeline.query_async(connection).await.map_err(first)
        } else if self.is_asking {
            pipeline.cmd("ASKING").ignore().add_command(command);
            let (reply,) = pipeline.query_async(connection).await.map_err(first)?;
            Ok(reply)
        } else {
            command.query_async(connection).await
        }
    }

    /// Returns the same call as an `EVAL`. `SCRIPT LOAD` would go to every cluster node and fail if
    /// any of them did, whereas this reaches only the node that owns the keys and saves a round
    /// trip.
    fn in_full(&self) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg(&self.script.source.text);
        for argument in self.command.args_iter().skip(2) {
            if let Arg::Simple(argument) = argument {
                command.arg(argument);
            }
        }
        command
    }
}

/// Returns the first key of an `EVAL` or `EVALSHA` command.
#[cfg(feature = "cluster")]
pub(super) fn first_key(command: &Cmd) -> &str {
    match command.args_iter().nth(3) {
        Some(Arg::Simple(key)) => std::str::from_utf8(key).unwrap_or_default(),
        _ => "",
    }
}

fn is_script_missing(error: &RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::NoScript)
}

/// Extracts the first server error from a failed pipeline.
fn first(error: RedisError) -> RedisError {
    match error.clone().into_server_errors() {
        Some(errors) => errors.first().map_or(error, |(_, rejection)| rejection.clone().into()),
        None => error,
    }
}
