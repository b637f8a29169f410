//! Releases *orphans*: finished claims that some nodes may still hold, and whose runtime has shut
//! down.
//!
//! Shutting down a runtime drops its tasks, including any unconfirmed releases. The quorum's next
//! request restarts them on whichever runtime it runs.

use std::mem::DropGuard;
use std::sync::{Arc, Weak};

use lock_core::__private::spawn_on;
use lock_core::backend::{Claim, limited};
use tokio::runtime::Handle;

use crate::nodes::members::{Members, Orphan};

/// Releases, in the background, the orphans whose lock has been dropped.
pub(crate) fn release_orphans(members: &Arc<Members>) {
    let Ok(runtime) = Handle::try_current() else { return };
    for claim in members.take_orphans() {
        // The claim goes back on the list if its release is interrupted.
        let releasing = DropGuard::new((Arc::clone(members), claim), |(members, claim)| {
            members.add_orphan(Orphan { claim, user: Weak::new() });
        });
        spawn_on(&runtime, async move {
            let (members, claim) = &*releasing;
            release(members, claim).await;
            DropGuard::dismiss(releasing);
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
