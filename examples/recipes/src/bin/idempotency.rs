//! A web service that uses an idempotency key to process a payment once, however often the client
//! retries.
//!
//! Set `LOCKS_URL` to the URL of a Redis server. To try it, run this twice within a day:
//! `curl -X POST -H 'idempotency-key: 7f3a' localhost:3000/payments`

#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use leasehold::recipes::{Once, Run, Skipped};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    let payments = Once::new(&locks, "payment", DAY)?;

    let app = Router::new().route("/payments", post(pay)).with_state(payments);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:3000").await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).await?;
    Ok(())
}

async fn pay(State(payments): State<Once>, headers: HeaderMap) -> (StatusCode, String) {
    let Some(key) = headers.get("idempotency-key").and_then(|key| key.to_str().ok()) else {
        return (StatusCode::BAD_REQUEST, "send the header `idempotency-key`".into());
    };
    let key = key.to_owned();
    // Spawn a task so that the payment completes even if the client disconnects, which drops this
    // handler.
    let paying = tokio::spawn(async move { payments.run(key, async |_| charge().await).await });
    match paying.await {
        Ok(Ok(Run::Done(receipt))) => (StatusCode::CREATED, receipt),
        Ok(Ok(Run::Skipped(Skipped::DoneAlready))) => (StatusCode::OK, "already paid".into()),
        Ok(Ok(Run::Skipped(_))) => (StatusCode::CONFLICT, "in progress; retry later".into()),
        Ok(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        Err(panicked) => (StatusCode::INTERNAL_SERVER_ERROR, panicked.to_string()),
    }
}

async fn charge() -> Result<String, leasehold::Error> {
    tokio::time::sleep(Duration::from_secs(1)).await; // … your work …
    Ok("receipt 12".into())
}
