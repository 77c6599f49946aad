//! A blocking HTTP client for the CLI and for short-lived plugins. It does not start a runtime or any threads.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::ErrorCode;
use serde::de::DeserializeOwned;
use ureq_proto::http::Method;

use crate::call::Call;
use crate::http::{self, Response};
use crate::patience::Connection;
use crate::{ClientError, ErrorBody, error};

/// Size at which [`request`] truncates the body of an error response.
const MAX_ERROR_BYTES: u64 = 4096;

/// Sends a GET request with [`request`].
///
/// # Errors
/// Fails like [`request`].
pub fn get(stream: UnixStream, path: &str) -> io::Result<impl Read + use<>> {
    request(stream, &Method::GET, path, &[])
}

/// Sends a request to any HTTP server on a Unix socket, such as Docker, and returns the response body as a stream.
/// `body` is JSON, and is ignored for GET and DELETE.
///
/// # Errors
/// Fails if the response is malformed or the status is not 2xx. The error's kind is `NotFound` for status 404.
pub fn request(stream: UnixStream, method: &Method, path: &str, body: &[u8]) -> io::Result<impl Read + use<>> {
    let response = http::exchange(stream, method, path, body)?;
    let status = response.status;
    if (200..300).contains(&status) {
        return Ok(response);
    }

    let mut body = Vec::new();
    response.take(MAX_ERROR_BYTES).read_to_end(&mut body)?;
    let kind = if status == 404 { ErrorKind::NotFound } else { ErrorKind::Other };
    let text = String::from_utf8_lossy(&body);
    // Docker and Podman wrap their errors in an object.
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let message = json["message"].as_str().unwrap_or(text.trim());
    Err(io::Error::new(kind, format!("HTTP status {status}: {message}")))
}

/// A keep-alive connection to the daemon. Reconnects automatically if the daemon closes it between requests.
#[derive(Debug)]
pub struct Client {
    socket: PathBuf,
    stream: Arc<UnixStream>,
    needs_heartbeat: bool,
}

impl Client {
    /// Connects to the daemon's API socket.
    ///
    /// # Errors
    /// Fails if the daemon is not running, or this user may not open its socket.
    pub fn connect(socket: &Path) -> Result<Self, ClientError> {
        Ok(Self { socket: socket.to_owned(), stream: open(socket)?, needs_heartbeat: false })
    }

    /// Makes requests fail with [`ClientError::Unresponsive`] if the daemon shows no sign of life for about 15 seconds.
    ///
    /// By default they wait, because at boot systemd accepts connections long before it starts the daemon.
    #[must_use]
    pub fn require_heartbeat(self) -> Self {
        Self { needs_heartbeat: true, ..self }
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// Fails if the connection is lost, the daemon returns an error, or its response is invalid.
    pub fn send<T: DeserializeOwned>(&mut self, call: &Call<T>) -> Result<T, ClientError> {
        let mut response = self.request(call)?;
        let status = response.status;

        let mut body = Vec::new();
        response.read_to_end(&mut body).map_err(|e| self.connection_lost(&e))?;
        if !response.finish() {
            // Forces the next request to reconnect.
            let _ = self.stream.shutdown(std::net::Shutdown::Both);
        }

        if (200..300).contains(&status) {
            return serde_json::from_slice(&body).map_err(|e| error::invalid_response(call, &e));
        }
        Err(error_response(call, status, &body))
    }

    /// Sends a request whose response has one JSON value per line, and passes each value to `on_value`. Returns when
    /// `on_value` returns false, the response ends, or `limit` has elapsed.
    ///
    /// # Errors
    /// Fails if the connection is lost, the daemon returns an error, or its response is invalid.
    pub fn lines<T: DeserializeOwned>(
        mut self,
        call: &Call<T>,
        limit: Option<Duration>,
        mut on_value: impl FnMut(T) -> bool,
    ) -> Result<(), ClientError> {
        let deadline = limit.map(|limit| Instant::now() + limit);
        let mut response = self.request(call)?;
        if !(200..300).contains(&response.status) {
            let mut body = Vec::new();
            response.read_to_end(&mut body).map_err(|e| self.connection_lost(&e))?;
            return Err(error_response(call, response.status, &body));
        }

        let mut body = BufReader::new(response);
        let mut line = Vec::new();
        loop {
            let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if remaining.is_some_and(|remaining| remaining.is_zero()) {
                return Ok(());
            }

            self.stream.set_read_timeout(remaining).map_err(|e| self.connection_lost(&e))?;
            match body.read_until(b'\n', &mut line) {
                Ok(_) => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(()),
                Err(error) => return Err(self.connection_lost(&error)),
            }

            let Some(json) = line.strip_suffix(b"\n") else { return Ok(()) };
            let value = error::parse_line(call, json)?;
            line.clear();
            if !on_value(value) {
                return Ok(());
            }
        }
    }

    /// Sends a request and reads the response's headers, on a new connection if the last one was closed.
    fn request<T>(&mut self, call: &Call<T>) -> Result<Response<Connection>, ClientError> {
        if !is_open(&self.stream) {
            self.stream = open(&self.socket)?;
        }

        let mut result = self.exchange(call);
        // The daemon's idle timeout can close the connection just after the check above. The daemon has then not read
        // the request, so it is safe to repeat even one that changes something.
        if result.as_ref().is_err_and(is_unread) {
            self.stream = open(&self.socket)?;
            result = self.exchange(call);
        }

        match result {
            Ok(response) => Ok(response),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                // A late response must not be taken for that of the next request.
                let _ = self.stream.shutdown(std::net::Shutdown::Both);
                Err(ClientError::Unresponsive { socket: self.socket.clone() })
            }
            Err(error) => Err(self.connection_lost(&error)),
        }
    }

    fn exchange<T>(&self, call: &Call<T>) -> io::Result<Response<Connection>> {
        let connection = Connection::new(Arc::clone(&self.stream), self.needs_heartbeat.then(|| self.socket.clone()));
        http::exchange(connection, &call.method, &call.path, &call.body)
    }

    fn connection_lost(&self, error: &io::Error) -> ClientError {
        ClientError::ConnectionLost { socket: self.socket.clone(), reason: error.to_string() }
    }
}

fn open(socket: &Path) -> Result<Arc<UnixStream>, ClientError> {
    let stream = UnixStream::connect(socket);
    stream.map(Arc::new).map_err(|source| ClientError::Unreachable { socket: socket.into(), source })
}

/// Returns whether `error` proves that the daemon closed the connection before it had read the whole request.
///
/// Unlike TCP, a Unix socket is reset only if its peer leaves data unread (`unix_release_sock` in net/unix/af_unix.c).
/// A daemon that dies while it handles a request causes an end of file instead.
fn is_unread(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// Returns whether the connection is still open and has no unexpected input pending.
fn is_open(socket: &UnixStream) -> bool {
    read_without_blocking(socket).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn read_without_blocking(mut socket: &UnixStream) -> io::Result<usize> {
    socket.set_nonblocking(true)?;
    let read = socket.read(&mut [0]);
    socket.set_nonblocking(false)?;
    read
}

/// Converts a response with an error status into an error.
fn error_response(call: &impl Display, status: u16, body: &[u8]) -> ClientError {
    let (message, code) = match serde_json::from_slice::<ErrorBody>(body) {
        Ok(body) => (body.message(), body.code),
        Err(_) => (format!("{call} failed with HTTP status {status}"), ErrorCode::InvalidResponse),
    };
    ClientError::Rejected { status, message, code }
}
