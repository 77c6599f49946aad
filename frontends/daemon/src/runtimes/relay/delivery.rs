//! Sends one call to the daemon, as often as it takes. All calls are idempotent, also across a restart of the daemon.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::time::sleep;

/// The delay between attempts, and between looks at the daemon's heartbeat.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of daemons that may die with a call before it is assumed to be the cause.
const MAX_LOSSES: u32 = 5;

/// One of Docker's calls to a plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Call {
    /// The plugin's name, such as `trunkline-macvlan`.
    pub(super) plugin: String,
    /// The URL path, such as `/NetworkDriver.Join`.
    pub(super) method: String,
    pub(super) body: String,
}

/// The daemon's response.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
}

/// How far a delivery has come.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// Whether a daemon may have received the call.
    pub(super) was_sent: bool,
    /// Whether the current daemon is working on it.
    pub(super) is_in_daemon: bool,
    /// When the call was last sent.
    pub(super) sent_at: Option<Instant>,
    /// Why the last attempt failed.
    pub(super) obstacle: Option<String>,
}

/// A call on its way to the daemon.
pub(super) struct Delivery {
    pub(super) call: Call,
    socket: PathBuf,
    progress: Mutex<Progress>,
}

impl Delivery {
    pub(super) fn new(socket: PathBuf, call: Call) -> Self {
        Self { call, socket, progress: Mutex::default() }
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Waits for the daemon's response, without a time limit. Returns `None` if the call keeps crashing the daemon.
    pub(super) async fn run(&self) -> Option<Reply> {
        let Call { plugin, method, body } = &self.call;
        let path = format!("{}/{plugin}{method}", crate::runtimes::docker::ROUTE);
        for _ in 0..MAX_LOSSES {
            let mut daemon = self.await_daemon().await;
            let sent_at = Some(Instant::now());
            *self.progress.lock() = Progress { was_sent: true, is_in_daemon: true, sent_at, obstacle: None };
            match exchange(&mut daemon, Method::POST, &path, body.clone()).await {
                Ok(reply) => return Some(reply),
                Err(error) => tracing::warn!(plugin, method, %error, "lost the connection to the daemon; will retry"),
            }
            self.progress.lock().is_in_daemon = false;
        }

        tracing::error!(plugin, method, "giving up on a call that the daemon never survives");
        None
    }

    /// Waits until a daemon answers, without sending the call.
    pub(super) async fn await_daemon(&self) -> SendRequest<Body> {
        loop {
            match self.connect().await {
                Ok(daemon) => return daemon,
                Err(error) => self.progress.lock().obstacle = Some(describe(&error)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a connection on which the daemon has just answered.
    ///
    /// A call that was written any earlier could wait in the socket, and take effect long after Docker was refused.
    async fn connect(&self) -> io::Result<SendRequest<Body>> {
        let stream = UnixStream::connect(&self.socket).await?;
        let (mut daemon, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection);

        let reply = exchange(&mut daemon, Method::GET, api::path::VERSION, String::new()).await?;
        if !reply.status.is_success() {
            let body: api::ErrorBody = serde_json::from_slice(&reply.body)?;
            return Err(io::Error::new(ErrorKind::ResourceBusy, body.error));
        }
        Ok(daemon)
    }
}

/// Explains why [`Delivery::connect`] failed.
fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => "the daemon is not running".into(),
        ErrorKind::ResourceBusy => error.to_string(),
        _ => format!("the daemon does not respond: {error}"),
    }
}

async fn exchange(daemon: &mut SendRequest<Body>, method: Method, path: &str, body: String) -> io::Result<Reply> {
    let request = Request::builder().method(method).uri(path).header(header::HOST, "trunkline");
    let request = request.body(Body::from(body)).map_err(io::Error::other)?;

    daemon.ready().await.map_err(io::Error::other)?;
    let (head, body) = daemon.send_request(request).await.map_err(io::Error::other)?.into_parts();
    let body = axum::body::to_bytes(Body::new(body), api::MAX_BODY).await.map_err(io::Error::other)?;
    Ok(Reply { status: head.status, body })
}
