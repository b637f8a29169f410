//! Administrative operations: listing held keys, examining the nodes and revoking grants.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lock_core::__private::unless_unreadable;
use lock_core::backend::{Effect, Finding, Page, Release, limited};
use lock_core::{
    CancellationToken, Error, ErrorKind, FencingToken, LockKey, LockProvider, OwnerFingerprint,
    Result,
};

use super::PATIENCE;
use crate::admin::inspect::{inspect, owners_of};
use crate::campaign::Campaign;
use crate::nodes::members::Members;
use crate::nodes::node::{Pending, Requests};

/// Multiplies the node timeout for these operations, which take several requests per node.
const TIMEOUT_FACTOR: u32 = 5;

/// How many node timeouts the examination of a node gets at least, since its checks are separate
/// requests.
const REQUESTS_PER_EXAMINATION: u32 = 15;

/// How many keys a listing inspects concurrently.
const CONCURRENT_INSPECTIONS: usize = 32;

/// A decoded page token: the current node, the number of nodes already listed, and the current
/// node's own page token.
struct Cursor<'a> {
    node: usize,
    listed: usize,
    page: Option<&'a str>,
}

impl<'a> Cursor<'a> {
    /// Decodes a token of a listing that ends after `needed` nodes.
    fn read(page: Option<&'a str>, needed: usize) -> Option<Self> {
        let Some(page) = page else { return Some(Self { node: 0, listed: 0, page: None }) };
        let mut parts = page.splitn(3, ' ');
        let node = parts.next()?.parse().ok()?;
        let listed = parts.next()?.parse().ok().filter(|listed| *listed < needed)?;
        Some(Self { node, listed, page: parts.next() })
    }
}

/// Lists keys one node at a time, with the holders that a majority reports.
///
/// Any `size - majority + 1` nodes intersect every majority, so listing that many is enough and
/// failed nodes can be skipped.
pub(crate) async fn list(members: &Members, prefix: &str, page: Option<&str>) -> Result<Page> {
    let size = members.nodes.len();
    let needed = size - Campaign::<Error>::majority_of(size) + 1;
    let invalid = || Error::new(ErrorKind::Invalid, "invalid page token");
    let mut cursor = Cursor::read(page, needed).ok_or_else(invalid)?;

    // Take a page from the first node that responds, starting at the cursor.
    let mut errors = Vec::new();
    let mut probed = HashMap::new();
    let found = loop {
        // Asking such a node again would cost a round trip, of which there may be none to spare.
        if let Some(found) = probed.remove(&cursor.node) {
            break found;
        }
        let Some(node) = members.nodes.get(cursor.node) else {
            return Err(members.failure(errors));
        };

        // Skip a node that failed recently, unless too few healthy ones remain.
        let healthy_left =
            members.nodes[cursor.node + 1..].iter().filter(|node| node.is_healthy()).count();
        if !node.is_healthy() && healthy_left >= needed - cursor.listed {
            cursor = Cursor { node: cursor.node + 1, page: None, ..cursor };
            continue;
        }

        let response = tokio::select! {
            biased;
            response = list_node(members, cursor.node, prefix, cursor.page) => response,
            pages = until_overtaken(members, cursor.node, needed - cursor.listed, prefix) => {
                probed = pages;
                Err(Error::new(ErrorKind::Unavailable, "it is much slower than the other nodes"))
            }
        };
        match response {
            Ok(found) => break found,
            Err(error) => {
                if error.is_unavailable() {
                    node.record_failure(members.clock.now());
                }
                errors.push((cursor.node, error));
            }
        }
        cursor = Cursor { node: cursor.node + 1, page: None, ..cursor };
    };

    let next = match found.next {
        Some(page) => Some(format!("{} {} {page}", cursor.node, cursor.listed)),
        None if cursor.listed + 1 == needed => None,
        None => Some(format!("{} {}", cursor.node + 1, cursor.listed + 1)),
    };

    // One node's listing only suggests keys. A majority decides who holds each of them.
    let inspections = found.held.into_iter().map(async |(key, _)| {
        let occupancy = unless_unreadable(key.as_str(), inspect(members, &key).await);
        occupancy.map(|occupancy| Some((key, occupancy?)))
    });
    let mut inspected =
        futures_util::stream::iter(inspections).buffer_unordered(CONCURRENT_INSPECTIONS);
    let mut held = Vec::new();
    while let Some(one) = inspected.next().await {
        held.extend(one?.filter(|(_, occupancy)| !occupancy.is_free()));
    }
    Ok(Page { held, next })
}

async fn list_node(
    members: &Members,
    node: usize,
    prefix: &str,
    page: Option<&str>,
) -> Result<Page> {
    let unsupported = || Error::new(ErrorKind::Unsupported, "a node cannot list its keys");
    let list = members.nodes[node].provider.as_list().ok_or_else(unsupported)?;
    let limit = PATIENCE.max(members.node_timeout * TIMEOUT_FACTOR);
    limited(&*members.clock, limit, list.list(prefix, page)).await
}

/// Gives `node` a head start, and then waits until `needed` later nodes have responded, which shows
/// that the listing can do without it. Returns their first pages.
async fn until_overtaken(
    members: &Members,
    node: usize,
    needed: usize,
    prefix: &str,
) -> HashMap<usize, Page> {
    members.clock.sleep(members.node_timeout * TIMEOUT_FACTOR).await;

    let mut probes: FuturesUnordered<_> = (node + 1..members.nodes.len())
        .map(|later| async move { (later, list_node(members, later, prefix, None).await) })
        .collect();
    let mut pages = HashMap::new();
    while pages.len() < needed {
        let Some((later, response)) = probes.next().await else { return pending().await };
        pages.extend(response.ok().map(|page| (later, page)));
    }
    pages
}

/// Collects the findings of every node, concurrently so that the silent ones share one timeout.
pub(crate) async fn examine(members: &Members) -> Vec<Finding> {
    let clock = &*members.clock;
    let began = clock.now();
    let least = members.node_timeout.saturating_mul(REQUESTS_PER_EXAMINATION);
    let first_done = CancellationToken::new();

    // All nodes may be distant, so one is overdue only if it takes half as long again as the first.
    let until_overdue = || async {
        first_done.cancelled().await;
        let limit = least.max(clock.now().since(began) * 3 / 2);
        clock.sleep_until(began.after(limit)).await;
        Error::new(ErrorKind::Unavailable, format!("it did not respond within {limit:.1?}"))
    };
    let examinations = members.nodes.iter().map(|node| async {
        let Some(examine) = node.provider.as_examine() else { return Ok(Vec::new()) };
        tokio::select! {
            biased;
            examined = limited(clock, PATIENCE.max(least), examine.examine()) => {
                examined.inspect(|_| first_done.cancel())
            }
            error = until_overdue() => Err(error),
        }
    });

    let mut all = Vec::new();
    for (number, examined) in join_all(examinations).await.into_iter().enumerate() {
        let name = format!("node {}", number + 1);
        match examined {
            Ok(findings) => all.extend(findings.into_iter().map(|mut finding| {
                finding.what = format!("{name}: {}", finding.what);
                finding
            })),
            Err(error) => {
                let advice = "The quorum works only while a majority does. Repair this node, or \
                              raise `node_timeout` if it is only slow.";
                all.push(Finding::problem(format!("{name}: {error:#}"), advice));
            }
        }
    }
    all
}

/// Revokes the grant with this fencing token.
///
/// Only a majority agreed on the token, and a restarted node has a larger one for the same owner.
/// This therefore looks up the owner first, then revokes whichever grant each node has for it.
pub(crate) async fn revoke(
    members: &Members,
    key: &LockKey,
    fencing: FencingToken,
) -> Result<Release> {
    let owners = owners_of(members, key, fencing).await?;
    let Some(&owner) = owners.first() else { return Ok(Release::NotHeld) };
    if owners.len() > 1 {
        let message = "several readers have this token, which is possible in a quorum, so none \
            was revoked; wait for their leases to expire";
        return Err(Error::new(ErrorKind::Unsupported, message).with_effect(Effect::NotApplied));
    }

    let ask = |number: usize| -> Pending<(usize, Result<()>)> {
        let provider = Arc::clone(&members.nodes[number].provider);
        let key = key.clone();
        let clock = Arc::clone(&members.clock);
        let limit = PATIENCE.max(members.node_timeout * TIMEOUT_FACTOR);
        Box::pin(async move {
            let ended = limited(&*clock, limit, revoke_on(&*provider, &key, owner)).await;
            (number, ended)
        })
    };
    let others_until = members.clock.now().after(members.node_timeout * TIMEOUT_FACTOR);
    let mut requests: Requests<_> = (0..members.nodes.len()).map(ask).collect();

    let mut ended = 0;
    let mut errors = Vec::new();
    while ended < Campaign::<Error>::majority_of(members.nodes.len()) {
        match requests.next().await {
            Some((_, Ok(()))) => ended += 1,
            Some((number, Err(error))) => errors.push((number, error)),
            None => return Err(members.failure(errors).with_effect(Effect::Unknown)),
        }
    }

    // The grant has ended. A node that is still missing keeps its copy until the lease expires.
    let others = async { Ok(requests.count().await) };
    let _ = limited(&*members.clock, others_until.since(members.clock.now()), others).await;
    Ok(Release::Released)
}

/// Revokes a node's grant to `owner`, if it has one.
async fn revoke_on(node: &dyn LockProvider, key: &LockKey, owner: OwnerFingerprint) -> Result<()> {
    let lacks = || Error::new(ErrorKind::Unsupported, "a node cannot revoke grants");
    let occupancy = node.as_inspect().ok_or_else(lacks)?.inspect(key).await?;
    let theirs = occupancy.holders().iter().find(|holder| holder.owner() == owner);
    match theirs.map(|holder| holder.fencing().ok_or_else(lacks)).transpose()? {
        Some(token) => node.as_revoke().ok_or_else(lacks)?.revoke(key, token).await.map(drop),
        None if occupancy.live() > occupancy.holders().len() => {
            Err(Error::new(ErrorKind::Unavailable, "the key has more readers than the node lists"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_page_token_from_beyond_the_end_of_the_listing() {
        assert!(Cursor::read(Some("1 1"), 2).is_some());
        assert!(Cursor::read(Some("2 2"), 2).is_none());
        assert!(Cursor::read(Some("0 9"), 2).is_none());
    }
}
