//! Renews many leases with one request per node (guarantees Q1, T3).
//!
//! A batch confirms a claim only if a majority renewed its grant and no node disagreed. Any other
//! claim is deferred to its campaign, which repairs nodes and detects lost locks.

use std::hash::{DefaultHasher, Hasher as _};
use std::pin::pin;
use std::sync::Arc;

use lock_core::backend::{Claim, Grant, limited};
use lock_core::{Error, LockKey, Result};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::campaign::{Campaign, Participation};
use crate::divergent::Divergent;
use crate::members::Members;
use crate::orphans::release_orphans;
use crate::strays::Sent;

/// One node's results, in the same order as the claims.
type Grants = Vec<Option<Grant>>;

/// Returns a group ID such that keys in one group can share a batch on every node.
pub(crate) fn group(members: &Members, key: &LockKey) -> u64 {
    let mut hasher = DefaultHasher::new();
    for batches in members.nodes.iter().filter_map(|node| node.provider.as_renew_batch()) {
        hasher.write_u64(batches.group(key));
    }
    hasher.finish()
}

pub(crate) async fn renew(
    members: &Arc<Members>,
    divergent: &Divergent,
    claims: &[Claim],
) -> Result<Grants> {
    release_orphans(members);
    let majority = Campaign::<Error>::majority_of(members.nodes.len());
    let responses = send_to_all(members, claims.into(), majority).await?;
    let agreed = |index: usize| {
        if members.unconfirmed.take(&claims[index]) {
            return None;
        }
        let token = |grants: &Grants| Some(grants[index]?.fencing.filter(|_| members.fences()));
        if let Some(coordinator) = divergent.find(&claims[index]) {
            let renewals = responses.iter().filter_map(|(node, all)| Some((*node, token(all)?)));
            return coordinator
                .campaign()
                .token_kept_by(renewals)
                .map(|kept| Grant::new(Some(kept)));
        }
        let first = token(&responses.first()?.1)?;
        responses.iter().all(|(_, grants)| token(grants) == Some(first)).then(|| Grant::new(first))
    };
    let grants: Grants = (0..claims.len()).map(agreed).collect();
    for (claim, _) in claims.iter().zip(&grants).filter(|(_, grant)| grant.is_some()) {
        members.strays.confirm(claim, claim.ttl());
    }
    Ok(grants)
}

/// Returns the results of the first majority to respond, each with its node index.
async fn send_to_all(
    members: &Arc<Members>,
    claims: Arc<[Claim]>,
    majority: usize,
) -> Result<Vec<(usize, Grants)>> {
    let participation = members.decide_participation();
    let enough = participation
        .iter()
        .filter(|participation| **participation == Participation::Awaited)
        .count()
        >= majority;
    let (reply, mut replies) = unbounded_channel();
    // Spawn tasks, so that slow nodes still renew their leases after a majority has responded.
    let mut asked = 0;
    for node in (0..participation.len())
        .filter(|node| participation[*node] != Participation::Skipped || !enough)
    {
        let record = |claim: &Claim| members.strays.send(claim, claim.ttl(), node, &members.clock);
        let sent = claims.iter().map(record).collect();
        tokio::spawn(send(Arc::clone(members), node, Arc::clone(&claims), sent, reply.clone()));
        asked += 1;
    }
    drop(reply);
    let (mut responses, mut errors) = (Vec::new(), Vec::new());
    while responses.len() < majority {
        match replies.recv().await {
            Some((node, Ok(grants))) => responses.push((node, grants)),
            Some((node, Err(error))) => errors.push((node, error)),
            None => return Err(members.failure(errors)),
        }
        if asked - errors.len() < majority {
            return Err(members.failure(errors));
        }
    }
    Ok(responses)
}

/// Sends the batch to one node. After the node timeout the node counts as unhealthy, but its
/// response may still complete a majority (guarantee G6).
async fn send(
    members: Arc<Members>,
    node: usize,
    claims: Arc<[Claim]>,
    sent: Vec<Sent>,
    reply: UnboundedSender<(usize, Result<Grants>)>,
) {
    let (mut request, mut is_over) = (pin!(request(&members, node, &claims, sent)), false);
    let in_time = async {
        let response = request.as_mut().await;
        is_over = true;
        response
    };
    let mut response = limited(&*members.clock, members.node_timeout, in_time).await;
    members.record_health(node, &response);
    if !is_over {
        response = request.await;
        members.record_health(node, &response);
    }
    let _ = reply.send((node, response));
}

async fn request(
    members: &Members,
    node: usize,
    claims: &[Claim],
    mut sent: Vec<Sent>,
) -> Result<Grants> {
    let response = async {
        match members.nodes[node].provider.as_renew_batch() {
            Some(batches) => batches.renew_batch(claims).await,
            None => Ok(Vec::new()),
        }
    };
    let limit = claims.iter().map(|claim| members.renewal_limit(claim.ttl())).min();
    let response = limited(&*members.clock, limit.unwrap_or_default(), response).await;
    sent.iter_mut().for_each(|sent| sent.record(&response));
    let mut grants = match response {
        Ok(grants) if grants.len() == claims.len() => grants,
        Err(error) if error.is_unavailable() => return Err(error),
        _ => vec![None; claims.len()], // the node may still accept individual renewals
    };
    for (grant, sent) in grants.iter_mut().zip(sent) {
        grant.take_if(|_| sent.is_undercut);
    }
    for (claim, _) in claims.iter().zip(&grants).filter(|(_, grant)| grant.is_none()) {
        members.unconfirmed.add(claim, members.clock.now());
    }
    Ok(grants)
}
