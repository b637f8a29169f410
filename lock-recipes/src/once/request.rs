//! One request with an idempotency key: running its work, or finding its response.

use std::fmt;
use std::time::Duration;

use lock_core::__client::Hosting;
use lock_core::observe::RunOutcome;
use lock_core::{Capability, Error, ErrorKind, Lease, LockKey, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::record::{self, Fingerprint, Record};
use super::{Once, Rejection, Reply, Responses};
use crate::outcome::{Run, Skipped};

/// How long a repeat that has found the marker waits for the lock's holder to store the response.
const RESPONSE_WAIT: Duration = Duration::from_secs(5);

/// The first and the longest pause between polls.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Precedes the fingerprint in the lock's metadata, where repeats can see it while the work runs.
const METADATA_PREFIX: &str = "payload ";

/// A builder for one request with an idempotency key. Created by [`Responses::request`].
///
/// Clients choose their keys, so two of them can send the same one. A request can therefore be run
/// only after [`scope`](Self::scope) or [`unscoped`](Self::unscoped) has said whose key it is.
/// Either one turns an `OnceRequest<false>` into an `OnceRequest`.
///
/// # Examples
///
/// ```
/// # use leasehold::{Error, recipes::Responses};
/// # async fn pay(payments: Responses, customer: u64) {
/// let request = payments.request("7f3a").payload("20 EUR").scope(customer);
/// let reply = request.run_json(async |_| Ok::<_, Error>("paid".to_owned())).await;
/// # }
/// ```
///
/// Without the scope, this does not compile:
///
/// ```compile_fail,E0277
/// # use leasehold::{Error, recipes::Responses};
/// # async fn pay(payments: Responses) {
/// let request = payments.request("7f3a").payload("20 EUR");
/// let reply = request.run_json(async |_| Ok::<_, Error>("paid".to_owned())).await;
/// # }
/// ```
#[must_use = "nothing happens until `run` or `run_json` is awaited"]
pub struct OnceRequest<const IS_READY: bool = true> {
    responses: Responses,
    key: String,
    scope: Option<String>,
    payload: Result<Sha256>,
}

/// A bound on `run`, so that the compiler's error says what is missing.
#[diagnostic::on_unimplemented(
    message = "this request does not say whose idempotency key it has",
    label = "call `.scope(customer)` before this",
    note = "if all clients may see each other's responses, call `.unscoped()` instead"
)]
trait ScopeIsChosen {}

#[diagnostic::do_not_recommend]
impl ScopeIsChosen for OnceRequest {}

impl OnceRequest<false> {
    pub(super) fn new(responses: Responses, key: String) -> Self {
        Self { responses, key, scope: None, payload: Ok(Sha256::new()) }
    }

    /// Shares the key among all clients: whoever sends the same key and payload gets the stored
    /// response.
    ///
    /// Use this if there is only one client, or if the key already includes the client's ID. These
    /// are the keys that [`Once::run`] uses.
    pub fn unscoped(self) -> OnceRequest {
        self.with_scope(None)
    }
}

#[expect(private_bounds, reason = "the trait only words the compiler's error")]
impl<const IS_READY: bool> OnceRequest<IS_READY> {
    /// Sets whose key this is, typically the ID of the authenticated customer.
    ///
    /// A response is replayed only within its scope. Keys in different scopes never collide,
    /// whatever characters they contain.
    pub fn scope(self, scope: impl fmt::Display) -> OnceRequest {
        self.with_scope(Some(scope.to_string()))
    }

    fn with_scope(self, scope: Option<String>) -> OnceRequest {
        OnceRequest { responses: self.responses, key: self.key, scope, payload: self.payload }
    }

    /// Adds a part of the request that every repeat must match, such as its path or body.
    ///
    /// Call this once for each part, always in the same order. Only a SHA-256 hash is stored.
    pub fn payload(mut self, part: impl AsRef<[u8]>) -> Self {
        if let Ok(hash) = &mut self.payload {
            hash.update((part.as_ref().len() as u64).to_be_bytes());
            hash.update(part);
        }
        self
    }

    /// Like [`payload`](Self::payload), but compares the part as JSON, ignoring the order of object
    /// keys. A string counts as one JSON string, so pass JSON text to
    /// [`payload_json_text`](Self::payload_json_text) instead.
    ///
    /// If you add a field to the part's type, repeats that span the deployment no longer match,
    /// unless the field is skipped when it is absent.
    pub fn payload_json(mut self, part: &impl Serialize) -> Self {
        match serde_json::to_value(part) {
            Ok(mut json) => {
                json.sort_all_objects();
                self.payload(json.to_string())
            }
            Err(source) => {
                self.payload = Err(not_json("payload", source));
                self
            }
        }
    }

    /// Like [`payload_json`](Self::payload_json), for a part that is JSON text, such as a body that
    /// has not been parsed yet. Whitespace is ignored too.
    ///
    /// A part that is not valid JSON is compared by its bytes, so that the work can reject it.
    /// Fractions, and integers beyond 64 bits, are compared as `f64`.
    pub fn payload_json_text(self, part: impl AsRef<[u8]>) -> Self {
        match serde_json::from_slice::<serde_json::Value>(part.as_ref()) {
            Ok(json) => self.payload_json(&json),
            Err(_) => self.payload(part),
        }
    }

    /// Runs the work and stores its response, or returns the response to an earlier request.
    ///
    /// If the work returns an error, nothing is stored and the next request runs it again, with any
    /// payload. To replay a failure, such as a declined card, return it as a response.
    ///
    /// The work runs in the caller's `tracing` span, but does not see its task-local values.
    ///
    /// A response that exceeds [`Responses::MAX_LEN`] is returned to this caller, but repeats get
    /// [`Rejection::ResponseUnavailable`].
    ///
    /// # Errors
    ///
    /// Fails only if the work failed, was interrupted by the loss of its lock, or never started
    /// because of an error from the store. An empty or invalid [scope](Self::scope) is
    /// [`ErrorKind::Invalid`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The work runs in a separate task, so it finishes and is recorded
    /// even if the client disconnects and this future is dropped. For the same reason, a timeout
    /// must be inside the work to stop it. A dropped repeat stops
    /// [waiting](Responses::wait_at_most).
    ///
    /// # Panics
    ///
    /// If the work panics, its lock is released and the panic propagates to the caller.
    pub async fn run<E, W, F>(self, work: W) -> Result<Reply<Vec<u8>>, E>
    where
        Self: ScopeIsChosen,
        W: FnOnce(Lease) -> F + Send + 'static,
        F: Future<Output = Result<Vec<u8>, E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let encode = |response: &Vec<u8>| Ok(response.clone());
        self.spawn(Codec { encode, decode: |bytes| Some(bytes.to_vec()) }, work).await
    }

    /// Like [`run`](Self::run), but stores the response as JSON.
    ///
    /// If it cannot be serialized and read back, as with an infinite `f64`, or no longer
    /// deserializes because its type has changed, repeats get [`Rejection::ResponseUnavailable`].
    /// JSON can round a floating-point number, so use `run` or a string if the replay must be
    /// exact.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn run_json<T, E, W, F>(self, work: W) -> Result<Reply<T>, E>
    where
        Self: ScopeIsChosen,
        T: Serialize + DeserializeOwned + Send + 'static,
        W: FnOnce(Lease) -> F + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let encode = |response: &T| {
            let bytes =
                serde_json::to_vec(response).map_err(|source| not_json("response", source))?;
            // JSON has no infinity or NaN, so they are written as `null`. The parser's error is
            // dropped, because it may quote the response.
            serde_json::from_slice::<T>(&bytes).map(|_| bytes).map_err(|_| {
                let message =
                    "the response cannot be read back from its JSON, so it was not stored";
                Error::new(ErrorKind::Invalid, message)
            })
        };
        self.spawn(Codec { encode, decode: |bytes| serde_json::from_slice(bytes).ok() }, work).await
    }

    async fn spawn<T, E, W, F>(self, codec: Codec<T>, work: W) -> Result<Reply<T>, E>
    where
        T: Send + 'static,
        W: FnOnce(Lease) -> F + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let Responses { mut once, wait, running } = self.responses;
        if let Some(scope) = self.scope {
            once = scoped(once, &scope)?;
        }
        if self.key.is_empty() || once.marker(&self.key).check().is_err() {
            return Ok(Reply::Rejected(Rejection::InvalidKey));
        }

        let lock_key = LockKey::new(once.lock_key(&self.key))?;
        let fingerprint = self.payload?.finalize().into();
        let hosting = Hosting::of(&once.locks);
        let call = Call { once, key: self.key, lock_key, fingerprint, wait, codec };

        // Dropping this future drops `_alive`, which tells the task that nobody is waiting.
        let running = running.subscribe();
        let (caller, _alive) = oneshot::channel();
        let task = async move {
            let _running = running;
            let reply = call.run(work, caller).await?;
            match reply {
                Reply::Fresh { .. } => {} // reported with its marker
                Reply::Replayed(_) => call.once.report(RunOutcome::Replayed, None),
                Reply::Rejected(Rejection::Mismatch) => {
                    call.once.report(RunOutcome::Mismatch, None);
                }
                Reply::Rejected(_) => call.once.report(RunOutcome::Skipped, None),
            }
            Ok(reply)
        };

        let task = tokio::spawn(hosting.run(task.in_current_span()));
        match task.await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => Err(shutting_down().into()),
        }
    }
}

impl<const IS_READY: bool> fmt::Debug for OnceRequest<IS_READY> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceRequest")
            .field("key", &self.key)
            .field("scope", &self.scope)
            .finish_non_exhaustive()
    }
}

/// Moves the keys to `<name>/for/<scope>`, where no other scope or unscoped key can reach.
fn scoped(mut once: Once, scope: &str) -> Result<Once> {
    if scope.is_empty() {
        let message = "the scope of the idempotency key is empty; pass an ID for the client";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    once.prefix = format!("{}/for/{}", once.prefix, scope.replace('%', "%25").replace('/', "%2F"));
    once.marker("1").check().map(|()| once)
}

fn not_json(what: &str, source: serde_json::Error) -> Error {
    let message = format!("failed to serialize the {what} as JSON");
    Error::new(ErrorKind::Invalid, message).with_source(source)
}

fn shutting_down() -> Error {
    Error::new(ErrorKind::Cancelled, "the runtime is shutting down")
}

/// Converts a response to and from its stored bytes.
struct Codec<T> {
    encode: fn(&T) -> Result<Vec<u8>>,
    decode: fn(&[u8]) -> Option<T>,
}

/// A validated request.
struct Call<T> {
    once: Once,
    key: String,
    lock_key: LockKey,
    fingerprint: Fingerprint,
    wait: Duration,
    codec: Codec<T>,
}

impl<T> Call<T> {
    /// `caller` closes when nothing is waiting for the reply anymore.
    async fn run<E, W, F>(&self, work: W, mut caller: oneshot::Sender<()>) -> Result<Reply<T>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let clock = self.once.locks.clock();
        let mut work = Some(work);
        let end = clock.now().after(self.wait);
        let mut pause = MIN_PAUSE;

        loop {
            // This also keeps the work from starting on a store that cannot hold values.
            if let Some(reply) = self.stored().await? {
                return Ok(reply);
            }
            if let Some(reply) = self.attempt(&mut work).await? {
                return Ok(reply);
            }

            // The holder may be another repeat, so it counts only if there is still no marker
            // afterwards.
            let holder = self.holder().await.ok().flatten();
            if self.once.marker(&self.key).is_visible().await {
                return Ok(self.await_response().await?);
            }
            let is_mismatch = holder.is_some_and(|theirs| {
                theirs.starts_with(METADATA_PREFIX) && theirs != self.metadata()
            });
            if is_mismatch {
                return Ok(Reply::Rejected(Rejection::Mismatch));
            }

            if clock.now() >= end {
                return Ok(Reply::Rejected(Rejection::InProgress));
            }
            tokio::select! {
                biased;
                () = caller.closed() => return Ok(Reply::Rejected(Rejection::InProgress)),
                () = clock.sleep_until(clock.now().after(pause).min(end)) => {}
            }
            pause = MAX_PAUSE.min(2 * pause);
        }
    }

    /// Returns the reply that the stored record dictates, if there is a record.
    async fn stored(&self) -> Result<Option<Reply<T>>> {
        let value = self.once.locks.value(&self.lock_key).await?;
        let Some(record) = Record::decode(&value) else { return Ok(None) };
        if *record.fingerprint != self.fingerprint {
            return Ok(Some(Reply::Rejected(Rejection::Mismatch)));
        }
        let response = record.response.and_then(self.codec.decode);
        if record.response.is_some() && response.is_none() {
            // The deserializer's message may quote the response, so it is not logged.
            tracing::warn!(key = %self.lock_key, "failed to deserialize a stored response");
        }
        Ok(Some(response.map_or(Reply::Rejected(Rejection::ResponseUnavailable), Reply::Replayed)))
    }

    /// Runs the work unless it is done. Returns `None` if the lock is held.
    async fn attempt<E, W, F>(&self, work: &mut Option<W>) -> Result<Option<Reply<T>>, E>
    where
        W: FnOnce(Lease) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut lock = self.once.locks.lock(&self.lock_key);
        if self.once.locks.capabilities().has(Capability::Metadata) {
            lock = lock.metadata(self.metadata());
        }

        let (sender, mut receiver) = oneshot::channel();
        let store_response = |output: &T, lease: Lease| {
            let response = (self.codec.encode)(output).and_then(record::check_len);
            let fingerprint = &self.fingerprint;
            let marker = self.once.marker(&self.key);
            let bytes = Record { fingerprint, response: response.as_deref().ok() }.encode();
            async move {
                let stored = record::write(&marker, &lease, &bytes).await.and(response.map(drop));
                if let Err(cause) = &stored {
                    tracing::warn!(key = %lease.key(), %cause, "failed to store a response");
                }
                let _ = sender.send(stored);
            }
        };

        let finished = match self.once.attempt(&self.key, lock, work, store_response).await? {
            Run::Done(finished) => finished,
            Run::Skipped(Skipped::RunningElsewhere) => return Ok(None),
            Run::Skipped(_) => return Ok(Some(self.stored_or_unavailable().await?)),
        };

        // Callers can easily ignore these, since they get their response anyway.
        if let Err(cause) = finished.recorded.as_ref().and(finished.held.as_ref()) {
            tracing::warn!(key = %self.lock_key, %cause, "a request's work may run twice");
        }

        let stored = receiver.try_recv().unwrap_or_else(|_| Err(shutting_down()));
        Ok(Some(Reply::Fresh { finished, stored }))
    }

    /// Returns the response of work that is done, which the lock's holder may be about to store.
    async fn await_response(&self) -> Result<Reply<T>> {
        let clock = self.once.locks.clock();
        let end = clock.now().after(RESPONSE_WAIT.max(self.wait));
        let mut pause = MIN_PAUSE;
        // After an error, the holder may still be there.
        while clock.now() < end && !matches!(self.holder().await, Ok(None)) {
            if let Some(reply) = self.stored().await? {
                return Ok(reply);
            }
            clock.sleep(pause).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
        self.stored_or_unavailable().await
    }

    async fn stored_or_unavailable(&self) -> Result<Reply<T>> {
        Ok(self.stored().await?.unwrap_or(Reply::Rejected(Rejection::ResponseUnavailable)))
    }

    /// Returns the metadata of the lock's holder, or `None` if the lock is free.
    async fn holder(&self) -> Result<Option<String>> {
        let found = self.once.locks.inspect(&self.lock_key).await?;
        Ok(found.holder().map(|holder| holder.metadata().to_string()))
    }

    fn metadata(&self) -> String {
        let start = self.fingerprint.first_chunk().map_or(0, |start| u64::from_be_bytes(*start));
        format!("{METADATA_PREFIX}{start:016x}")
    }
}
