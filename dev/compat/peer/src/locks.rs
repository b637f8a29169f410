//! A sample of every kind of lock state, which one version writes and another one checks.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Attempt, Claim, Limit, Mode, Release, Ttl};
use lock_core::{
    Acquire, Capability, FencingToken, Lock, LockClient, LockKey, LockProvider, OwnerToken,
};

use crate::Result;

const TTL: Duration = Duration::from_hours(1);

/// A fencing token in the year 2255. Stores never issue a token below their clock, so only a
/// counter that is ahead of the clock can show whether it was read.
const AHEAD: u64 = 9_000_000_000_000_000;

/// A key that is free, but has a fencing counter and a tombstone.
pub(crate) const FREE: &str = "free";

/// A key whose queue has the entry of a process that has exited.
pub(crate) const QUEUED: &str = "invoice/42";

/// A key and what was granted on it, in order.
pub(crate) struct Entry {
    pub(crate) key: String,
    mode: Mode,
    /// The fencing counter before the first grant.
    counter: u64,
    /// The metadata of each grant, or `None` for a grant that was released afterwards.
    grants: &'static [Option<&'static str>],
}

/// A grant that is still held.
struct Held {
    owner: OwnerToken,
    token: Option<FencingToken>,
    seat: Option<u32>,
    metadata: &'static str,
}

pub(crate) fn sample(prefix: &str) -> Result<Vec<Entry>> {
    let permit = Mode::Permit { of: Limit::new(3)? };
    // The register escapes each `/` to three bytes, which makes this too long for a record name.
    let long = format!("long{}", "/a".repeat(64));
    let entries: [(&str, Mode, &[Option<&str>]); 7] = [
        (QUEUED, Mode::Exclusive, &[Some("host-3 pid 41")]),
        ("report", Mode::Shared, &[Some("first reader"), Some("")]),
        ("pool", permit, &[Some("seat 0"), None, Some("seat 2")]),
        (r#"Größe = {50%} 'a' "b" \*"#, Mode::Exclusive, &[Some("\0\u{1f}é >>>???")]),
        // Braces that form no hash tag have a key layout of their own on Redis.
        ("}a{", Mode::Shared, &[Some("")]),
        (&long, Mode::Exclusive, &[Some("")]),
        (FREE, Mode::Exclusive, &[None]),
    ];
    let entries = entries.into_iter().zip(1..).map(|((key, mode, grants), number)| Entry {
        key: format!("{prefix}{key}"),
        mode,
        counter: AHEAD + 100 * number,
        grants,
    });
    Ok(entries.collect())
}

impl Entry {
    fn owner(&self, index: u32) -> OwnerToken {
        let mut bits = [0; 16];
        bits[..8].copy_from_slice(&(self.counter + u64::from(index)).to_le_bytes());
        OwnerToken::from_bits(bits)
    }

    fn held(&self) -> Vec<Held> {
        let held = self.grants.iter().zip(0..).filter_map(|(metadata, index)| {
            Some(Held {
                owner: self.owner(index),
                token: FencingToken::new(self.counter + 1 + u64::from(index)),
                seat: self.mode.limit().map(|_| index),
                metadata: (*metadata)?,
            })
        });
        held.collect()
    }

    fn lock(&self, client: &LockClient) -> Acquire {
        match self.mode.limit() {
            Some(limit) => client.semaphore(&*self.key, limit.get()),
            None if self.mode == Mode::Shared => client.lock(&*self.key).shared(),
            None => client.lock(&*self.key),
        }
    }
}

fn bind(provider: &dyn LockProvider, key: &str, owner: OwnerToken) -> Result<Arc<dyn Lock>> {
    Ok(provider.lock(Claim::new(LockKey::new(key)?, owner, Ttl::new(TTL)?)))
}

/// Returns the claim that has the tombstone.
fn undone(provider: &dyn LockProvider, prefix: &str) -> Result<Arc<dyn Lock>> {
    bind(provider, &format!("{prefix}{FREE}"), OwnerToken::from_bits([0; 16]))
}

/// Leaves the sample in the store. The process must exit afterwards, to abandon the queue entry.
pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    for entry in sample(prefix)? {
        let lock = bind(provider, &entry.key, OwnerToken::mint()?)?;
        assert!(matches!(lock.try_acquire().await?, Attempt::Granted(_)));
        let floor = lock.as_fencing_floor().ok_or("the store cannot raise a fencing token")?;
        floor.raise(FencingToken::new(entry.counter).ok_or("the counter is zero")?).await?;
        assert_eq!(lock.release().await?, Release::Released);

        let mut to_release = Vec::new();
        for (metadata, index) in entry.grants.iter().zip(0..) {
            let lock = entry.lock(&client).ttl(TTL).owner_token(entry.owner(index));
            let guard = lock.metadata(metadata.unwrap_or_default()).acquire().await?;
            match metadata {
                Some(_) => _ = guard.detach().await,
                None => to_release.push(guard),
            }
        }
        for guard in to_release {
            guard.release().await?;
        }
    }

    if client.capabilities().has(Capability::Queue) {
        let key = format!("{prefix}{QUEUED}");
        tokio::spawn(client.lock(&*key).ttl(TTL).wait_forever().acquire());
        while client.inspect(&*key).await?.waiting() != Some(1) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    assert_eq!(undone(provider, prefix)?.release().await?, Release::NotHeld);
    Ok(())
}

/// Checks that the store has the sample, and takes over and releases its locks.
pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    // This comes first, because a tombstone lasts only a minute.
    let attempt = undone(provider, prefix)?.try_acquire().await?;
    assert!(matches!(attempt, Attempt::Undone), "the tombstone was ignored: {attempt:?}");

    let client = LockClient::new(Arc::clone(provider));
    for entry in sample(prefix)? {
        check_holders(&client, &entry, TTL).await?;
        check_exclusion(&client, &entry).await?;

        let mut guards = Vec::new();
        for held in entry.held() {
            let guard = entry.lock(&client).owner_token(held.owner).resume().await?;
            let grant = (guard.fencing_token(), guard.seat());
            assert_eq!(grant, (held.token, held.seat), "`{}` was resumed", entry.key);
            guard.renew_to(2 * TTL).await?;
            guards.push(guard);
        }
        check_holders(&client, &entry, 2 * TTL).await?;
        for guard in guards {
            guard.release().await?;
        }

        let next = client.lock(&*entry.key).acquire().await?;
        let last = FencingToken::new(entry.counter + u64::try_from(entry.grants.len())?);
        let token = next.fencing_token();
        assert!(token > last, "`{}`: the token {token:?} follows {last:?}", entry.key);
        next.release().await?;
    }
    Ok(())
}

/// Checks that inspection shows exactly the holders of the entry, with leases of about `ttl`.
async fn check_holders(client: &LockClient, entry: &Entry, ttl: Duration) -> Result {
    let occupancy = client.inspect(&*entry.key).await?;
    let mut holders: Vec<_> = occupancy.holders().iter().collect();
    holders.sort_by_key(|holder| holder.fencing());
    let found = holders.iter().map(|h| (h.owner(), h.mode(), h.fencing(), h.metadata().as_bytes()));
    let held = entry.held();
    let expected =
        held.iter().map(|h| (h.owner.fingerprint(), entry.mode, h.token, h.metadata.as_bytes()));
    assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "holders of `{}`", entry.key);

    let plausible = ttl - TTL / 4..ttl + TTL / 4;
    for remaining in holders.iter().map(|holder| holder.remaining()) {
        let is_plausible = remaining.is_some_and(|left| plausible.contains(&left));
        assert!(is_plausible, "`{}`: a lease of {ttl:?} has {remaining:?} left", entry.key);
    }
    Ok(())
}

/// Checks that the holders exclude every claim that does not fit beside them, and no other.
async fn check_exclusion(client: &LockClient, entry: &Entry) -> Result {
    let assert_held = async |lock: Acquire| match lock.try_acquire().await {
        Err(error) if error.is_held_by_another() => {}
        other => panic!("`{}` should be held, but acquiring returned {other:?}", entry.key),
    };
    if entry.held().is_empty() {
        return Ok(());
    }
    assert_held(client.lock(&*entry.key)).await;
    if entry.mode == Mode::Shared {
        entry.lock(client).try_acquire().await?.release().await?;
        return Ok(());
    }
    assert_held(client.lock(&*entry.key).shared()).await;
    if entry.mode.limit().is_some() {
        let last = entry.lock(client).try_acquire().await?;
        assert_eq!(last.seat(), Some(1), "only one seat of `{}` is free", entry.key);
        assert_held(entry.lock(client)).await;
        last.release().await?;
    }
    Ok(())
}
