//! What one sentinel says about the master, and about the other sentinels.

use std::cmp::Ordering;
use std::collections::HashMap;

use redis::RedisResult;
use redis::aio::MultiplexedConnection;

use super::Address;
use super::pause::Stage;
use crate::net::checks::unless_withheld;

type Fields = HashMap<String, String>;

/// What one sentinel knows about the master.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Each failover that has promoted a replica raises this number.
    pub(super) epoch: u64,
    /// `None` if the master is down, or if this user may not ask for its successor.
    pub(super) master: Option<Address>,
    /// The master's address, even if it is down or being replaced.
    pub(super) monitored: Option<Address>,
    /// Set if this sentinel has begun a failover, and cannot name the new master yet.
    pub(super) failover: Option<Stage>,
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
            address(&fields).filter(|_| is_up(&fields))
        };
        let failover = match state {
            None => None,
            Some("wait_start") => Some(Stage::Announced),
            Some(_) if has_promoted && master.is_some() => None,
            Some(_) => Some(Stage::Promoting),
        };

        Ok(Some(Self {
            epoch: number(&fields, "config-epoch").unwrap_or_default(),
            master,
            monitored: address(&fields),
            failover,
            other_sentinels: number(&fields, "num-other-sentinels").unwrap_or_default(),
        }))
    }

    /// Returns how far the replacement of the master of `epoch` has come, if it has begun.
    pub(super) fn stage(&self, epoch: u64) -> Option<Stage> {
        match self.epoch.cmp(&epoch) {
            Ordering::Less => None,
            Ordering::Equal => self.failover,
            Ordering::Greater => Some(Stage::Promoting),
        }
    }
}

/// What one sentinel knows about the master and the other sentinels.
pub(super) struct View {
    pub(super) report: Option<Report>,
    /// `None` if this user may not ask for them.
    pub(super) peers: Option<Vec<Peer>>,
}

/// A sentinel, as another one announces it.
pub(super) struct Peer {
    pub(super) id: String,
    pub(super) address: Address,
    pub(super) is_up: bool,
}

impl View {
    pub(super) async fn request(
        sentinel: &MultiplexedConnection,
        service: &str,
    ) -> RedisResult<Self> {
        let report = async { Report::request(&mut sentinel.clone(), service).await };
        let peers = async {
            let command = sentinel_command(&["SENTINELS", service]);
            unless_withheld::<Vec<Fields>>(command.query_async(&mut sentinel.clone()).await)
        };
        let (report, peers) = tokio::try_join!(report, peers)?;
        Ok(Self { report, peers: peers.map(|peers| peers.iter().filter_map(peer).collect()) })
    }

    pub(super) fn lists(&self, id: &str) -> bool {
        self.peers.iter().flatten().any(|peer| peer.id == id)
    }

    pub(super) fn monitored(&self) -> Option<&Address> {
        self.report.as_ref()?.monitored.as_ref()
    }
}

fn sentinel_command(words: &[&str]) -> redis::Cmd {
    let mut command = redis::cmd("SENTINEL");
    command.arg(words);
    command
}

fn peer(fields: &Fields) -> Option<Peer> {
    Some(Peer { id: fields.get("runid")?.clone(), address: address(fields)?, is_up: is_up(fields) })
}

fn address(fields: &Fields) -> Option<Address> {
    Some((fields.get("ip")?.clone(), number(fields, "port")?))
}

fn is_up(fields: &Fields) -> bool {
    let is_down = |flag| matches!(flag, "s_down" | "o_down");
    fields.get("flags").is_some_and(|flags| !flags.split(',').any(is_down))
}

fn number<T: std::str::FromStr>(fields: &Fields, name: &str) -> Option<T> {
    fields.get(name)?.parse().ok()
}
