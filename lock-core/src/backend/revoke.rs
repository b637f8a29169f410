//! The optional trait of stores in which a grant can be ended for its holder.

use async_trait::async_trait;

use super::{Lock, Release};
use crate::error::{Effect, Result};
use crate::value::{FencingToken, LockKey};

/// Ends a grant in place of its holder (law A1).
///
/// # Examples
///
/// ```
/// use lock_core::backend::{Attempt, Claim, Release};
/// use lock_core::{LockKey, LockProvider};
/// use std::time::Duration;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let provider = lock_memory::MemoryProvider::new();
/// let stuck = provider.lock(Claim::mint("invoice/42", Duration::from_secs(30))?);
/// let Attempt::Granted(grant) = stuck.try_acquire().await? else { panic!("the key is free") };
///
/// let (key, revoke) = (LockKey::new("invoice/42")?, provider.as_revoke().expect("this store can"));
/// let token = grant.fencing.expect("this store has fencing");
/// assert_eq!(revoke.revoke(&key, token).await?, Release::Released);
/// assert_eq!(revoke.revoke(&key, token).await?, Release::NotHeld);
/// # Ok::<(), lock_core::Error>(()) }).unwrap();
/// ```
#[async_trait]
pub trait Revoke: Send + Sync {
    /// Ends the grant of a key that has this fencing token, and no other.
    ///
    /// # For implementors
    ///
    /// | the key | answer | effect |
    /// |---|---|---|
    /// | has a grant with this token | [`Released`](Release::Released) | as if its owner had released the key; the owner gets a tombstone (law U1) |
    /// | has none | [`NotHeld`](Release::NotHeld) | none |
    ///
    /// This need not be one step. Find the owner of the grant, and call [`release_for_good`] with a
    /// lock of that owner. An owner token belongs to one acquisition, so no later holder is hit.
    ///
    /// # Errors
    ///
    /// Those of the store.
    ///
    /// # Cancel safety
    ///
    /// As for [`Lock`]. The grant may have been ended.
    async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release>;
}

/// How often a grant is released at most, should copies of its request arrive meanwhile.
const MOST_RELEASES: usize = 10;

/// Releases a lock, and sees to it that its owner cannot acquire the key again.
///
/// # Errors
///
/// Those of [`Lock::release`].
///
/// # Cancel safety
///
/// As for [`Lock`].
pub async fn release_for_good(lock: &dyn Lock) -> Result<Release> {
    let answer = lock.release().await?;
    let mut last = answer;
    // A release by an owner that holds nothing leaves a tombstone. It refuses copies of earlier
    // requests that are still on their way. One of them may have arrived in between.
    for _ in 0..MOST_RELEASES {
        if last == Release::NotHeld {
            break;
        }
        last = lock.release().await.map_err(|error| error.with_effect(Effect::Unknown))?;
    }
    Ok(answer)
}
