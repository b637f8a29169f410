//! Finds out, for `examine`, which sentinels cannot be followed.

use std::collections::HashSet;
use std::sync::Arc;

use lock_core::{Error, ErrorKind, Result};
use tokio::task::JoinSet;

use super::events::Subscription;
use super::report::{Report, request_peers};
use super::{Access, Address, Deployment, Shared};
use crate::connect_error::explain_announced;

impl Deployment {
    /// Subscribes to each sentinel as the followers do, and returns those for which that fails.
    pub(crate) async fn unfollowed(&self) -> Vec<(String, Error)> {
        let Some(access) = self.shared.access() else { return Vec::new() };
        let mut probes = JoinSet::new();
        let mut hosts: HashSet<_> = self.shared.sentinels.hosts.iter().cloned().collect();
        let start = |probes: &mut JoinSet<_>, host: Address| {
            let probing = probe(Arc::clone(&self.shared), host.clone(), access.clone());
            probes.spawn(async move { (format!("{}:{}", host.0, host.1), probing.await) });
        };
        hosts.iter().for_each(|host| start(&mut probes, host.clone()));

        let mut failures = Vec::new();
        while let Some(Ok((address, probed))) = probes.join_next().await {
            match probed {
                Ok(peers) => {
                    let new = peers.into_iter().filter(|peer| hosts.insert(peer.clone()));
                    new.for_each(|peer| start(&mut probes, peer));
                }
                Err(error) => failures.push((address, error)),
            }
        }
        failures.sort_by(|a, b| a.0.cmp(&b.0));
        failures
    }
}

/// Subscribes to a sentinel, and returns the others that must be followed too.
async fn probe(shared: Arc<Shared>, host: Address, access: Access) -> Result<Vec<Address>> {
    let mut sentinel = Subscription::open(Arc::clone(&shared), host, access).await?.connection;
    let service = &shared.sentinels.service;
    let report = Report::request(&mut sentinel, service).await.map_err(explain_announced)?;
    if !report.is_some_and(|report| shared.lacks_sentinels(&report)) {
        return Ok(Vec::new());
    }

    let peers = request_peers(&mut sentinel, service).await.map_err(explain_announced)?;
    let message = "it knows more sentinels than the URL names, but refuses to list them";
    peers.ok_or_else(|| Error::new(ErrorKind::Denied, message))
}
