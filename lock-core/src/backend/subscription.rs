//! Signals sent from a backend to a waiter.

use std::fmt;
use std::time::Duration;

use tokio::sync::mpsc;

/// A notification to a waiter about its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signal {
    /// The key may be free, so the waiter should try again.
    Hint,
    /// The store's [`Queue`](super::Queue) has provisionally granted the key to this claim.
    ///
    /// The client confirms the grant with an attempt. The response carries the grant's fencing
    /// token (guarantee E2), and the client measures its deadline from that request (guarantee G1).
    Granted,
}

impl Signal {
    /// How long a waiter has to confirm a grant from the queue: one second.
    ///
    /// A dead waiter delays those behind it by at most this long.
    pub const CONFIRM_WINDOW: Duration = Duration::from_secs(1);
}

/// The receiving half of a channel of [`Signal`]s about one key.
///
/// The waiter holds the `Subscription` and the backend holds the [`SignalSender`]. Dropping either
/// side closes the subscription. Signals are coalesced: while one is waiting to be received, later
/// ones are discarded.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{Signal, Subscription};
///
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// let (sender, mut subscription) = Subscription::channel();
/// assert!(sender.send(Signal::Hint));
/// assert_eq!(subscription.next().await, Some(Signal::Hint));
/// drop(subscription);
/// assert!(!sender.send(Signal::Hint)); // the waiter has gone
/// # });
/// ```
#[must_use = "dropping a subscription ends it"]
pub struct Subscription {
    signals: mpsc::Receiver<Signal>,
}

/// The sending half of a [`Subscription`], held by the backend.
///
/// # Examples
///
/// ```
/// use lock_core::backend::{Signal, SignalSender};
///
/// /// Notifies all of a key's waiters of a release.
/// fn released(waiters: &mut Vec<SignalSender>) {
///     waiters.retain(|waiter| waiter.send(Signal::Hint)); // drop closed subscriptions
/// }
/// ```
#[derive(Clone)]
pub struct SignalSender {
    signals: mpsc::Sender<Signal>,
}

impl Subscription {
    /// Creates a subscription and its sender.
    pub fn channel() -> (SignalSender, Self) {
        let (sender, signals) = mpsc::channel(1);
        (SignalSender { signals: sender }, Self { signals })
    }

    /// Waits for the next signal. Returns `None` once the backend has closed the subscription.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future does not lose a signal.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Signal, Subscription};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> lock_core::Result<()> {
    ///
    /// let (sender, mut subscription) = Subscription::channel();
    /// sender.send(Signal::Hint);
    /// drop(sender); // the store closes the subscription
    /// assert_eq!(subscription.next().await, Some(Signal::Hint));
    /// assert_eq!(subscription.next().await, None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next(&mut self) -> Option<Signal> {
        self.signals.recv().await
    }
}

impl SignalSender {
    /// Sends a signal without waiting, and returns whether the waiter is still subscribed.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::backend::{Signal, Subscription};
    ///
    /// let (sender, subscription) = Subscription::channel();
    /// assert!(sender.send(Signal::Hint));
    /// assert!(sender.send(Signal::Hint)); // coalesced with the previous signal
    /// drop(subscription);
    /// assert!(!sender.send(Signal::Hint));
    /// ```
    pub fn send(&self, signal: Signal) -> bool {
        use mpsc::error::TrySendError;
        !matches!(self.signals.try_send(signal), Err(TrySendError::Closed(_)))
    }

    /// Returns `true` if the waiter has dropped the subscription.
    pub fn is_closed(&self) -> bool {
        self.signals.is_closed()
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Subscription")
    }
}

impl fmt::Debug for SignalSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SignalSender")
    }
}
