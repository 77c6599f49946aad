//! Relays the page's API requests to the daemon's public socket.
//!
//! Each route maps to one fixed method and path of the daemon, so a client controls only the token and a small body.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::path;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{get, post};
use hyper_util::rt::TokioIo;
use model::ErrorCode;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::error;

/// Maximum size of a request body, in bytes.
const MAX_BODY: usize = 4096;

/// Time that a client has to send its request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that the daemon has to respond, including the wait for a connection.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(30);

/// The same for `explain`, which sends probes for up to 45 seconds, and then waits for the hosts' last answers.
pub(crate) const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of connections to the daemon, which allows each user 32.
const MAX_DAEMON_CONNECTIONS: usize = 16;

/// The only headers that reach the daemon.
const REQUEST_HEADERS: [HeaderName; 3] = [header::AUTHORIZATION, header::CONTENT_TYPE, header::IF_NONE_MATCH];

/// The only headers that reach the browser.
const RESPONSE_HEADERS: [HeaderName; 3] = [header::CONTENT_TYPE, header::ETAG, header::WWW_AUTHENTICATE];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
struct Daemon {
    socket: PathBuf,
    connections: Semaphore,
}

/// Returns the router for `/api`.
pub(crate) fn routes(socket: &Path) -> Router {
    let daemon = Daemon { socket: socket.to_owned(), connections: Semaphore::new(MAX_DAEMON_CONNECTIONS) };
    Router::new()
        .route("/api/topology", get(topology))
        .route("/api/stats", get(stats))
        .route("/api/explain", post(explain))
        .with_state(Arc::new(daemon))
}

async fn topology(State(daemon): State<Arc<Daemon>>, headers: HeaderMap) -> Response {
    daemon.relay(Method::GET, path::TOPOLOGY, &headers, Bytes::new(), DAEMON_TIMEOUT).await
}

/// Returns the statistics of the cluster with a token, and otherwise those of this host.
async fn stats(State(daemon): State<Arc<Daemon>>, headers: HeaderMap) -> Response {
    daemon.relay(Method::GET, path::STATS, &headers, Bytes::new(), DAEMON_TIMEOUT).await
}

async fn explain(State(daemon): State<Arc<Daemon>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    if !parts.headers.contains_key(header::AUTHORIZATION) {
        return error::token_required();
    }

    // The body is read first, so that a slow client does not occupy a connection to the daemon.
    match timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY)).await {
        Ok(Ok(body)) => daemon.relay(Method::POST, path::EXPLAIN, &parts.headers, body, EXPLAIN_TIMEOUT).await,
        Ok(Err(_)) => {
            let message = format!("request body is incomplete or exceeds the limit of {MAX_BODY} bytes");
            error::rejection(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::RequestTooLarge, &message)
        }
        Err(_) => {
            error::rejection(StatusCode::REQUEST_TIMEOUT, ErrorCode::InvalidRequest, "timed out reading the request")
        }
    }
}

impl Daemon {
    /// Sends a request to the daemon and returns its response, or an error if there is none within `limit`.
    async fn relay(&self, method: Method, path: &str, headers: &HeaderMap, body: Bytes, limit: Duration) -> Response {
        match timeout(limit, self.exchange(method, path, headers, body)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                let hint = "check that it is running and serves public.sock";
                let message = format!("failed to reach the daemon: {error}; hint: {hint}");
                error::rejection(StatusCode::BAD_GATEWAY, ErrorCode::DaemonUnreachable, &message)
            }
            // A daemon that is not running refuses the connection at once.
            Err(_) => {
                let hint = "the hosts may be busy, so try again";
                let message = format!("the request did not finish within {} seconds; hint: {hint}", limit.as_secs());
                error::rejection(StatusCode::GATEWAY_TIMEOUT, ErrorCode::Busy, &message)
            }
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Response, BoxError> {
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, "trunkline");
        for (name, value) in headers.iter().filter(|(name, _)| REQUEST_HEADERS.contains(name)) {
            request = request.header(name, value);
        }

        let _permit = self.connections.acquire().await?;
        let stream = TokioIo::new(UnixStream::connect(&self.socket).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        // The task ends when the sender and the response are dropped. Its errors also fail the request.
        tokio::spawn(connection);
        let (parts, body) = sender.send_request(request.body(Body::from(body))?).await?.into_parts();

        let mut response = Response::builder().status(parts.status);
        for (name, value) in parts.headers.iter().filter(|(name, _)| RESPONSE_HEADERS.contains(name)) {
            response = response.header(name, value);
        }
        // Buffering releases the daemon's connection even if the browser reads slowly.
        let body = to_bytes(Body::new(body), usize::MAX).await?;
        Ok(response.body(Body::from(body))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_daemon_is_told_from_a_dead_one() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = Daemon { socket: directory.path().join("public.sock"), connections: Semaphore::new(1) };
        let headers = HeaderMap::new();
        let explain = |limit| daemon.relay(Method::POST, path::EXPLAIN, &headers, Bytes::new(), limit);
        assert_eq!(explain(EXPLAIN_TIMEOUT).await.status(), StatusCode::BAD_GATEWAY);

        let _silent = tokio::net::UnixListener::bind(&daemon.socket).unwrap();
        let response = explain(Duration::from_millis(1)).await;
        assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
        let body = to_bytes(response.into_body(), MAX_BODY).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains(r#""busy""#), "{body:?}");
    }
}
