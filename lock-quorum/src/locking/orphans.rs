//! Releases *orphans*: finished claims that some nodes may still hold, and whose runtime has shut
//! down.
//!
//! Shutting down a runtime drops its tasks, including any unconfirmed releases. The quorum's next
//! request restarts them on whichever runtime it runs.

use std::sync::{Arc, Weak};

use lock_core::__private::spawn_on;
use lock_core::backend::{Claim, limited};
use tokio::runtime::Handle;

use crate::nodes::members::{Members, Orphan};

/// Puts the claim back on the orphan list if its release is interrupted.
struct Releasing {
    members: Arc<Members>,
    claim: Option<Claim>,
}

impl Releasing {
    fn finish(mut self) {
        self.claim = None;
    }
}

impl Drop for Releasing {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.members.add_orphan(Orphan { claim, user: Weak::new() });
        }
    }
}

/// Releases, in the background, the orphans whose lock has been dropped.
pub(crate) fn release_orphans(members: &Arc<Members>) {
    let Ok(runtime) = Handle::try_current() else { return };
    for claim in members.take_orphans() {
        let members = Arc::clone(members);
        let releasing = Releasing { members, claim: Some(claim.clone()) };
        spawn_on(&runtime, async move {
            release(&releasing.members, &claim).await;
            releasing.finish();
        });
    }
}

/// Releases a claim on every node, retrying for up to one TTL, by which time its leases have
/// expired.
async fn release(members: &Members, claim: &Claim) {
    let Members { clock, node_timeout, nodes, .. } = members;
    let give_up = clock.now().after(claim.ttl().as_duration());
    let mut unreleased = nodes.iter().collect::<Vec<_>>();
    let mut pause = members.first_release_pause();

    loop {
        let mut failed = Vec::new();
        for node in unreleased {
            let lock = node.provider.lock(claim.clone());
            if limited(&**clock, *node_timeout, (*lock).release()).await.is_err() {
                failed.push(node);
            }
        }
        if failed.is_empty() || clock.now() >= give_up {
            return;
        }

        unreleased = failed;
        clock.sleep_until(clock.now().after(pause).min(give_up)).await;
        pause = pause.saturating_mul(2);
    }
}
