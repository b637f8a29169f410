//! One request at a time for each user, as axum middleware.
//!
//! A handler returns before its body is streamed, so wrapping it in `run` would release the lock
//! too early. Here the body owns the guard, until it ends or the client goes away.

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use axum::{BoxError, Extension};
use futures_util::{TryStreamExt, stream};
use leasehold::{LockClient, LockGuard};

/// The user's ID, which your authentication layer adds to the request.
#[derive(Clone, Copy, Debug)]
pub struct User(pub u64);

/// Responds with 429 if the user's previous request does not end within two seconds.
///
/// Install it with `axum::middleware::from_fn_with_state(locks, one_at_a_time)`.
pub async fn one_at_a_time(
    State(locks): State<LockClient>,
    Extension(User(id)): Extension<User>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let lock = locks
        .lock(format!("user/{id}"))
        .wait_at_most(Duration::from_secs(2))
        .max_hold(Duration::from_secs(600)); // in case the client stops reading
    let guard = match lock.acquire().await {
        Ok(guard) => guard,
        Err(error) if error.is_held_by_another() => return Err(StatusCode::TOO_MANY_REQUESTS),
        Err(_) => return Err(StatusCode::SERVICE_UNAVAILABLE),
    };

    let response = tokio::select! {
        biased;
        _ = guard.lost() => return Err(StatusCode::SERVICE_UNAVAILABLE),
        response = next.run(request) => response,
    };

    // The body may still be streaming after the handler has returned, so it takes the guard.
    Ok(response.map(|body| {
        let locked = LockedBody { chunks: body.into_data_stream(), guard };
        Body::from_stream(stream::try_unfold(locked, LockedBody::next_chunk))
    }))
}

/// The server drops this when the client disconnects, which releases the lock.
struct LockedBody {
    chunks: BodyDataStream,
    guard: LockGuard,
}

impl LockedBody {
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, BoxError> {
        let chunk = tokio::select! {
            biased;
            // An error aborts the response, so that the client cannot take it for a complete one.
            _ = self.guard.lost() => return Err("the user's lock was lost".into()),
            chunk = self.chunks.try_next() => chunk?,
        };
        Ok(chunk.map(|chunk| (chunk, self)))
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use axum::{Router, middleware};
    use leasehold::memory::MemoryProvider;
    use tokio::time::sleep;
    use tower::ServiceExt;

    use super::*;

    /// Sends a request to a new replica, whose response takes longer to stream than the TTL.
    async fn send(store: &MemoryProvider, user: u64) -> Response {
        let slow = async || {
            Body::from_stream(stream::once(async {
                sleep(Duration::from_secs(100)).await;
                Ok::<_, BoxError>("done")
            }))
        };
        let layer = middleware::from_fn_with_state(LockClient::new(store.clone()), one_at_a_time);
        let app = Router::new().route("/", get(slow)).layer(layer);
        let request = Request::get("/").extension(User(user)).body(Body::empty()).unwrap();
        app.oneshot(request).await.unwrap()
    }

    async fn read(response: Response) -> Result<Bytes, axum::Error> {
        axum::body::to_bytes(response.into_body(), usize::MAX).await
    }

    #[tokio::test(start_paused = true)]
    async fn lock_lasts_until_the_body_ends() {
        let store = MemoryProvider::new();
        let body = tokio::spawn(read(send(&store, 7).await));
        sleep(Duration::from_secs(90)).await;
        assert_eq!(send(&store, 7).await.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(send(&store, 8).await.status(), StatusCode::OK);

        assert_eq!(body.await.unwrap().unwrap(), "done");
        assert_eq!(send(&store, 7).await.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn disconnecting_releases_the_lock() {
        let store = MemoryProvider::new();
        drop(send(&store, 7).await);
        assert_eq!(send(&store, 7).await.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn losing_the_lock_aborts_the_body() {
        let store = MemoryProvider::new();
        let response = send(&store, 7).await;
        store.take_over("user/7").unwrap();
        assert!(read(response).await.is_err());
    }
}
