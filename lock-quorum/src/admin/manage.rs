//! Administrative operations: listing held keys, examining the nodes and revoking grants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use lock_core::__private::unless_unreadable;
use lock_core::backend::{Effect, Finding, Page, Release, limited};
use lock_core::{
    Error, ErrorKind, FencingToken, Holder, LockKey, LockProvider, OwnerFingerprint, Result,
};

use crate::admin::inspect::{inspect, inspect_within};
use crate::campaign::Campaign;
use crate::nodes::members::Members;
use crate::nodes::node::{Pending, Requests};

/// Multiplies the node timeout for these operations, which take several requests per node.
const TIMEOUT_FACTOR: u32 = 5;

/// How long a revocation waits for a majority. The client's request timeout normally ends it first.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many node timeouts the examination of a node may take, since its checks are separate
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
    let found = loop {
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

        let unsupported = || Error::new(ErrorKind::Unsupported, "a node cannot list its keys");
        let list = node.provider.as_list().ok_or_else(unsupported)?;
        let limit = members.node_timeout * TIMEOUT_FACTOR;
        match limited(&*members.clock, limit, list.list(prefix, cursor.page)).await {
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

/// Collects the findings of every node, concurrently so that the silent ones share one timeout.
pub(crate) async fn examine(members: &Members) -> Vec<Finding> {
    let limit = members.node_timeout.saturating_mul(REQUESTS_PER_EXAMINATION);
    let examinations = members.nodes.iter().map(|node| async move {
        let Some(examine) = node.provider.as_examine() else { return Ok(Vec::new()) };
        limited(&*members.clock, limit, examine.examine()).await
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
                let advice = "Restore this node. The quorum works only while a majority is up.";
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
    let occupancy = inspect_within(members, key, REVOKE_TIMEOUT).await?;
    let mut found = occupancy.holders().iter().filter(|one| one.fencing() == Some(fencing));
    let Some(owner) = found.next().map(Holder::owner) else { return Ok(Release::NotHeld) };
    if found.next().is_some() {
        let message = "several readers have this token, which is possible in a quorum, so none \
            was revoked; wait for their leases to expire";
        return Err(Error::new(ErrorKind::Unsupported, message).with_effect(Effect::NotApplied));
    }

    let ask = |number: usize| -> Pending<(usize, Result<()>)> {
        let provider = Arc::clone(&members.nodes[number].provider);
        let key = key.clone();
        let clock = Arc::clone(&members.clock);
        let limit = REVOKE_TIMEOUT.max(members.node_timeout * TIMEOUT_FACTOR);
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
