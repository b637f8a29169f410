//! Renewals on single nodes, and the retry of a renewal that is still waiting for its majority.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lock_core::backend::{Claim, Grant, Renewal, Ttl, limited};
use lock_core::{FencingToken, Result};

use crate::coordinator::{Coordinator, late_renewal_timeout};
use crate::members::Members;
use crate::strays::Sent;

impl Members {
    /// Returns how long a node may take to renew a lease.
    pub(crate) fn renewal_limit(&self, ttl: Ttl) -> Duration {
        self.node_timeout.saturating_add(late_renewal_timeout(ttl))
    }

    /// Renews a lease on one node. Returns `None` if the node has renewed it, but must not count.
    ///
    /// `sent` is given if the renewal has been recorded already.
    pub(crate) async fn renew_on(
        &self,
        node: usize,
        claim: &Claim,
        ttl: Ttl,
        sent: Option<Sent>,
    ) -> Result<Option<Renewal>> {
        let mut sent = sent.unwrap_or_else(|| self.strays.send(claim, ttl, node, &self.clock));
        let response = self.nodes[node].provider.lock(claim.clone()).renew(ttl).await;
        sent.record(&response);
        Ok(Some(response?).filter(|renewal| !sent.is_undercut || *renewal == Renewal::Lost))
    }
}

/// Renews beside the campaign, which runs only one operation at a time. Like a batch, this can only
/// confirm the grants that the campaign knows, and returns `None` in any other case.
///
/// It shares no votes with the other renewal, so each counts from its own start.
pub(crate) async fn beside(coordinator: &Arc<Coordinator>, ttl: Ttl) -> Option<Grant> {
    let Coordinator { members, claim, .. } = &**coordinator;
    let renew = async |node| {
        let renewal = members.renew_on(node, claim, ttl, None);
        (node, limited(&*members.clock, members.renewal_limit(ttl), renewal).await)
    };
    let nodes = (0..members.nodes.len()).filter(|node| !coordinator.campaign().is_barred(*node));
    let mut responses: FuturesUnordered<_> = nodes.map(renew).collect();
    let mut renewed: Vec<(usize, Option<FencingToken>)> = Vec::new();
    while let Some((node, response)) = responses.next().await {
        let Ok(Some(Renewal::Renewed(grant))) = response else { continue };
        renewed.push((node, grant.fencing));
        if members.fences() {
            if let Some(token) = coordinator.campaign().token_kept_by(renewed.iter().copied()) {
                return Some(Grant::new(Some(token)));
            }
        } else if renewed.len() > members.nodes.len() / 2 {
            return Some(Grant::new(None));
        }
    }
    None
}
