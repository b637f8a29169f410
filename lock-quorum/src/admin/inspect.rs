//! Determines who holds a key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use lock_core::backend::{Mode, limited};
use lock_core::{Error, ErrorKind, Holder, LockKey, Occupancy, OwnerFingerprint, Result};

use crate::campaign::Campaign;
use crate::coordinator::LATE_RESPONSE_TIMEOUT;
use crate::nodes::members::Members;
use crate::nodes::node::{Node, Pending, Requests};

/// How many times to retry while the nodes' tokens differ, before reporting the holder without a
/// token.
const INSPECT_RETRIES: usize = 4;

/// A holder reported by a majority of the nodes.
struct Seen {
    holder: Holder,
    /// Whether a majority also reports the same token, or the quorum has no fencing.
    agreed: bool,
}

/// Returns the holders, and their tokens, that a majority of the nodes report.
///
/// The key is free if no owner could have a majority, whatever the missing nodes might say. If the
/// responses show neither a holder nor a free key, this fails.
///
/// The token of an owner that is still acquiring may yet increase, but it is already larger than
/// those of earlier holders.
pub(crate) async fn inspect(members: &Members, key: &LockKey) -> Result<Occupancy> {
    inspect_within(members, key, LATE_RESPONSE_TIMEOUT).await
}

/// Like [`inspect`], but waits for up to `patience` for the slow nodes if it needs them.
pub(crate) async fn inspect_within(
    members: &Members,
    key: &LockKey,
    patience: Duration,
) -> Result<Occupancy> {
    // Retrying on slow nodes could use up the request timeout. It may also be futile, because the
    // tokens never agree again once some nodes have lost the lease and granted it anew.
    let retry_until = members.clock.now().after(members.node_timeout);
    let mut last = Vec::new();
    let mut unlisted = None;
    for _ in 0..=INSPECT_RETRIES {
        (last, unlisted) = query_patiently(members, key, patience).await?;
        if last.iter().all(|seen| seen.agreed) || members.clock.now() >= retry_until {
            break;
        }
    }
    let occupancy: Occupancy = last.into_iter().map(|seen| seen.holder).collect();
    Ok(match unlisted {
        Some(live) if live > occupancy.live() => occupancy.with_live(live),
        _ => occupancy,
    })
}

/// Queries the nodes. If the fast ones cannot decide, asks all of them at once with more time.
async fn query_patiently(
    members: &Members,
    key: &LockKey,
    patience: Duration,
) -> Result<(Vec<Seen>, Option<usize>)> {
    let Members { clock, node_timeout, .. } = members;
    let timed_out_at = clock.now().after(*node_timeout);
    match query(members, key, *node_timeout, Node::is_healthy).await {
        Err(_) if clock.now() >= timed_out_at && *node_timeout < patience => {
            query(members, key, patience, |_| true).await
        }
        found => found,
    }
}

/// Queries the preferred nodes, and the rest only if that is inconclusive.
///
/// Several holders are returned only for readers. If the nodes' reader lists are truncated, the
/// second value is the reader count that a majority confirms.
async fn query(
    members: &Members,
    key: &LockKey,
    limit: Duration,
    is_preferred: fn(&Node) -> bool,
) -> Result<(Vec<Seen>, Option<usize>)> {
    let Members { nodes, clock, .. } = members;
    let ask = |node: usize| query_node(members, key, node, limit);
    let majority = Campaign::<Error>::majority_of(nodes.len());
    let (preferred, mut others): (Vec<_>, Vec<_>) =
        (0..nodes.len()).partition(|number| is_preferred(&nodes[*number]));
    let mut requests: Requests<_> = preferred.into_iter().map(ask).collect();

    let mut holders = Vec::new();
    let mut errors = Vec::new();
    let mut live_counts = Vec::new();
    let mut all_listed = true;
    loop {
        let Some((number, response)) = requests.next().await else {
            if others.is_empty() || !elected(&holders, majority, members.fences()).is_empty() {
                break;
            }
            requests.extend(others.drain(..).map(ask));
            continue;
        };

        match response {
            Ok(occupancy) => {
                nodes[number].record_response();
                live_counts.push(occupancy.live());
                all_listed &= occupancy.live() == occupancy.holders().len();
                holders.extend(occupancy.holders().iter().cloned());
            }
            Err(error) => {
                if error.is_unavailable() {
                    nodes[number].record_failure(clock.now());
                }
                errors.push((number, error));
            }
        }

        let seen = elected(&holders, majority, members.fences());
        // Readers do not end the loop early, because the remaining nodes may report more of them.
        if seen.iter().any(|seen| seen.agreed && seen.holder.mode() != Mode::Shared) {
            return Ok((seen, None));
        }

        // No owner can have a majority, whatever the remaining nodes report.
        let unanswered = nodes.len() - live_counts.len();
        if unanswered + max_votes(&holders) < majority {
            return Ok((Vec::new(), None));
        }
    }

    let seen = elected(&holders, majority, members.fences());
    if seen.is_empty() {
        return Err(members.failure(errors));
    }

    live_counts.sort_unstable_by(|a, b| b.cmp(a));
    let confirmed_count = live_counts.get(majority - 1).copied();
    Ok((seen, confirmed_count.filter(|_| !all_listed)))
}

fn query_node(
    members: &Members,
    key: &LockKey,
    number: usize,
    limit: Duration,
) -> Pending<(usize, Result<Occupancy>)> {
    let provider = Arc::clone(&members.nodes[number].provider);
    let clock = Arc::clone(&members.clock);
    let key = key.clone();
    Box::pin(async move {
        let response = match provider.as_inspect() {
            Some(inspect) => limited(&*clock, limit, inspect.inspect(&key)).await,
            None => Err(Error::new(ErrorKind::Unsupported, "a node cannot report its holder")),
        };
        (number, response)
    })
}

/// Returns the largest number of nodes that report the same owner.
fn max_votes(responses: &[Holder]) -> usize {
    let alike =
        |one: &Holder| responses.iter().filter(|other| other.owner() == one.owner()).count();
    responses.iter().map(alike).max().unwrap_or_default()
}

/// Returns the holders reported by a majority, each with the longest remaining time that a majority
/// confirms.
fn elected(responses: &[Holder], majority: usize, fences: bool) -> Vec<Seen> {
    let mut owners: Vec<_> = responses.iter().map(Holder::owner).collect();
    owners.sort_unstable_by_key(|owner| owner.as_u64());
    owners.dedup();
    owners.into_iter().filter_map(|owner| elect(owner, responses, majority, fences)).collect()
}

fn elect(
    owner: OwnerFingerprint,
    responses: &[Holder],
    majority: usize,
    fences: bool,
) -> Option<Seen> {
    let theirs = || responses.iter().filter(|holder| holder.owner() == owner);
    let named = theirs().next().filter(|_| theirs().count() >= majority)?;
    let mut times: Vec<Duration> = theirs().filter_map(Holder::remaining).collect();
    times.sort_unstable_by(|a, b| b.cmp(a));
    let same = |one: &&Holder| {
        theirs().filter(|other| other.fencing() == one.fencing()).count() >= majority
    };
    let fencing = theirs().find(same).and_then(Holder::fencing);
    // A foreign holder's other fields are either the same on all nodes or unknown.
    let holder =
        named.clone().with_remaining(times.get(majority - 1).copied()).with_fencing(fencing);
    Some(Seen { holder, agreed: !fences || fencing.is_some() })
}
