//! Waiting for a lock: subscriptions and server notifications.
//!
//! After a planned failover, a waiter's subscription is still on the old primary, so the new one
//! drops it from the queue. The waiter notices on its next attempt and subscribes again.
//!
//! In a cluster, each lock has a sharded channel, because only the node that owns the lock can tell
//! whether a notification was received.

mod channel;
#[cfg(feature = "cluster")]
mod channel_per_key;
pub(crate) mod follow;
mod one_channel;
pub(crate) mod subscriber;
pub(crate) mod waiters;
