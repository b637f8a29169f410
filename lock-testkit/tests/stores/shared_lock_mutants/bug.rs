//! The bugs that can be injected into the store with shared locks and semaphores.

/// A bug in the store. Each mutant has exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    // admission
    ReaderAdmittedWithWriter,
    WriterWaitsForAllButOne,
    CheckThenAdd,
    PermitOneTooMany,
    PermitAdmittedWithReader,
    ExclusiveAdmittedWithPermits,
    FirstLimitForAll,
    LimitInOneByte,
    ExpiredPermitsCount,
    // per-holder leases
    OneTtlForAll,
    ShortTtlShortensAll,
    KeyOutlivesItsHolders,
    RenewRevives,
    ReleaseFreesAll,
    NonHolderReleaseFreesOne,
    ReleaseIgnoresExpiry,
    RetryIsAnotherGrant,
    // one owner in several modes
    ReaderBecomesWriter,
    RenewInAnyMode,
    // tokens and seats
    ReadersMintNothing,
    PermitsMintNothing,
    SeatIsTheCount,
    SeatsOnlyGrow,
    SeatMovesWithRenewals,
    // tombstones
    UndoneReadersAreAdmitted,
    // the queue
    ReadersIgnoreTheQueue,
    PermitsIgnoreTheQueue,
    ReadersAreServedFirst,
    ReadersEnterOneByOne,
    LeavingStrandsTheQueue,
    ExpiryBypassesTheQueue,
    ReadersAreGrantedForTheWholeTtl,
    // inspect
    InspectCountsExpiredHolders,
    InspectListsOne,
    InspectReportsExclusive,
    InspectForgetsTheLimits,
}
