//! An HTTP/1.1 client for one Consul server, with one connection per request in progress.

use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderMap, HeaderValue};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::Semaphore;
use tokio::time;

use crate::Endpoint;
use crate::remote::net::{Driver, Tls};
use crate::remote::{RequestError, net};

/// Maximum response body size, far above the total size of a cluster's records.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// Limit on concurrent requests, excluding watches. Consul allows 200 connections per client.
const MAX_CONCURRENT_REQUESTS: usize = 64;
const MAX_IDLE_CONNECTIONS: usize = 16;
/// Time after which Consul ends a blocking query. It adds up to 1/16 of this as jitter.
pub(super) const BLOCKING_QUERY_WAIT: Duration = Duration::from_secs(30);

/// A connection pool for one Consul server.
pub(crate) struct Server {
    endpoint: Endpoint,
    tls: Tls,
    token: Mutex<Option<HeaderValue>>,
    /// Time limit for connecting, and for a response that is due.
    timeout: Duration,
    idle: Mutex<Vec<Connection>>,
    permits: Semaphore,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    driver: Driver,
}

/// A fully buffered HTTP response.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The `X-Consul-Index` header: the revision of the requested data.
    pub(super) index: Option<u64>,
    pub(super) body: Bytes,
}

impl Response {
    /// Formats the body and status code for an error message.
    pub(super) fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        format!("{} (HTTP {})", text.trim(), self.status)
    }
}

impl Server {
    pub(super) fn new(endpoint: &Endpoint, tls: &Tls, token: Option<HeaderValue>, timeout: Duration) -> Server {
        let idle = Mutex::default();
        let permits = Semaphore::new(MAX_CONCURRENT_REQUESTS);
        Server { endpoint: endpoint.clone(), tls: tls.clone(), token: Mutex::new(token), timeout, idle, permits }
    }

    /// Sets the ACL token sent with all subsequent requests.
    pub(super) fn set_token(&self, token: Option<HeaderValue>) {
        *self.token.lock() = token;
    }

    pub(super) async fn get(&self, path: &str) -> Result<Response, RequestError> {
        let _permit = self.permits.acquire().await.map_err(|error| RequestError::Retryable(error.to_string()))?;
        self.send(Method::GET, path, Vec::new()).await
    }

    /// Sends a blocking query. These are usually pending, so they do not count toward the concurrency limit.
    pub(super) async fn wait(&self, path: &str) -> Result<Response, RequestError> {
        self.send(Method::GET, path, Vec::new()).await
    }

    pub(super) async fn put(&self, path: &str, body: Vec<u8>) -> Result<Response, RequestError> {
        let _permit = self.permits.acquire().await.map_err(|error| RequestError::Retryable(error.to_string()))?;
        self.send(Method::PUT, path, body).await
    }

    /// Sends a request with a deadline. A watch has no other, and the probe says nothing about a watch's connection.
    async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Response, RequestError> {
        let limit = BLOCKING_QUERY_WAIT * 17 / 16 + self.timeout;
        let Ok(outcome) = time::timeout(limit, self.exchange(method, path, body)).await else {
            // Whatever silenced this connection has probably silenced the idle ones too.
            self.idle.lock().clear();
            return Err(RequestError::Lost(format!("no response within {limit:.0?}")));
        };
        outcome
    }

    async fn exchange(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Response, RequestError> {
        let mut request = Request::builder().method(method).uri(path).header(HOST, self.endpoint.to_string());
        let token = self.token.lock().clone();
        if let Some(token) = token {
            request = request.header("X-Consul-Token", token);
        }
        let mut request = request
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| RequestError::Denied(format!("{path}: {error}")))?;

        loop {
            let pooled = self.take_idle();
            let is_reused = pooled.is_some();
            let mut connection = match pooled {
                Some(connection) => connection,
                None => self.connect().await?,
            };

            match connection.sender.try_send_request(request).await {
                Ok(response) => {
                    let (head, body) = response.into_parts();
                    let body = Limited::new(body, MAX_RESPONSE_BYTES)
                        .collect()
                        .await
                        .map_err(|error| RequestError::Lost(error.to_string()))?
                        .to_bytes();
                    self.release(connection).await;
                    return Ok(Response { status: head.status.as_u16(), index: index(&head.headers), body });
                }
                Err(mut error) => match error.take_message() {
                    // The server closed the idle connection before the request was sent. Retry on another one.
                    Some(unsent) if is_reused => request = unsent,
                    Some(_) => return Err(RequestError::Retryable(connection.driver.reason(error.error()).await)),
                    None => return Err(RequestError::Lost(connection.driver.reason(error.error()).await)),
                },
            }
        }
    }

    async fn connect(&self) -> Result<Connection, RequestError> {
        let Ok(stream) = time::timeout(self.timeout, self.tls.connect(&self.endpoint)).await else {
            return Err(RequestError::Retryable(format!("connect: no response within {:?}", self.timeout)));
        };
        let handshake = http1::handshake(TokioIo::new(stream?)).await;
        let (sender, connection) = handshake.map_err(|error| RequestError::Retryable(net::chain(&error)))?;
        Ok(Connection { sender, driver: Driver::spawn(connection) })
    }

    /// Takes a usable connection from the pool, and discards those that it finds closed.
    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        while let Some(connection) = idle.pop() {
            if connection.sender.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    async fn release(&self, mut connection: Connection) {
        if connection.sender.ready().await.is_ok() {
            let mut idle = self.idle.lock();
            if idle.len() < MAX_IDLE_CONNECTIONS {
                idle.push(connection);
            }
        }
    }
}

fn index(headers: &HeaderMap) -> Option<u64> {
    let value = headers.get("X-Consul-Index")?;
    let text = value.to_str().ok()?;
    text.parse().ok()
}

/// Percent-encodes a key for use in a URL path, preserving slashes and RFC 3986 unreserved characters.
pub(super) fn escape(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    utf8_percent_encode(key, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn escape_encodes_reserved_characters_except_slash() {
        assert_eq!(super::escape("a/b-1/2001:db8::1 %?ü/"), "a/b-1/2001%3Adb8%3A%3A1%20%25%3F%C3%BC/");
    }
}
