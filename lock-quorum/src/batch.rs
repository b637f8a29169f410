//! Renews many leases with one request to each node (laws Q1, T3).
//!
//! A batch confirms only the plain case: a majority has renewed with one token, and no node has said
//! otherwise. Everything else is left to the campaign of the claim, which repairs nodes and finds losses.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lock_core::backend::{Claim, Grant, limited};
use lock_core::{Error, LockKey, Result};

use crate::campaign::{Campaign, Reach};
use crate::left::release_left;
use crate::members::Members;

/// The answers of one node, in the order of the claims.
type Grants = Vec<Option<Grant>>;

/// Returns a group whose keys may share a batch at every node.
pub(crate) fn group(members: &Members, key: &LockKey) -> u64 {
    let mut hasher = DefaultHasher::new();
    for batches in members.nodes.iter().filter_map(|node| node.provider.as_renew_batch()) {
        hasher.write_u64(batches.group(key));
    }
    hasher.finish()
}

pub(crate) async fn renew(members: &Arc<Members>, claims: &[Claim]) -> Result<Grants> {
    release_left(members);
    let majority = Campaign::<Error>::majority_of(members.nodes.len());
    let answers = ask_all(members, claims.into(), majority).await?;
    let agreed = |place: usize| {
        let token = |node: &Grants| Some(node[place]?.fencing.filter(|_| members.fences()));
        let tokens = answers.iter().map(token).collect::<Option<Vec<_>>>()?;
        let votes = |token| tokens.iter().filter(|other| **other == token).count();
        tokens.iter().copied().find(|token| votes(*token) >= majority).map(Grant::new)
    };
    Ok((0..claims.len()).map(agreed).collect())
}

/// Returns the answers of a majority, and those of the other reliable nodes that come in time.
async fn ask_all(
    members: &Arc<Members>,
    claims: Arc<[Claim]>,
    majority: usize,
) -> Result<Vec<Grants>> {
    let reach = members.decide_reach();
    let mut awaited = reach.iter().filter(|reach| **reach == Reach::Awaited).count();
    // These are tasks, so that a node for which nobody waits keeps its leases too.
    let mut requests: FuturesUnordered<_> = (0..reach.len())
        .filter(|node| reach[*node] != Reach::Skipped || awaited < majority)
        .map(|node| tokio::spawn(ask(Arc::clone(members), node, Arc::clone(&claims))))
        .collect();
    // Only the answer of a node shows that it needs a repair. But a slow node must not cost a lease.
    let shortest = claims.iter().map(|claim| claim.ttl().as_duration()).min().unwrap_or_default();
    let mut patience = members.clock.sleep(shortest / 20);
    let (mut answers, mut errors) = (Vec::new(), Vec::new());
    while answers.len() < majority || awaited > 0 {
        let next = tokio::select! {
            biased;
            next = requests.next() => next,
            () = &mut patience, if answers.len() >= majority => None,
        };
        let Some(Ok((node, answer))) = next else { break };
        awaited -= usize::from(reach[node] == Reach::Awaited);
        match answer {
            Ok(grants) if grants.len() == claims.len() => answers.push(grants),
            Err(error) if error.is_unavailable() => errors.push((node, error)),
            _ => answers.push(vec![None; claims.len()]), // it may accept single renewals
        }
    }
    if answers.len() < majority { Err(members.failure(errors)) } else { Ok(answers) }
}

async fn ask(members: Arc<Members>, node: usize, claims: Arc<[Claim]>) -> (usize, Result<Grants>) {
    let request = async {
        match members.nodes[node].provider.as_renew_batch() {
            Some(batches) => batches.renew_batch(&claims).await,
            None => Ok(vec![None; claims.len()]),
        }
    };
    let answer = limited(&*members.clock, members.node_timeout, request).await;
    members.record_health(node, &answer);
    (node, answer)
}
