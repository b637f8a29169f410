//! Telling the user who holds the lock that this process is waiting for.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use leasehold::{LockClient, Occupancy, OwnerFingerprint, OwnerToken};
use lock_core::__private::locked;

use crate::say;

/// How many owners are remembered. A process that waits for one lock uses only the latest few.
const MAX_OWNERS: usize = 64;

/// A store that fails or throttles should not have to serve the display of progress too.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The latest owners that this process has created.
static OWNERS: Mutex<VecDeque<OwnerFingerprint>> = Mutex::new(VecDeque::new());

/// Creates an owner token, and remembers that it belongs to this process.
pub(crate) fn mint() -> leasehold::Result<OwnerToken> {
    let token = OwnerToken::mint()?;
    let mut owners = locked(&OWNERS);
    owners.truncate(MAX_OWNERS - 1);
    owners.push_front(token.fingerprint());
    Ok(token)
}

/// Reports who holds the key, once a second for as long as this process `is_waiting`.
pub(crate) async fn show(
    locks: &LockClient,
    key: &str,
    is_waiting: impl Fn() -> bool,
) -> Infallible {
    let began = Instant::now();
    while is_waiting() {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if is_waiting()
            && let Some(occupancy) = held_by_others(locks, key).await
            && is_waiting()
            && let Some(holder) = occupancy.holder()
        {
            say::progress(began.elapsed(), holder, occupancy.waiting());
        }
    }
    std::future::pending().await
}

/// Returns the key's holders, if progress is wanted and this process is not one of them.
///
/// On a slow link, a grant is visible well before its response has arrived and the command starts.
async fn held_by_others(locks: &LockClient, key: &str) -> Option<Occupancy> {
    if !say::wants_progress() {
        return None;
    }
    let Ok(occupancy) = locks.inspect(key).await else {
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        return None;
    };

    let owners = locked(&OWNERS);
    let is_own = occupancy.holders().iter().any(|holder| owners.contains(&holder.owner()));
    (!is_own).then_some(occupancy)
}
