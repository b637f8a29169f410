//! The bugs that can be injected into the store with shared locks and semaphores.

bugs! {
    /// F1: a hand-over increments the last minted token, ignoring any `raise`.
    HandOverForgetsRaise,
    /// F1: a queue grant increments the last minted token, ignoring any `raise`.
    QueueForgetsRaise,
    /// F1: a raised token is stored only in the lease, and is lost when the lease expires.
    ExpiryForgetsRaise,
    /// F1: `raise` advances the counter to at most one minute ahead of the clock.
    CounterFollowsForAMinute,
    /// F1: `raise` advances the counter only when called by the key's newest holder.
    NewestHolderSetsCounter,

    /// P3: a new permit's seat is chosen before expired permits are removed.
    ExpiredPermitKeepsSeat,
    /// P3: a handed-over permit keeps its seat even if a lower one is free.
    HandOverKeepsSeat,
    /// P1: if the successor already has a permit, a hand-over does not release the old one.
    HandOverKeepsOldPermit,
    /// P4: expired permits block exclusive claims until the next request for a permit.
    ExpiredPermitStopsExclusive,
    /// M3: a hand-over rejected by the successor's limit frees the permit without serving the
    /// queue.
    LowLimitStrandsQueue,

    /// T1: readers' leases are lost when their connection closes.
    CutDropsReaders,
    /// F1: permit tokens come from a plain counter, which restarts after data loss.
    PermitTokensRestart,
    /// K1: reader lists omit the prefix, so readers under another prefix block exclusive claims.
    ReadersWithoutPrefix,
    /// T2: a renewal restores a reader's lease from the provider's cache after the store lost it.
    RenewalRestoresReader,

    /// M3: a queue entry expires with its claim's TTL, even though the owner is still waiting.
    PlaceExpiresWithTtl,
    /// M3: queue entries survive a disconnect. An owner that rejoins keeps its old entry, which can
    /// no longer be signalled.
    RejoinsDeadPlace,
    /// M3: when a waiter leaves the queue, the waiters that it blocked are not served.
    LeavingStrandsQueue,
    /// M3: adjacent readers share a queue entry, so they all leave when one does.
    ReadersLeaveTogether,
    /// M3: new queue entries are numbered by queue length. After a waiter leaves from the middle,
    /// the next one overwrites the last entry.
    PlaceNumberIsLength,

    /// E1: the store holds at most 1,024 leases, and evicts the oldest.
    LeasesAreCapped,
    /// G5: each grant leaks one of its provider's 1,000 slots.
    GrantsExhaustSlots,
    /// U1: the store holds at most 256 tombstones, and evicts the oldest.
    TombstonesAreCapped,
    /// F1: a token is the time in seconds plus an 8-bit sequence number, which wraps after 256
    /// grants.
    SequenceOfEightBits,

    /// W3: `LockProvider::lock` panics outside a tokio runtime.
    BindingNeedsRuntime,
    /// W3: `inspect` calls `block_in_place`, which panics on a current-thread runtime.
    InspectNeedsThreads,
    /// G5: a cancelled `inspect` does not return its connection to the pool.
    DroppedInspectLeaks,
    /// I1: `inspect` runs in a transaction, and leaves the row locked if it is cancelled.
    DroppedInspectLocksRow,

    /// K1: keys are stored as 32-bit hashes, computed like Java's `String.hashCode`.
    KeyIsHash,
    /// E3: owners are compared by the XOR of the two halves of their tokens.
    OwnerIsFolded,
    /// U1: a tombstone stores a 10-bit hash of its owner, so it also blocks colliding owners.
    TombstoneIsHash,
}
