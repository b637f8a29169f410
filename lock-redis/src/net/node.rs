//! The driver's connection to one cluster node.

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::{Arg, AsyncConnectionConfig, Cmd, IntoConnectionInfo, Pipeline, RedisFuture, Value};

use crate::config::timeouts::Timeouts;

/// The driver's connections to all nodes.
pub(super) type ClusterConnection = redis::cluster_async::ClusterConnection<Node>;

/// The commands of lock operations, and the one that checks on a suspect master.
const PATIENT: [&[u8]; 3] = [b"EVALSHA", b"EVAL", b"EXISTS"];

/// Gives lock operations the full response timeout (guarantee G6).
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
            Some(Arg::Simple(name)) if PATIENT.contains(&name) => &mut self.patient,
            _ => &mut self.impatient,
        }
        .req_packed_command(command)
    }

    /// Only a lock operation on a migrating slot is a pipeline.
    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.patient.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.patient.get_db()
    }
}
