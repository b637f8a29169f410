//! What one sentinel says about the master, and about the other sentinels.

use std::collections::HashMap;

use redis::RedisResult;
use redis::aio::MultiplexedConnection;

use super::Address;
use crate::net::checks::unless_withheld;

type Fields = HashMap<String, String>;

/// One sentinel's view of the master.
#[derive(Debug)]
pub(super) struct Report {
    /// Each failover that has promoted a replica raises this number.
    pub(super) epoch: u64,
    /// `None` if the master is down, or if this user may not ask for its successor.
    pub(super) master: Option<Address>,
    /// Whether this sentinel has begun a failover, and cannot name the new master yet.
    pub(super) is_replacing: bool,
    pub(super) other_sentinels: usize,
}

impl Report {
    /// Returns `None` if the sentinel does not monitor this master.
    pub(super) async fn request(
        sentinel: &mut MultiplexedConnection,
        service: &str,
    ) -> RedisResult<Option<Self>> {
        let masters: Vec<Fields> = sentinel_command(&["MASTERS"]).query_async(sentinel).await?;
        let is_ours = |master: &Fields| master.get("name").is_some_and(|name| name == service);
        let Some(fields) = masters.into_iter().find(is_ours) else { return Ok(None) };

        // Until all replicas follow the new master, which can take minutes, the sentinel in charge
        // lists the old address with the new epoch.
        let state = fields.get("failover-state").map(String::as_str);
        let has_promoted = matches!(state, Some("reconf_slaves" | "update_config"));
        let master = if has_promoted {
            let successor = sentinel_command(&["GET-MASTER-ADDR-BY-NAME", service]);
            unless_withheld(successor.query_async(sentinel).await)?
        } else {
            working_address(&fields)
        };

        Ok(Some(Self {
            epoch: number(&fields, "config-epoch").unwrap_or_default(),
            is_replacing: state.is_some() && !(has_promoted && master.is_some()),
            master,
            other_sentinels: number(&fields, "num-other-sentinels").unwrap_or_default(),
        }))
    }

    /// Returns whether the master of `epoch` has been replaced, or is about to be.
    pub(super) fn supersedes(&self, epoch: u64) -> bool {
        self.epoch > epoch || self.epoch == epoch && self.is_replacing
    }
}

/// Returns the other sentinels that are up, or `None` if this user may not ask for them.
pub(super) async fn request_peers(
    sentinel: &mut MultiplexedConnection,
    service: &str,
) -> RedisResult<Option<Vec<Address>>> {
    let reply = sentinel_command(&["SENTINELS", service]).query_async(sentinel).await;
    let peers: Option<Vec<Fields>> = unless_withheld(reply)?;
    Ok(peers.map(|peers| peers.iter().filter_map(working_address).collect()))
}

fn sentinel_command(words: &[&str]) -> redis::Cmd {
    let mut command = redis::cmd("SENTINEL");
    command.arg(words);
    command
}

fn working_address(fields: &Fields) -> Option<Address> {
    let is_down = fields.get("flags")?.split(',').any(|flag| matches!(flag, "s_down" | "o_down"));
    let address = (fields.get("ip")?.clone(), number(fields, "port")?);
    (!is_down).then_some(address)
}

fn number<T: std::str::FromStr>(fields: &Fields, name: &str) -> Option<T> {
    fields.get(name)?.parse().ok()
}
