//! The client for the Docker Engine API, which the daemon and the command line share.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::Method;
use model::Runtime;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::runtimes::docker::objects::{
    ContainerDetails, ContainerSummary, Event, ImageDetails, Info, NetworkDetails, NetworkSummary,
};
use crate::runtimes::docker::open_requests;
use crate::runtimes::docker::socket::{Permit, Socket};

const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after a ping Docker counts as booting. It accepts connections, but does not respond, until it has started
/// its containers.
const PING_TIMEOUT: Duration = Duration::from_millis(250);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long Docker may take to connect a container, which includes its calls to this daemon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an inspection must remain unanswered, while other requests are not, to show that its container is locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// The URL-encoded filter `{"type":["container","network"],"event":["create","connect",...]}`.
pub(super) const EVENTS: &str = "/events?filters=%7B%22type%22:%5B%22container%22,%22network%22%5D,\
                      %22event%22:%5B%22create%22,%22connect%22,%22rename%22,%22health_status%22,\
                      %22start%22,%22die%22,%22stop%22,%22disconnect%22,%22update%22,%22destroy%22,%22remove%22%5D%7D";

/// A request whose response is not needed, only its arrival.
#[derive(Debug)]
pub(super) struct PendingRequest(UnixStream);

impl PendingRequest {
    /// Returns whether Docker has responded or closed the connection. Does not block.
    pub(super) fn is_answered(&self) -> bool {
        match (&self.0).read(&mut [0]) {
            Err(error) => error.kind() != ErrorKind::WouldBlock,
            Ok(_length) => true,
        }
    }
}

/// Sends each request on a new connection to a runtime's socket. It never starts a Docker that is stopped.
#[derive(Debug)]
pub struct Client {
    pub(super) socket: Socket,
    /// How long Docker may take to respond.
    timeout: Duration,
    /// Whether the last request timed out, other than one that may have waited for a container's lock.
    stalled: AtomicBool,
    /// Whether Docker's event stream is open, which proves that it has finished booting.
    pub(super) is_subscribed: Arc<AtomicBool>,
    /// The latest ping, and when it was sent.
    ping: Mutex<Option<(Instant, PendingRequest)>>,
}

impl Client {
    pub(crate) fn new(runtime: Runtime, socket: PathBuf) -> Self {
        Self::with_timeout(runtime, socket, READ_TIMEOUT)
    }

    /// Creates a client that waits up to `timeout` for each response.
    pub fn with_timeout(runtime: Runtime, socket: PathBuf, timeout: Duration) -> Self {
        let socket = Socket::new(runtime, socket);
        Self { socket, timeout, stalled: AtomicBool::new(false), is_subscribed: Arc::default(), ping: Mutex::default() }
    }

    /// Returns whether a request would be sent. While Docker is stopped, it fails with `ConnectionRefused` instead.
    pub fn may_ask(&self) -> bool {
        self.socket.may_connect()
    }

    /// Sends requests even if Docker cannot be found, until the result is dropped.
    pub fn permit(&self) -> Permit {
        self.socket.permit()
    }

    /// Starts finding out whether Docker is booting, unless that is known or in progress. Does not block.
    pub(super) fn send_ping(&self) {
        let mut ping = self.ping.lock();
        // A response to an earlier ping may have come from an earlier Docker process.
        if let Some((_, request)) = &*ping
            && !request.is_answered()
        {
            return;
        }

        *ping = if self.is_subscribed.load(Ordering::Relaxed) {
            None
        } else {
            self.start_request("/_ping").ok().map(|request| (Instant::now(), request))
        };
    }

    /// Returns when the latest ping was sent, if Docker has not answered it.
    fn unanswered_since(&self) -> Option<Instant> {
        let ping = self.ping.lock();
        let (sent, request) = ping.as_ref()?;
        if request.is_answered() { None } else { Some(*sent) }
    }

    /// Returns whether Docker does not serve its API yet. All calls during one boot share one ping and its timeout.
    pub(super) fn is_booting(&self) -> bool {
        self.send_ping();
        while !self.is_subscribed.load(Ordering::Relaxed) {
            let Some(sent) = self.unanswered_since() else { break };
            if sent.elapsed() > PING_TIMEOUT {
                return true;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        false
    }

    /// Returns whether Docker has stopped responding, in which case plugin requests should not wait for it.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Lists the running containers, or `all` containers, newest first.
    ///
    /// # Errors
    /// Fails if the runtime does not respond in time, returns an error, or sends invalid JSON.
    pub fn containers(&self, all: bool) -> io::Result<Vec<ContainerSummary>> {
        self.track(self.get(&format!("/containers/json?all={all}")))
    }

    /// Lists the container with this ID, which does not need its lock.
    pub(super) fn list_one(&self, id: &model::Name) -> io::Result<Vec<ContainerSummary>> {
        self.track(self.get(&format!("/containers/json?all=true&filters=%7B%22id%22:%5B%22{id}%22%5D%7D")))
    }

    /// Inspects a network. An endpoint is listed as soon as its driver has created it.
    pub(super) fn network(&self, id: &str) -> io::Result<NetworkDetails> {
        self.track(self.get(&format!("/networks/{id}")))
    }

    /// Lists all networks.
    ///
    /// # Errors
    /// Fails if the runtime does not respond in time, returns an error, or sends invalid JSON.
    pub fn networks(&self) -> io::Result<Vec<NetworkSummary>> {
        self.get("/networks")
    }

    pub(super) fn info(&self) -> io::Result<Info> {
        self.get("/info")
    }

    /// Inspects a container. Docker does not respond while it is starting or connecting the container.
    pub(super) fn container(&self, id: &str) -> io::Result<ContainerDetails> {
        self.get(&format!("/containers/{id}/json"))
    }

    /// Returns a container's `labels`, and marks those that it may have inherited from the `image` with this ID.
    pub(super) fn own_labels(
        &self,
        image: &str,
        labels: &BTreeMap<String, String>,
    ) -> io::Result<BTreeMap<String, String>> {
        let inherited = self.inherited_labels(image, labels)?;
        Ok(model::Labels::mark_inherited(labels, inherited.as_ref()))
    }

    /// Returns those of a container's `labels` that the `image` with this ID has too, or `None` if it is gone.
    pub(super) fn inherited_labels(
        &self,
        image: &str,
        labels: &BTreeMap<String, String>,
    ) -> io::Result<Option<BTreeMap<String, String>>> {
        // Podman can run a directory instead of an image.
        if labels.is_empty() || image.trim_start_matches("sha256:").is_empty() {
            return Ok(Some(BTreeMap::new()));
        }

        let mut inherited = match self.get::<ImageDetails>(&format!("/images/{image}/json")) {
            Err(error) if error.kind() == ErrorKind::NotFound && self.socket.exists() => return Ok(None),
            found => found?.config.labels,
        };
        inherited.retain(|key, value| labels.get(key) == Some(value));
        Ok(Some(inherited))
    }

    /// Connects a container to `network`, as `docker network connect` does.
    ///
    /// # Errors
    /// Fails if the runtime does not respond in time, or refuses.
    pub fn connect(&self, network: &str, request: &Value) -> io::Result<()> {
        let path = format!("/networks/{network}/connect");
        self.socket.exchange(
            self.timeout.max(CONNECT_TIMEOUT),
            &Method::POST,
            &path,
            request.to_string().as_bytes(),
        )?;
        Ok(())
    }

    /// Returns whether `container` has joined `network` after `since`, according to Docker's last 256 events.
    pub(super) fn has_joined(&self, container: &str, network: &str, since: SystemTime) -> io::Result<bool> {
        let now = SystemTime::now();
        let [since, until] = [since.min(now), now].map(|time| {
            let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
        });
        let body = self.exchange(&Method::GET, &format!("{EVENTS}&since={since}&until={until}"), &[])?;

        for event in serde_json::Deserializer::from_slice(&body).into_iter() {
            let Event { action, actor, .. } = event?;
            let is_own = actor.id == network && actor.attributes.get("container").is_some_and(|id| id == container);
            if is_own && action == "connect" {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether Docker is starting the container `name`, for which it holds its lock.
    pub(super) fn is_starting(&self, name: &model::Name) -> io::Result<bool> {
        let inspection = self.start_inspection(name)?;
        self.containers(false)?;

        let since = Instant::now();
        while !inspection.is_answered() {
            if since.elapsed() > LOCK_TIMEOUT {
                return Ok(true);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Sends the request of [`Self::container`] without waiting for the response.
    pub(super) fn start_inspection(&self, id: &model::Name) -> io::Result<PendingRequest> {
        self.start_request(&format!("/containers/{id}/json"))
    }

    fn start_request(&self, path: &str) -> io::Result<PendingRequest> {
        let mut stream = self.socket.connect()?;
        stream.set_nonblocking(true)?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
        Ok(PendingRequest(stream))
    }

    /// Reads the JSON object at `path`.
    ///
    /// # Errors
    /// Fails if the runtime does not respond in time, returns an error, or sends invalid JSON.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> io::Result<T> {
        // No container's lock holds up a request for an image, and many containers can need the same one at once.
        let body = if self.socket.runtime == Runtime::Podman && !path.starts_with("/images/") {
            open_requests::get(&self.socket, path, self.timeout)?
        } else {
            self.exchange(&Method::GET, path, &[])?
        };
        Ok(serde_json::from_slice(&body)?)
    }

    /// Sends a request and returns the body of the response. Status 404 is an error of the kind `NotFound`.
    pub fn exchange(&self, method: &Method, path: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        self.socket.exchange(self.timeout, method, path, body)
    }

    fn track<T>(&self, result: io::Result<T>) -> io::Result<T> {
        let timed_out = result.as_ref().is_err_and(|e| matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
        self.stalled.store(timed_out, Ordering::Relaxed);
        result
    }
}
