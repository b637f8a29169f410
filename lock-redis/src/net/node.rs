//! The driver's connection to one cluster node.

use std::sync::atomic::{AtomicU32, Ordering};

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::{Arg, AsyncConnectionConfig, Cmd, IntoConnectionInfo, Pipeline, RedisFuture, Value};

use super::call::first_key;
use crate::config::timeouts::Timeouts;
use crate::keys::slot;

/// The driver's connections to all nodes.
pub(super) type ClusterConnection = redis::cluster_async::ClusterConnection<Node>;

/// For each slot, how many scripts have gone without a reply because their connection failed.
///
/// The driver then sends the script again, and returns only the second reply. This is static,
/// because the driver creates its connections without any context of ours.
static FAILURES: [AtomicU32; 16_384] = [const { AtomicU32::new(0) }; 16_384];

/// Returns a number that changes whenever the driver may send a script for this slot twice.
pub(super) fn failures(slot: u16) -> u32 {
    FAILURES[usize::from(slot)].load(Ordering::Relaxed)
}

fn record_failure(script: &Cmd) {
    FAILURES[usize::from(slot(first_key(script)))].fetch_add(1, Ordering::Relaxed);
}

/// Gives lock operations the full response timeout (guarantee G6), and records their failures.
///
/// The driver has one timeout for all commands. That has to be short, because all requests stall
/// while the driver asks an unresponsive node for the slot map.
#[derive(Clone)]
pub(super) struct Node {
    impatient: MultiplexedConnection,
    patient: MultiplexedConnection,
}

impl Connect for Node {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let impatient = MultiplexedConnection::connect_with_config(info, config).await?;
            let mut patient = impatient.clone();
            patient.set_response_timeout(Timeouts::default().response);
            Ok(Self { impatient, patient })
        })
    }
}

impl ConnectionLike for Node {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match command.args_iter().next() {
            Some(Arg::Simple(b"EVALSHA" | b"EVAL")) => Box::pin(async move {
                // An error from the server arrives as a value.
                let reply = self.patient.send_packed_command(command).await;
                reply.inspect_err(|_| record_failure(command))
            }),
            // This checks on a suspect master.
            Some(Arg::Simple(b"EXISTS")) => self.patient.req_packed_command(command),
            _ => self.impatient.req_packed_command(command),
        }
    }

    /// Only a lock operation on a migrating slot is a pipeline.
    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let replies = self.patient.send_packed_commands(pipeline, offset, count).await;
            replies.inspect_err(|_| pipeline.cmd_iter().last().into_iter().for_each(record_failure))
        })
    }

    fn get_db(&self) -> i64 {
        self.patient.get_db()
    }
}
