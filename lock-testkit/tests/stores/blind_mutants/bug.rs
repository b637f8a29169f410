//! The bugs that can be injected into the exclusive-lock store.

/// Defines the `Bug` enum together with `Bug::ALL`, so that the list is always complete.
macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        /// A plausible bug in a backend.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            /// Every bug.
            pub const ALL: &[Self] = &[$(Self::$bug,)*];
        }
    };
}

bugs! {
    /// E1: an attempt checks that the key is free in one request, and writes in another.
    ReadThenWrite,
    /// E1: a queue grant does not exclude other owners until the waiter confirms it.
    WindowNotExclusive,

    /// E2: a repeated attempt resets the lease to one TTL, even if it was renewed for longer.
    RepeatShortens,
    /// E2: a repeated attempt returns the grant without extending the lease.
    RepeatKeepsExpiry,
    /// E2: only the acquiring provider knows the lease ID, so other providers reject the holder.
    LeaseIdInProvider,
    /// E2: a repeated hand-over is not recognized, and returns `NotHeld`.
    HandOverNotRepeatable,
    /// E2: a repeated hand-over shortens a lease that the successor has since renewed.
    RepeatedHandOverShortens,

    /// E3: a release checks the owner in one request, and deletes by key in another.
    ReleaseReadsFirst,
    /// E3: after a hand-over, the former owner can still release the lock.
    ReleaseByFormerOwner,
    /// E3: the owner column has a case-insensitive collation.
    OwnerCollation,
    /// E3: a hand-over checks only the owner, so it succeeds even after the lease has expired.
    HandOverAfterExpiry,

    /// T1: the expiry is truncated to seconds, so a lease expires up to a second early.
    ExpiryInSeconds,
    /// T1: TTLs are stored as 32-bit milliseconds, which overflow after 49 days.
    TtlOf32Bits,
    /// T1: a queue grant lasts for the full confirmation window even if the TTL is shorter.
    WindowIgnoresShortTtl,
    /// T1: a hand-over uses the previous owner's TTL instead of the successor's.
    HandOverKeepsOldTtl,
    /// T1: expiry uses the provider's clock, and the second provider's clock is 3 s ahead.
    LocalClock,
    /// T1: like an advisory lock, a lease is lost when its connection closes.
    LeaseBoundToConnection,
    /// T1: confirming a queue grant does not cancel the confirmation timer.
    TimerOutlivesConfirmation,

    /// T2: a renewal checks only the owner, so it revives an expired lease.
    RenewRevives,
    /// T2: a renewal keeps the later of the two expiry times, so it cannot shorten a lease.
    RenewOnlyExtends,
    /// T2: if the row is missing, a renewal recreates it from the provider's cache.
    RenewRecreates,

    /// F1: the token is a plain counter, which restarts after data loss.
    CounterOnly,
    /// F1: the clock is read only on connect, so tokens repeat after data loss.
    ClockReadOnce,
    /// F1: each provider reserves a block of tokens, like a cached sequence.
    SequenceCache,
    /// F1: the token is just a timestamp, so two grants in the same microsecond share it.
    TokenIsTimeAlone,
    /// F1: `raise` updates the grant, but not the key's counter.
    RaiseNotRemembered,
    /// F1: `raise` with a smaller value lowers the grant's token.
    RaiseLowers,
    /// F1: `raise` has no upper bound, so it can exhaust the token space.
    RaiseUnbounded,
    /// F1: an attempt with a floor also raises the token of the owner's existing grant.
    FloorRaisesGrant,
    /// F1: confirming a queue grant mints a new token.
    ConfirmMintsToken,

    /// U1: tombstones are local to a provider, so a duplicate sent through another one is granted.
    TombstoneInProvider,
    /// U1: a tombstone expires with its claim's TTL, which may be less than a minute.
    TombstoneExpiresWithTtl,
    /// U1: each key has a single tombstone, so a second undo overwrites the first.
    OneTombstonePerKey,
    /// U1: a release leaves no tombstone while another owner holds the key.
    NoTombstoneWhenHeld,
    /// U1: a hand-over by an owner that holds nothing leaves no tombstone.
    HandOverLeavesNoTombstone,
    /// U1: a hand-over grants the key to a claim that was undone.
    HandOverSkipsTombstone,
    /// U1: `try_acquire_or_enqueue` does not check for a tombstone.
    EnqueueSkipsTombstone,
    /// U1: an attempt checks for a tombstone in one request, and takes the key in another.
    TombstoneReadFirst,
    /// U1: an attempt runs in a detached task, so it can take effect long after it was cancelled.
    DetachedRequest,
    /// U1: the driver resends an attempt 65 s after a disconnect.
    ResentAfterCut,

    /// K1: the key column ignores trailing spaces.
    TrailingSpaces,
    /// K1: the key column truncates keys to 255 bytes.
    KeyTruncated,
    /// K1: the key is looked up as a prefix, so it appears held while a longer key is held.
    KeyIsRange,
    /// K1: queue names omit the prefix, so a provider with another prefix serves the waiters.
    QueueWithoutPrefix,

    /// I1: `inspect` reports an expired lease until another owner takes the key.
    InspectExpiredLease,
    /// I1: `inspect` grants an expired key to the head of the queue.
    InspectServesQueue,
    /// I1: a hand-over keeps the previous owner's metadata.
    HandOverKeepsMetadata,
    /// I1: `inspect` reads from a cache that misses other providers' writes.
    InspectCache,
    /// I1: a foreign holder is reported with the key's last token.
    ForeignHasToken,
    /// I1: a foreign holder is not marked as foreign.
    ForeignUnmarked,

    /// N1: a release leaves the owner subscribed, so it keeps receiving signals.
    ReleaseKeepsSubscription,
    /// N1: after a disconnect, a subscription stays open but never receives a signal.
    DeadAfterCut,
    /// N1: a dropped subscription is never removed from the store.
    SubscriptionLeaks,
    /// N1: a subscription's listener keeps running forever after a disconnect.
    CutLeaksListener,

    /// M3: waiters that arrive in the same millisecond are ordered by owner instead of by arrival.
    QueueSortedByTime,
    /// M3: a waiter that retries moves to the back of the queue.
    RetryLosesPlace,
    /// M3: each provider has a separate queue, so its waiters overtake other providers' waiters.
    QueueInProvider,
    /// M3: a waiter that fails to confirm its grant stays at the head of the queue.
    LapsedKeepsPlace,
    /// M3: an expired key goes to the next owner that tries, bypassing the queue.
    ExpiryForgetsQueue,
    /// M3: an unconfirmed queue grant lasts for the full TTL, so a dead waiter blocks the queue.
    WindowIsWholeTtl,
    /// M3: a waiter stays queued after its release, and is later granted the key.
    ReleaseKeepsPlace,
    /// M3: the successor stays queued after a hand-over, and is granted the key a second time.
    HandOverKeepsPlace,
    /// M3: a hand-over reports only waiters that use the same provider.
    OnlyLocalWaitersReported,
    /// M3: a rejected hand-over frees the key without serving the queue.
    RejectionStrandsQueue,
    /// M3: an owner without a subscription is queued, although it cannot be notified of a grant.
    PlaceWithoutSubscription,
    /// M3: a hand-over is a release followed by an attempt, so the queue is served in between.
    HandOverInTwoSteps,

    /// X1: a lock without an expiry is treated as expired.
    NullIsExpired,
    /// X1: data that is not a lock is mistaken for a leftover one, and overwritten.
    DataIsOverwritten,
    /// X1: data that can never become free counts as held, so waiters block forever.
    DataCountsAsHeld,
    /// X1: the queue is served while another library holds the key.
    QueueOverwritesForeign,
    /// X1: an attempt that finds a foreign holder does not report the key as `contested`.
    ForeignNotContested,
    /// X1: an undo writes its tombstone into a foreign holder's row.
    TombstoneInForeignRow,

    /// W3: a request that took effect before a disconnect is reported as not applied.
    CutSaysNotApplied,
    /// W3: a disconnect during an attempt is reported as contention.
    CutIsContention,
    /// W3: the provider keeps using a broken connection, so every later request fails.
    NeverReconnects,
    /// W3: the error for a disconnect has no source.
    CauseDropped,
    /// W3: renewing a lock that is not held returns an error.
    LossIsError,
    /// W3: releasing a key that another owner holds returns an error.
    NotHeldIsDenied,

    /// G5: a cancelled request does not return its connection to the pool.
    PoolLeaks,
}
