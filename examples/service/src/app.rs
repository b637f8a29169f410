//! The HTTP handlers, which hold a lock while updating an invoice.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use leasehold::{CancellationToken, ErrorKind, Lease, LockClient, LockKey};

use crate::ledger::{self, Ledger, Stale};
use crate::metrics::Metrics;

/// State shared by the handlers.
#[derive(Clone, Debug)]
pub(crate) struct App {
    pub(crate) locks: LockClient,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) metrics: Arc<Metrics>,
    /// Cancelled when the service shuts down.
    pub(crate) shutdown: CancellationToken,
}

pub(crate) fn router(app: App) -> Router {
    Router::new()
        .route("/invoices/{id}", get(read))
        .route("/invoices/{id}/charge/{cents}", post(charge))
        .route("/metrics", get(metrics))
        .with_state(app)
}

async fn read(State(app): State<App>, Path(id): Path<String>) -> Result<Json<i64>, Failure> {
    blocking(move || app.ledger.read(&id)).await.map(Json)
}

async fn metrics(State(app): State<App>) -> String {
    app.metrics.text(&app.locks)
}

/// Longer than the database's busy timeout, so that the work is not dropped with a write in flight.
const GRACE: Duration = Duration::from_secs(2 * ledger::BUSY_TIMEOUT.as_secs());

/// Adds a charge to an invoice. Two requests that read the same total would lose one of the
/// charges, so the read and the write happen under a lock that spans all processes.
async fn charge(
    State(app): State<App>,
    Path((id, cents)): Path<(String, i64)>,
) -> Result<Json<i64>, Failure> {
    if cents <= 0 {
        return Err(Failure::Request("charge a positive number of cents"));
    }
    let key = LockKey::new(format!("invoice/{id}"))
        .map_err(|_| Failure::Request("the invoice id must be short and printable"))?;

    let work = async |lease: Lease| {
        // Fencing was required at startup, so there is always a token.
        let no_token = || Failure::Ledger("the lock store has no fencing".into());
        let token = lease.fencing_token().ok_or_else(no_token)?;

        let ledger = Arc::clone(&app.ledger);
        let invoice = id.clone();
        let sum = blocking(move || ledger.read(&invoice)).await?.checked_add(cents);
        let sum = sum.ok_or(Failure::Request("the invoice would be too large"))?;

        // The ledger rejects this write if it has already seen a later holder's token.
        let ledger = Arc::clone(&app.ledger);
        let invoice = id.clone();
        blocking(move || ledger.write(&invoice, sum, token)).await??;
        Ok(Json(sum))
    };

    app.locks
        .lock(key)
        .cancelled_by(app.shutdown.clone()) // on shutdown, stop waiting for the lock,
        .grace(GRACE) // but let work that has started finish
        .run(work)
        .await?
}

/// Runs a blocking SQLite call on Tokio's blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Failure::Ledger(error.to_string()))?
        .map_err(|error| Failure::Ledger(error.to_string()))
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Failure {
    Lock(leasehold::Error),
    /// The request is invalid.
    Request(&'static str),
    /// Another process has taken over the lock and written to the invoice.
    Stale,
    Ledger(String),
}

impl From<leasehold::Error> for Failure {
    fn from(error: leasehold::Error) -> Self {
        Self::Lock(error)
    }
}

impl From<Stale> for Failure {
    fn from(_: Stale) -> Self {
        Self::Stale
    }
}

impl IntoResponse for Failure {
    /// Maps failures to status codes as the [`ErrorKind`] docs recommend. Details go to the log,
    /// not to the client.
    fn into_response(self) -> Response {
        let (status, text) = match self {
            Self::Lock(error) if error.is_held_by_another() => {
                // Cap the delay, since the holder may release long before its lease expires.
                let seconds = error.remaining().map_or(1, |left| (left.as_secs() + 1).min(5));
                let retry_after = [(header::RETRY_AFTER, seconds.to_string())];
                return (StatusCode::CONFLICT, retry_after, "the invoice is busy\n")
                    .into_response();
            }
            Self::Lock(error) => {
                eprintln!("error: {error:#}");
                match error.kind() {
                    ErrorKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "try again"),
                    // The acquisition was cancelled, so the work never started.
                    ErrorKind::Cancelled if error.operation().is_some() => {
                        (StatusCode::SERVICE_UNAVAILABLE, "shutting down, try again")
                    }
                    _ => (StatusCode::INTERNAL_SERVER_ERROR, "check the invoice, then try again"),
                }
            }
            Self::Request(why) => (StatusCode::BAD_REQUEST, why),
            Self::Stale => (StatusCode::CONFLICT, "another process has taken over"),
            Self::Ledger(error) => {
                eprintln!("error: {error}");
                (StatusCode::INTERNAL_SERVER_ERROR, "the ledger has failed")
            }
        };

        (status, format!("{text}\n")).into_response()
    }
}
