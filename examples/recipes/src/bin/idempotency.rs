//! A web service that processes a payment once, however often the client retries, following the
//! IETF draft for the `Idempotency-Key` header.
//!
//! Set `LOCKS_URL` to the URL of a Redis server. To try it, run this twice within a day:
//! `curl -i -H 'customer: 7' -H 'idempotency-key: "7f3a"' -d '20 EUR' localhost:3000/payments`

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use leasehold::Capability;
use leasehold::recipes::{Once, Responses};

const DAY: Duration = Duration::from_hours(24);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("LOCKS_URL").unwrap_or_else(|_| "redis://127.0.0.1:6379".into());
    let locks = leasehold::connect(&url).await?;
    locks.require([Capability::CrossProcess])?; // rejects memory://, which replicas do not share
    let payments = Once::new(&locks, "payment", DAY)?.with_responses().await?;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:3000").await?;
    println!("listening on http://{}", listener.local_addr()?);
    let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    axum::serve(listener, app(payments.clone())).with_graceful_shutdown(shutdown).await?;
    payments.drain().await; // finish the payments whose clients have disconnected
    Ok(())
}

fn app(payments: Responses) -> Router {
    Router::new().route("/payments", post(pay)).with_state(payments)
}

async fn pay(
    State(payments): State<Responses>,
    uri: Uri,
    headers: HeaderMap,
    order: String,
) -> Response {
    let Some(customer) = authenticate(&headers) else {
        return problem(401, "send your ID in the header `customer`");
    };

    // Each customer has keys of their own, and a retry must repeat the same URI and order.
    let request = payments.request_from_header(headers.get("idempotency-key")).scope(customer);
    let request = request.payload(uri.to_string()).payload(&order);

    match request.run_json(|_lease| charge(order)).await {
        Ok(reply) => {
            let replayed = [("idempotent-replayed", reply.is_replayed().to_string())];
            match reply.into_result() {
                Ok((code, body)) => (status(code), replayed, body).into_response(),
                Err(rejection) => problem(rejection.http_status(), &rejection.to_string()),
            }
        }
        Err(error) => {
            eprintln!("a payment failed: {error:#}");
            problem(503, "the payment could not be processed; retry with the same key")
        }
    }
}

/// Stands in for real authentication. Never let a client choose whose keys it uses.
fn authenticate(headers: &HeaderMap) -> Option<u64> {
    headers.get("customer")?.to_str().ok()?.parse().ok()
}

/// Returns the status and body of the response. A declined payment is `Ok` too, so that it is
/// replayed, whereas an `Err` would let a retry run this again.
async fn charge(order: String) -> leasehold::Result<(u16, String)> {
    tokio::time::sleep(Duration::from_secs(1)).await; // … your work …
    if !order.ends_with("EUR") {
        return Ok((402, "declined: only EUR is accepted\n".into()));
    }
    Ok((201, format!("receipt {} for {order}\n", fastrand::u64(..))))
}

/// Builds an error response in the format of RFC 9457.
fn problem(code: u16, title: &str) -> Response {
    let body = serde_json::json!({ "status": code, "title": title }).to_string();
    (status(code), [("content-type", "application/problem+json")], body).into_response()
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt;

    use super::*;

    /// Returns the status, whether the response was replayed, and the body.
    async fn send(app: &Router, customer: u64, key: &str, order: &str) -> (u16, bool, String) {
        let mut request = Request::post("/payments").header("customer", customer);
        if !key.is_empty() {
            request = request.header("idempotency-key", key);
        }
        let request = request.body(Body::from(order.to_owned())).unwrap();
        let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
        let replayed = head.headers.get("idempotent-replayed").is_some_and(|it| it == "true");
        let body = String::from_utf8(to_bytes(body, 1024).await.unwrap().to_vec()).unwrap();
        (head.status.as_u16(), replayed, body)
    }

    #[tokio::test(start_paused = true)]
    async fn follows_the_idempotency_key_draft() {
        let locks = leasehold::connect("memory://").await.unwrap();
        let app = app(Once::new(&locks, "payment", DAY).unwrap().with_responses().await.unwrap());
        assert_eq!(send(&app, 1, "", "20 EUR").await.0, 400);
        assert_eq!(send(&app, 1, "\"a", "20 EUR").await.0, 400);

        let moment = Duration::from_millis(100);
        let disconnecting = tokio::time::timeout(moment, send(&app, 1, "\"a\"", "20 EUR"));
        disconnecting.await.unwrap_err();
        assert_eq!(send(&app, 1, "a", "20 EUR").await.0, 409);
        assert_eq!(send(&app, 1, "a", "90 EUR").await.0, 422);
        tokio::time::sleep(10 * moment).await;
        let (code, replayed, receipt) = send(&app, 1, "a", "20 EUR").await;
        assert_eq!((code, replayed), (201, true));
        assert_eq!(send(&app, 1, "a", "90 EUR").await.0, 422);

        for (key, order, expected) in [("a", "20 EUR", 201), ("b", "20 XTS", 402)] {
            let (code, replayed, body) = send(&app, 2, key, order).await;
            assert_eq!((code, replayed), (expected, false));
            assert_ne!(body, receipt, "another customer's response");
            assert_eq!(send(&app, 2, key, order).await, (code, true, body));
        }
    }
}
