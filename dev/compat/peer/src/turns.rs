//! Competes with other processes for an exclusive lock, a shared lock and a permit.

use std::time::{Duration, Instant};

use lock_core::{Acquire, Lease, LockClient};

use crate::Result;
use crate::room::{HOLD, Inside, Room, TIMEOUT};

/// The number of turns of each kind that the tests expect of every peer.
const ENOUGH: u32 = 5;

/// Takes turns of all three kinds for `length`, and returns the count of the least served kind.
///
/// Peers that pause are polling, and win by chance. They keep competing until all have had enough
/// turns, however slow the machine is.
pub(crate) async fn take(
    client: &LockClient,
    room: &Room,
    length: Duration,
    pause: Duration,
) -> Result<u32> {
    let end = Instant::now() + length;
    let repeat = async |kind, lock: Acquire, enter: fn(&Room, &Lease) -> Result<Inside>| {
        let mut turns = 0;
        let is_over = |turns| {
            let all_served = pause.is_zero() || (turns >= ENOUGH && room.reach(kind)?);
            Result::Ok(Instant::now() >= if all_served { end } else { end + TIMEOUT })
        };
        while !is_over(turns)? {
            let guard = lock.clone().acquire().await?;
            let inside = enter(room, &guard.lease())?;
            tokio::time::sleep(HOLD).await;
            drop(inside);
            guard.release().await?;
            turns += 1;
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
        Result::Ok(turns)
    };
    let (writes, reads, permits) = tokio::try_join!(
        repeat("write", client.lock("rolling/page"), Room::write),
        repeat("read", client.lock("rolling/page").shared(), Room::read),
        repeat("permit", client.semaphore("rolling/seats", 2), Room::sit),
    )?;
    Ok(writes.min(reads).min(permits))
}
