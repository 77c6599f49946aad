//! Limits the load that unprivileged users can put on a shared store.
//!
//! A listing reads the endpoints of unwatched networks from the store, and any user can request listings in a loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::response::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// Lifetime of a cached response.
const TTL: Duration = Duration::from_secs(1);

/// Minimum time between uncached requests, because a client can bypass the cache by varying the path.
const MISS_INTERVAL: Duration = Duration::from_millis(100);

/// Recent responses by request path, each with the time when it was computed.
pub(crate) type Responses = Mutex<BTreeMap<String, (Instant, Parts, Bytes)>>;

/// Serves a request from the cache, or runs its handler and caches the response.
pub(crate) async fn serve(State(cache): State<Arc<Responses>>, request: Request, next: Next) -> Response {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return next.run(request).await;
    }

    let key = format!("{} {}", request.method(), request.uri().path());
    let mut responses = cache.lock().await;
    responses.retain(|_, (computed, ..)| computed.elapsed() < TTL);
    if let Some((_, parts, body)) = responses.get(&key) {
        return Response::from_parts(parts.clone(), Body::from(body.clone()));
    }

    if let Some(latest) = responses.values().map(|(computed, ..)| *computed).max() {
        sleep_until(latest + MISS_INTERVAL).await;
    }

    let (parts, body) = next.run(request).await.into_parts();
    let Ok(body) = to_bytes(body, usize::MAX).await else { return StatusCode::INTERNAL_SERVER_ERROR.into_response() };
    responses.insert(key, (Instant::now(), parts.clone(), body.clone()));
    Response::from_parts(parts, Body::from(body))
}
