//! Acquiring a lock: attempts, waiting and undo.
//!
//! `acquisition.rs` alternates between `attempt.rs`, which sends a request, and `wait.rs`.
//! `timing.rs` decides how long each request may take, `response.rs` what follows from its result,
//! and `owner.rs` cleans up after requests whose outcome is unknown.
//!
//! Each client has one local wait queue per key, and normally only its head polls the store. If the
//! head's future is no longer being polled, another waiter takes over. Readers enter together, and
//! so do permits while the store keeps granting them.
//!
//! If the next waiter is in the same client as the holder, a *hand-over* releases the key and
//! grants it to that waiter in one request. If the response is lost, the waiter simply makes an
//! attempt (guarantee E2). The technique is known as lock cohorting (Dice, Marathe and Shavit,
//! 2012).
//!
//! ```text
//! client A                        store                           client B
//! task 1 holds, task 2 waits        │                             task 3 waits
//!    │                              │◄────── join the queue ─────────│
//!    │──── hand over to task 2 ────►│                                │
//!    │◄─── granted, token 8 ────────│  the key was never free        │
//! task 2 holds                      │                                │
//!    │──── release ────────────────►│                                │
//!    │                              │─────── granted for 1 s ───────►│
//!    │                              │◄────── try_acquire ────────────│
//!    │                              │─────── full TTL, token 9 ─────►│
//!    │                              │                             task 3 holds
//! ```
//!
//! A grant by the store's queue is short, because the waiter may be dead. Confirming it costs one
//! round trip whenever the key moves to another client. A store can skip a killed client at once if
//! it sees that its subscription is gone. Each time a frozen client lets a grant lapse, the next
//! confirmation window is halved, so frozen clients delay a release by at most two seconds in
//! total.
//!
//! Notifications can be lost (guarantee N1). The head therefore also polls, with backoff and when
//! the holder's lease is due to expire, and each attempt restores its place in the store's queue. A
//! waiter that gives up releases its claim, because the store might grant it the key at any moment.

mod acquisition;
mod attempt;
mod inspection;
mod listening;
mod observations;
mod owner;
mod response;
mod schedule;
mod timing;
mod wait;
mod watching;

pub(crate) use acquisition::Acquisition;
pub use schedule::Wait;
pub(crate) use schedule::{Purpose, WaitSettings};
