//! A property test of names: different keys are different locks and values (K1), and a listing
//! returns exactly the keys with its prefix (I2).

mod group;
mod kinds;

use std::fmt::Write as _;
use std::time::Duration;

use lock_core::backend::{Attempt, Release, ValueWrite};
use lock_core::{Capability, Error, LockKey};

use crate::base::tier::Tier;
use crate::cases::fenced_values::values::value;
use crate::cases::support::read_pages::{Held, Listing};
use crate::cases::support::{each, elapsed};
use crate::schedules::chosen_seed;
use crate::subject::Subject;
use crate::tracking::handle::Handle;
use group::{Group, LISTED_ONE_IN};
use kinds::{KINDS, ROUNDS};

/// Unless time is exact, no further round starts after this long.
const BUDGET: Duration = Duration::from_secs(5);

/// Shrinking stops after this many replays or, in real time, after this long.
const MAX_SHRINK_RUNS: usize = 500;
const MAX_SHRINK_TIME: Duration = Duration::from_secs(60);

/// Salts have this many digits. They are decimal, so that some keys look like numbers.
const SALT_LEN: usize = 15;

/// Keys that ordinary storage confuses are separate locks with separate values, and are listed by
/// their prefixes. Values and listings are checked if the store has them.
///
/// Each seed generates one group of similar keys, and a round of consecutive seeds covers every
/// kind of similarity. `LOCK_TESTKIT_SEED` sets the first seed, which is 0 by default.
pub(crate) async fn k1_i2_similar_keys_are_never_confused(subject: &Subject) {
    let rounds = match (subject.is_virtual(), Tier::current()) {
        (true, Tier::Full) => ROUNDS,
        (true, _) | (false, Tier::Full) => 2,
        (false, _) => 1,
    };
    let max_len = subject.provider().info().max_key_len();
    let room = max_len.saturating_sub(SALT_LEN);

    let began = subject.clock().now();
    let mut seed = chosen_seed().unwrap_or_default();
    for round in 0..rounds {
        if round > 0 && !subject.is_exact() && elapsed(subject.clock(), began) > BUDGET {
            break;
        }

        // On a store that hashes its names, a listing reads every record of the earlier rounds. The
        // listings therefore stop once each fragment has had its turn.
        let listings = if round < LISTED_ONE_IN { Listings::Checked } else { Listings::Skipped };
        for _ in KINDS {
            let group = Group::new(seed, room);
            if let Err(failed) = play(subject, &group, listings).await {
                let failed = shrink(subject, &group, listings, failed).await;
                panic!("{}\nTo replay it, set LOCK_TESTKIT_SEED={seed}", failed.describe());
            }
            seed = seed.wrapping_add(1);
        }
    }
}

/// Returns whether a store has declined a key, which is safe, unlike confusing it with another.
pub(in crate::cases) fn is_rejected_key(error: &Error) -> bool {
    error.is_invalid() || error.is_unsupported()
}

/// Whether a round lists the prefixes of its keys.
#[derive(Clone, Copy)]
enum Listings {
    Checked,
    Skipped,
}

/// A violation of the property, and the keys that were in use.
struct Failed {
    why: String,
    keys: Vec<LockKey>,
}

impl Failed {
    fn describe(&self) -> String {
        let mut text = format!("{}\nThe fewest keys that showed it:", self.why);
        for key in &self.keys {
            let _ = write!(text, "\n    {:?} ({} bytes)", key.as_str(), key.as_str().len());
        }
        if let [one, other] = &self.keys[..] {
            let pairs = one.as_str().bytes().zip(other.as_str().bytes());
            let shared = pairs.take_while(|(one, other)| one == other).count();
            let _ = write!(text, "\nTheir first {shared} bytes are the same.");
        }
        text
    }
}

/// Returns the failure of the simplest group that still fails.
async fn shrink(subject: &Subject, group: &Group, listings: Listings, failed: Failed) -> Failed {
    let began = subject.clock().now();
    let mut simplest = failed;

    let mut candidates = group.simpler().into_iter();
    for _ in 0..MAX_SHRINK_RUNS {
        let Some(candidate) = candidates.next() else { break };
        if !subject.is_virtual() && elapsed(subject.clock(), began) > MAX_SHRINK_TIME {
            break;
        }
        if let Err(failed) = play(subject, &candidate, listings).await {
            simplest = failed;
            candidates = candidate.simpler().into_iter();
        }
    }
    simplest
}

/// Uses all the keys of a group at once, under a fresh salt.
async fn play(subject: &Subject, group: &Group, listings: Listings) -> Result<(), Failed> {
    subject.pass(Duration::ZERO).await;
    let salt: String = (0..SALT_LEN).map(|_| fastrand::char('1'..='9')).collect();
    let max_len = subject.provider().info().max_key_len();
    let keys = group.keys(&salt).into_iter().filter(|key| key.len() <= max_len);
    let keys: Vec<_> = keys.map(|key| LockKey::new(key).unwrap()).collect();

    let ttl = Duration::from_mins(10).max(subject.long()).min(subject.ttls()[1]);
    let locks = keys.iter().map(|key| subject.lock(key, ttl));
    let attempts = each(locks, acquire).await;
    let locks: Vec<_> = attempts.iter().flatten().flatten().cloned().collect();

    let checks = async {
        attempts.into_iter().try_for_each(|attempt| attempt.map(drop))?;
        check_values(subject, &locks).await?;
        match listings {
            Listings::Checked => check_listings(subject, &locks, &group.prefixes(&salt)).await,
            Listings::Skipped => Ok(()),
        }
    };
    let checked = checks.await;
    let released = each(locks, release).await.into_iter().collect();
    checked.and(released).map_err(|why| Failed { why, keys })
}

/// Acquires a key that nobody has used. Returns `None` if the store rejects the key.
async fn acquire(lock: Handle) -> Result<Option<Handle>, String> {
    match lock.try_acquire().await {
        Ok(Attempt::Granted(_)) => Ok(Some(lock)),
        Err(error) if is_rejected_key(&error) => Ok(None),
        other => Err(format!(
            "guarantee K1: {lock} should be granted the key, since only other keys are held, but \
             got {other:?}"
        )),
    }
}

async fn release(lock: Handle) -> Result<(), String> {
    match lock.release_in_detail().await {
        Ok(release) if release.response != Release::NotHeld || release.has_stray => Ok(()),
        other => Err(format!(
            "guarantee K1: {lock} should still hold the key, since only other keys were released, \
             but its release got {:?}",
            other.map(|release| release.response)
        )),
    }
}

/// Checks that each key has a value of its own, while all the locks are held.
async fn check_values(subject: &Subject, locks: &[Handle]) -> Result<(), String> {
    if !subject.has(Capability::Values) {
        return Ok(());
    }

    let slots = (0..).zip(locks).map(|(nonce, lock)| {
        let key = lock.claim().key().clone();
        (subject.slot(&key), key, value(5, nonce))
    });
    let writes = each(slots, |(slot, key, new)| async move {
        match slot.swap(None, &new).await {
            Ok(ValueWrite::Written) => Ok(Some((slot, key, new))),
            Err(error) if is_rejected_key(&error) => Ok(None),
            other => Err(format!(
                "guarantee K1: the first value of `{key}` should be written, since only other \
                 keys have one, but the swap got {other:?}"
            )),
        }
    });
    let written: Vec<_> = writes.await.into_iter().collect::<Result<_, _>>()?;

    let reads = each(written.into_iter().flatten(), |(slot, key, new)| async move {
        match slot.read().await.map(|snapshot| snapshot.value) {
            Ok(Some(found)) if found == new => Ok(()),
            other => Err(format!(
                "guarantee K1: the value of `{key}` should be {new:?}, since only other keys were \
                 written after it, but a read got {other:?}"
            )),
        }
    });
    reads.await.into_iter().collect()
}

async fn check_listings(
    subject: &Subject,
    locks: &[Handle],
    prefixes: &[String],
) -> Result<(), String> {
    if !subject.has(Capability::List) {
        return Ok(());
    }

    let entry = |lock: &Handle| {
        let owner = lock.claim().owner_token().fingerprint().as_u64();
        (lock.claim().key().to_string(), [owner].into())
    };
    let held: Held = locks.iter().map(entry).collect();

    // A store that has rejected a key may reject its prefixes too.
    let is_in_use = |prefix: &&String| held.keys().any(|key| key.starts_with(*prefix));
    for prefix in prefixes.iter().filter(is_in_use) {
        let listing = Listing::complete(subject, prefix).await;
        let checked = listing.and_then(|listing| listing.has_exactly(&held));
        checked.map_err(|why| format!("guarantee I2: {why}"))?;
    }
    Ok(())
}
