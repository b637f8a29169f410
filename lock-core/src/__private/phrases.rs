//! The parts of messages and findings that `lockctl` acts on. The code that writes them uses the
//! same constants, so rewording a message cannot change what `lockctl` does.

/// An object store has failed its probe, so no test lock may be written to it.
pub const UNSAFE_SERVER: &str = "is not safe for locks";

/// A Kubernetes Role names its Leases, so it allows no test lock.
pub const NAMED_LEASES: &str = "this user is limited to the Leases";

/// Starts the finding about the version of PostgreSQL's schema, and no other.
pub const SCHEMA: &str = "the schema";

/// Starts the advice of that finding, if the cause of a failed upgrade follows.
pub const UPGRADE_FAILED: &str = "The upgrade failed: ";
