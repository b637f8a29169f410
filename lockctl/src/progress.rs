//! Telling the user who holds the lock that this process is waiting for.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::{LockClient, Occupancy, OwnerFingerprint, OwnerToken};

use crate::say;

/// How many owners are remembered. A process that waits for one lock uses only the latest few.
const MAX_OWNERS: usize = 64;

/// A store that fails or throttles should not have to serve the display of progress too.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The latest owners that this process has created.
static OWNERS: Mutex<VecDeque<OwnerFingerprint>> = Mutex::new(VecDeque::new());

fn owners() -> MutexGuard<'static, VecDeque<OwnerFingerprint>> {
    OWNERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates an owner token, and remembers that it belongs to this process.
pub(crate) fn mint() -> leasehold::Result<OwnerToken> {
    let token = OwnerToken::mint()?;
    let mut owners = owners();
    owners.truncate(MAX_OWNERS - 1);
    owners.push_front(token.fingerprint());
    Ok(token)
}

/// Returns the key's holders, if progress is wanted and this process is not one of them.
///
/// On a slow link, a grant is visible well before its response has arrived and the command starts.
pub(crate) async fn held_by_others(locks: &LockClient, key: &str) -> Option<Occupancy> {
    if !say::wants_progress() {
        return None;
    }
    let Ok(occupancy) = locks.inspect(key).await else {
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        return None;
    };

    let owners = owners();
    let is_own = occupancy.holders().iter().any(|holder| owners.contains(&holder.owner()));
    (!is_own).then_some(occupancy)
}
