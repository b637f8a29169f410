//! Renewals on single nodes, and the retry of a renewal that is still waiting for its majority.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lock_core::__private::renewed_only_for;
use lock_core::backend::{Claim, Grant, Renewal, Ttl, limited};
use lock_core::{FencingToken, Result};

use crate::coordinator::{Coordinator, late_renewal_timeout};
use crate::nodes::members::Members;
use crate::nodes::strays::Sent;

impl Members {
    /// Returns how long a node may take to renew a lease.
    pub(crate) fn renewal_limit(&self, ttl: Ttl) -> Duration {
        self.node_timeout.saturating_add(late_renewal_timeout(ttl))
    }

    /// Renews a lease on one node. Also returns the TTL that the node can vouch for.
    ///
    /// `sent` is given if the renewal has been recorded already.
    pub(crate) async fn renew_on(
        &self,
        node: usize,
        claim: &Claim,
        ttl: Ttl,
        sent: Option<Sent>,
    ) -> Result<(Renewal, Ttl)> {
        let mut sent = sent.unwrap_or_else(|| self.strays.send(claim, ttl, node, &self.clock));
        let response = self.nodes[node].provider.lock(claim.clone()).renew(ttl).await;
        sent.record(&response);
        Ok((response?, sent.vouches_for))
    }
}

/// Returns whether no majority can vouch for a holder's TTL. The campaign's renewal would then
/// fail, and the second round that follows could take too long on a slow link (guarantee G6).
pub(crate) fn can_only_be_partial(coordinator: &Coordinator, ttl: Ttl) -> bool {
    let Coordinator { members, claim, .. } = coordinator;
    let doubtful = members.strays.count_doubtful_nodes(claim, ttl, members.clock.now());
    2 * doubtful >= members.nodes.len() && coordinator.campaign().holds()
}

/// Renews beside the campaign, which runs only one operation at a time. Like a batch, this can only
/// confirm the grants that the campaign knows, and returns `None` in any other case.
///
/// It shares no votes with the other renewal, so each counts from its own start. The result is a
/// partial success if a majority has renewed the lease, but cannot vouch for the whole TTL.
pub(crate) async fn beside(coordinator: &Arc<Coordinator>, ttl: Ttl) -> Option<Result<Renewal>> {
    let Coordinator { members, claim, .. } = &**coordinator;
    let renew = async |node| {
        let renewal = members.renew_on(node, claim, ttl, None);
        (node, limited(&*members.clock, members.renewal_limit(ttl), renewal).await)
    };
    let nodes = (0..members.nodes.len()).filter(|node| !coordinator.campaign().is_barred(*node));
    let mut responses: FuturesUnordered<_> = nodes.map(renew).collect();

    let mut votes = Vec::new();
    let mut shortest = ttl;
    while let Some((node, response)) = responses.next().await {
        let Ok((Renewal::Renewed(grant), vouched)) = response else { continue };
        votes.push((node, grant.fencing, vouched));
        shortest = shortest.min(vouched);

        if let Some(grant) = kept_by(coordinator, &votes, ttl) {
            members.strays.confirm(claim, ttl);
            return Some(Ok(Renewal::Renewed(grant)));
        }
        // Another node may still confirm the whole TTL, but waiting could use up a short lease.
        if kept_by(coordinator, &votes, shortest).is_some() {
            members.strays.confirm(claim, ttl);
            return Some(Err(renewed_only_for(shortest.as_duration())));
        }
    }
    None
}

/// Returns the claim's grant if a majority has renewed it, and vouches for this TTL.
fn kept_by(
    coordinator: &Coordinator,
    votes: &[(usize, Option<FencingToken>, Ttl)],
    ttl: Ttl,
) -> Option<Grant> {
    let votes = votes.iter().filter(|(.., vouched)| *vouched >= ttl);
    let votes = votes.map(|(node, token, _)| (*node, *token));
    if coordinator.members.fences() {
        return Some(Grant::new(Some(coordinator.campaign().token_kept_by(votes)?)));
    }
    (votes.count() > coordinator.members.nodes.len() / 2).then(|| Grant::new(None))
}
