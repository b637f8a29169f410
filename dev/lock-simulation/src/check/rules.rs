//! The checker's rules, and the excuses that can admit a violation.

/// A rule of the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Incompatible holders never overlap, and permits respect their limits (E1, M1, P1, P3, L1).
    Exclusion,
    /// A later holder has a larger token (F1, L2).
    Tokens,
    /// The client trusts a lease for no longer than the store keeps it (G1, M2).
    Validity,
    /// No update of a fenced value is lost, or made under an earlier lease (V1, V2).
    Values,
    /// A valid lease is never reported as lost, by a renewal or by its release (T1, G4).
    FalseLoss,
    /// A release succeeds only if the lock was held until then (G4).
    Release,
    /// No lock is released while its work or one of its tasks is running (G5, L4).
    Outlived,
    /// No renewal starts after a release or `detach`, and none outlasts `detach` (G4).
    Quiet,
    /// A ticket works at most once, keeps its key until then, and is not lost without a cause (H1).
    Ticket,
    /// Work that has succeeded is not repeated (J1).
    Once,
    /// A replica never repeats its own success, even after the store has lost data (J1).
    Remembered,
    /// Runs of a job start `at_least` apart (J3).
    Spacing,
    /// What a recipe returns is what has happened (J2, J4, J7, S1, S3).
    Reported,
    /// A served job starts no occurrence or retry early, and no more often than its limit (J5, J6).
    Attempts,
    /// A served job starts each occurrence and each retry in time (J5, J6).
    Owed,
    /// A replica whose attempt has failed leaves the retry to one that has not tried yet (J6).
    Turns,
    /// A paused job starts only requested attempts, and does not catch up on the pause (J5).
    Paused,
    /// Every occurrence is counted once, and every success as one (J5).
    Accounted,
    /// A requested attempt is the one that was asked for, and was not withdrawn (J6).
    Requested,
    /// A request waits for a busy job, is in its status meanwhile, and is not overtaken (J6).
    Pending,
    /// A pause that has ended is neither reported by a replica, nor brought back by a snapshot
    /// (J5).
    Resumed,
    /// A success in the job's history is in its counts and its deadline too (J5).
    Consistent,
    /// A repeated request gets the stored response to its own payload (J7).
    Replay,
    /// An inspection lists the holder, and a candidate knows the leader (I1, L2, L3).
    Seen,
    /// A client stays within its provider's limit on requests, with two renewals per lock (G3).
    Limit,
    /// The client trusts a lease for as long as its confirmed renewals allow (G1, G6).
    Trusted,
    /// A loss is reported one stop margin early, and neither sooner nor later (G2).
    Warned,
    /// A renewed lock survives an outage or a pause of half its TTL, and a slow store (G3, G6).
    Kept,
    /// Work is dropped when it must stop and not before, and its call then returns (J3, L4, S3).
    Stopped,
    /// A call does not fail while the store answers in time, and otherwise says why (T4, W3).
    Answered,
    /// A bounded wait ends with an attempt at its deadline, and within the grace period (W1).
    Deadline,
    /// A key does not stay free while a process waits for it (N1, J2).
    Served,
    /// A waiter that the store notifies makes its attempt at once.
    Notified,
    /// No waiter is overtaken, and a client's turn ends (M3).
    Order,
    /// Waiters do not poll more often than their strategy says (W2).
    Polling,
    /// A key is freed soon after its use has ended, and `drain` waits for that (G5, U1, Q1, S4).
    Freed,
    /// In the end no call, task, lock or request slot is left (G5, S2).
    Leftovers,
    /// Nothing panics, even if the panic is caught.
    Calm,
}

/// A limit that the manual states. The rules tie each one to its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// An operator revoked the grant.
    Revoked,
    /// The store lost what had been written.
    DataLoss,
    /// A fault hit a request for the same key, or one that held up all others.
    Fault,
    /// The process was paused.
    Paused,
    /// The process died before it could finish.
    Crashed,
    /// Requests queued for a slot, or for their turn at a register's record.
    Crowded,
    /// The link is too slow for the TTL or the timeout.
    SlowLink,
    /// Renewals failed for half of the TTL.
    Outage,
    /// The grant took so long that no time was left to renew it.
    SlowGrant,
    /// The renewals of all locks need more slots than there are.
    Overload,
    /// The application has chosen a timeout or a limit that this fault or link exceeds.
    Chosen,
    /// Other writers won the races for a register's record.
    Races,
    /// The release may have been sent twice.
    Resent,
    /// A renewal from before `detach` had an unknown outcome and a shorter TTL.
    LateRenewal,
    /// A waiter ahead was too slow to confirm its grant.
    Lapsed,
    /// The lock was lost, or recording failed for a minute, before a success was recorded.
    Unrecorded,
    /// A shutdown waits only five seconds for the end of an attempt to be recorded.
    Shutdown,
}
