//! Idempotency keys that store the first response and replay it.

use std::time::Duration;

use lock_core::{Capability, Error, Result};
use tokio::sync::watch;

use super::{Once, OnceRequest, header, record};

/// A [`Once`] that stores the response to each request, and returns it when the request is
/// repeated.
///
/// Created by [`Once::with_responses`]. Clones are cheap, so it can be part of a web framework's
/// shared state. **Anyone who can read the store can read the responses.**
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use leasehold::memory::MemoryProvider;
/// use leasehold::recipes::{Once, Rejection};
/// use leasehold::{Error, LockClient};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold::Result<()> {
/// let locks = LockClient::new(MemoryProvider::new());
/// let day = Duration::from_hours(24);
/// let payments = Once::new(&locks, "payment", day)?.with_responses().await?; // at startup
///
/// let pay = async |order: &str, receipt: u32| {
///     let request = payments.request("7f3a").scope("customer 7").payload(order);
///     request.run_json(move |_lease| async move { Ok::<_, Error>(receipt) }).await
/// };
/// assert_eq!(pay("20 EUR", 1).await?.into_result(), Ok(1));
/// assert_eq!(pay("20 EUR", 2).await?.into_result(), Ok(1));
/// assert_eq!(pay("90 EUR", 3).await?.into_result(), Err(Rejection::Mismatch));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Responses {
    pub(super) once: Once,
    pub(super) wait: Duration,
    /// Every running request holds a receiver.
    pub(super) running: watch::Sender<()>,
}

impl Once {
    /// Turns this into a [`Responses`], which also stores and replays the work's output.
    ///
    /// Call this at startup. It sends one request to check the store, but succeeds if the store is
    /// unavailable, since every request repeats that check before it starts its work.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Unsupported`](lock_core::ErrorKind::Unsupported) if the store lacks
    /// [`Capability::Values`] or [`Capability::Fencing`], or if its schema is too old for values.
    /// Also fails if the store denies access or is misconfigured.
    pub async fn with_responses(self) -> Result<Responses> {
        let check = async {
            self.locks.require([Capability::Values, Capability::Fencing])?;
            self.locks.value(self.lock_key("1")).await
        };
        match check.await {
            Err(error) if error.is_unsupported() => {
                let message = format!(
                    "`{}` cannot store responses, although `Once::run` works without them: {error}",
                    self.name
                );
                Err(Error::new(error.kind(), message))
            }
            Err(error) if !error.is_unavailable() => Err(error),
            _ => {
                Ok(Responses { once: self, wait: Duration::ZERO, running: watch::Sender::new(()) })
            }
        }
    }
}

impl Responses {
    /// The size of the largest response that can be stored: 65,498 bytes.
    pub const MAX_LEN: usize = record::MAX_RESPONSE_LEN;

    /// Makes a repeat wait up to `time` for a request in progress, rather than being rejected
    /// immediately.
    ///
    /// The repeat then returns the first request's response, or runs the work itself if the first
    /// request failed. It polls the store, at least twice a second.
    #[must_use]
    pub fn wait_at_most(mut self, time: Duration) -> Self {
        self.wait = time;
        self
    }

    /// Starts building a request with this idempotency key.
    ///
    /// Call [`scope`](OnceRequest::scope) next, to say whose key it is. Keys appear in logs and
    /// listings, so they should not be secrets.
    pub fn request(&self, key: impl Into<String>) -> OnceRequest<false> {
        OnceRequest::new(self.clone(), key.into())
    }

    /// Starts building a request from the value of an `Idempotency-Key` HTTP header.
    ///
    /// The key may be quoted, as the IETF draft specifies, or bare, and has 1 to 255 printable
    /// ASCII characters. If the header is missing or malformed, running the request returns
    /// [`Rejection::InvalidKey`](crate::Rejection::InvalidKey).
    pub fn request_from_header(&self, value: Option<impl AsRef<[u8]>>) -> OnceRequest<false> {
        self.request(value.and_then(|value| header::parse(value.as_ref())).unwrap_or_default())
    }

    /// Waits until no request is running on this `Responses` or any of its clones.
    ///
    /// Call this before the process exits. A web server's graceful shutdown does not wait for work
    /// whose client has disconnected.
    pub async fn drain(&self) {
        self.running.closed().await;
    }
}
