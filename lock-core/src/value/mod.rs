//! Value types: keys, owner tokens, TTLs, metadata, fencing tokens and fenced values.

mod fenced;
mod fencing;
mod key;
mod metadata;
mod owner;
mod ticket;
mod ttl;

pub use fenced::{FencedValue, ValueSnapshot, ValueVersion};
pub use fencing::FencingToken;
pub use key::LockKey;
pub(crate) use key::check_prefix_len;
pub use metadata::Metadata;
pub use owner::{OwnerFingerprint, OwnerToken};
pub use ticket::Ticket;
pub use ttl::Ttl;
