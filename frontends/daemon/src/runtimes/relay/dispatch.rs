//! Decides how long Docker waits for each call, and what it is told if the daemon does not answer.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::heartbeat::Monitor;
use axum::response::{IntoResponse, Response};
use docker::{CONTENT_TYPE, Method, Plugin};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, StatusCode, header};
use model::ErrorCode;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;

use crate::runtimes::relay::backlog::Backlog;
use crate::runtimes::relay::delivery::{Call, Delivery, POLL_INTERVAL, Reply};

/// How long a notification waits for a daemon that is not working on it. While it boots, Docker sends its notifications
/// one by one before it starts any container. Only the first one waits, so this is all that other containers lose.
pub(super) const NOTIFICATION_PATIENCE: Duration = Duration::from_secs(3);
/// How long a notification waits for a daemon that is working on it.
pub(super) const NOTIFICATION_LIMIT: Duration = Duration::from_secs(30);
/// How long a request waits without a heartbeat. It holds up only its own container, and at boot Docker's API.
const REQUEST_PATIENCE: Duration = Duration::from_secs(8);
/// The same, for a request that is critical or that a daemon has received. This outlasts systemd's watchdog.
const IN_FLIGHT_PATIENCE: Duration = Duration::from_secs(45);
/// How long a request waits to be sent, even with a heartbeat. A daemon that polls forever while it starts has one too.
const STARTUP_LIMIT: Duration = Duration::from_secs(300);
const LIMITS: Limits = Limits { first: Duration::from_secs(180), repeated: Duration::from_secs(15) };

/// How long a daemon that has a heartbeat may work on a request.
#[derive(Clone, Copy)]
struct Limits {
    /// This must outlast the default wait for a DHCP server.
    first: Duration,
    /// The limit for a method whose previous request was stuck too. Docker queues the others behind each one.
    repeated: Duration,
}

/// The state that all plugins share.
pub(super) struct Relay {
    /// The daemon's API socket.
    socket: PathBuf,
    backlog: Arc<Backlog>,
    outage: Mutex<Option<Outage>>,
    limits: Limits,
    /// The methods whose latest request the daemon did not finish in time.
    stuck: Mutex<BTreeSet<String>>,
}

/// The time from a request that was refused until the daemon answers again.
///
/// Docker connects the containers of a network one by one, so a wait for each of them would add up.
struct Outage {
    /// The heartbeat since that request began.
    heartbeat: Monitor,
    /// That request, which keeps trying to reach the daemon but is never sent.
    probe: Arc<Delivery>,
    /// Whether a request has reached [`STARTUP_LIMIT`], after which the heartbeat no longer counts.
    is_stalled: bool,
}

impl Relay {
    /// Creates the relay, and starts delivering its backlog.
    pub(super) fn start(socket: &Path, state_dir: &Path) -> Arc<Self> {
        Self::with_limits(socket, state_dir, LIMITS)
    }

    fn with_limits(socket: &Path, state_dir: &Path, limits: Limits) -> Arc<Self> {
        let relay = Arc::new(Self {
            socket: socket.into(),
            backlog: Arc::new(Backlog::load(state_dir, socket)),
            outage: Mutex::default(),
            limits,
            stuck: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&relay.backlog).deliver());
        tokio::spawn(Arc::clone(&relay.backlog).sync_changes());
        relay
    }

    /// Answers one call. If Docker disconnects, a request is abandoned, but a notification is still delivered.
    pub(super) async fn handle(self: Arc<Self>, plugin: Plugin, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        if head.method != hyper::Method::POST {
            return StatusCode::METHOD_NOT_ALLOWED.into_response();
        }
        let body = match read_body(body).await {
            Ok(Some(body)) => body,
            Ok(None) => return too_large(plugin).into_response(),
            Err(_) => return StatusCode::BAD_REQUEST.into_response(),
        };
        let call = Call { plugin: plugin.name(), method: head.uri.path().to_owned(), body };

        let reply = match Method::of(plugin, &call.method) {
            Method::Constant(response) => success(&response),
            Method::Notification(response) => match tokio::spawn(self.notify(call)).await {
                Ok(Some(reply)) => reply,
                Ok(None) | Err(_) => success(&response),
            },
            Method::Request { is_critical, undo } => match self.request(call, is_critical, undo).await {
                Ok(reply) => reply,
                Err(reason) => refusal(plugin, &reason),
            },
        };
        reply.into_response()
    }

    /// Returns the daemon's response to a notification, or queues it.
    async fn notify(self: Arc<Self>, call: Call) -> Option<Reply> {
        let delivery = Arc::new(Delivery::new(self.socket.clone(), call));
        if !self.backlog.is_empty() {
            self.backlog.push(delivery, None);
            return None;
        }

        let running = Arc::clone(&delivery);
        let mut task = tokio::spawn(async move { running.run().await });
        tokio::select! {
            reply = &mut task => return reply.ok().flatten(),
            () = self.notification_overdue(&delivery) => {}
        }
        self.backlog.push(delivery, Some(task));
        None
    }

    async fn notification_overdue(&self, delivery: &Delivery) {
        let start = Instant::now();
        let mut heartbeat = Monitor::new(&self.socket);
        while start.elapsed() < NOTIFICATION_LIMIT {
            sleep(POLL_INTERVAL).await;
            let silence = heartbeat.silence();
            // A daemon that is still starting has a heartbeat too, but must not hold up Docker's other containers.
            let idle = if delivery.progress().is_in_daemon { silence } else { start.elapsed() };
            if idle >= NOTIFICATION_PATIENCE {
                return;
            }
        }
    }

    /// Returns the daemon's response to a request, or the reason that there is none.
    async fn request(self: &Arc<Self>, call: Call, is_critical: bool, undo: Option<&str>) -> Result<Reply, String> {
        let delivery = Arc::new(Delivery::new(self.socket.clone(), call));
        let deliver = async {
            self.backlog.flush().await;
            delivery.run().await
        };
        let reason = tokio::select! {
            reply = deliver => match reply {
                Some(reply) => {
                    self.stuck.lock().remove(&delivery.call.method);
                    return Ok(reply);
                }
                None => "the daemon crashes whenever it gets this request".to_owned(),
            },
            reason = self.request_overdue(&delivery, is_critical) => reason,
            reason = self.request_stuck(&delivery) => reason,
        };

        tracing::warn!(plugin = delivery.call.plugin, method = delivery.call.method, reason, "refused a call");
        if let Some(method) = undo
            && delivery.progress().was_sent
        {
            let call = Call { method: method.into(), ..delivery.call.clone() };
            self.backlog.push(Arc::new(Delivery::new(self.socket.clone(), call)), None);
        }
        Err(reason)
    }

    /// Waits until a request has been with the daemon for too long. A heartbeat shows only that the process runs.
    async fn request_stuck(&self, delivery: &Delivery) -> String {
        while !delivery.progress().was_sent {
            sleep(POLL_INTERVAL).await;
        }

        let method = &delivery.call.method;
        let is_repeated = self.stuck.lock().contains(method);
        let limit = if is_repeated { self.limits.repeated } else { self.limits.first };
        sleep(limit).await;
        self.stuck.lock().insert(method.clone());
        format!("the daemon has not finished this request within {limit:?}")
    }

    /// Waits until the daemon has been silent or starting for too long, and returns what is wrong with it.
    async fn request_overdue(self: &Arc<Self>, delivery: &Arc<Delivery>, is_critical: bool) -> String {
        let start = Instant::now();
        let mut heartbeat = Monitor::new(&self.socket);
        loop {
            let is_in_flight = is_critical || delivery.progress().was_sent;
            if !is_in_flight && let Some(reason) = self.known_outage() {
                return reason;
            }

            let patience = if is_in_flight { IN_FLIGHT_PATIENCE } else { REQUEST_PATIENCE };
            let is_stalled = !delivery.progress().was_sent && start.elapsed() >= STARTUP_LIMIT;
            if is_stalled || heartbeat.silence() >= patience {
                let outage = Outage { heartbeat, probe: Arc::clone(delivery), is_stalled };
                let reason = self.describe(&outage);
                self.begin_outage(outage);
                return reason;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns what is wrong with the daemon, if it has shown no sign of life since an earlier request was refused.
    fn known_outage(&self) -> Option<String> {
        let mut guard = self.outage.lock();
        let outage = guard.as_mut()?;
        (outage.is_stalled || outage.heartbeat.silence() >= REQUEST_PATIENCE).then(|| self.describe(outage))
    }

    fn begin_outage(self: &Arc<Self>, outage: Outage) {
        let mut current = self.outage.lock();
        if let Some(known) = current.as_mut() {
            known.is_stalled |= outage.is_stalled;
            return;
        }

        let relay = Arc::clone(self);
        let probe = Arc::clone(&outage.probe);
        *current = Some(outage);
        tokio::spawn(async move {
            drop(probe.await_daemon().await);
            *relay.outage.lock() = None;
        });
    }

    fn describe(&self, outage: &Outage) -> String {
        match outage.probe.progress().obstacle.or_else(|| self.backlog.obstacle()) {
            Some(obstacle) => obstacle,
            None if outage.heartbeat.is_crash_loop() => "the daemon keeps crashing".into(),
            None => "the daemon does not start or does not respond".into(),
        }
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        (self.status, [(header::CONTENT_TYPE, CONTENT_TYPE)], self.body).into_response()
    }
}

/// Returns the body of a call, or `None` if it is too large. Even such a body is read to its end, because Docker does
/// not look at the response if it could not finish sending.
async fn read_body(mut body: Incoming) -> Result<Option<String>, hyper::Error> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref()
            && bytes.len() <= api::MAX_PLUGIN_BODY
        {
            bytes.extend_from_slice(data);
        }
    }
    Ok((bytes.len() <= api::MAX_PLUGIN_BODY).then(|| String::from_utf8_lossy(&bytes).into_owned()))
}

fn too_large(plugin: Plugin) -> Reply {
    let message = format!(
        "the request from Docker exceeds the limit of {} bytes; hint: publish fewer ports",
        api::MAX_PLUGIN_BODY
    );
    success(&docker::error_body(plugin, ErrorCode::RequestTooLarge, &message))
}

fn success(body: &Value) -> Reply {
    Reply { status: StatusCode::OK, body: body.to_string().into() }
}

fn refusal(plugin: Plugin, reason: &str) -> Reply {
    let message = format!("Trunkline is unavailable: {reason}; hint: {}", api::unresponsive_hint());
    success(&docker::error_body(plugin, ErrorCode::DaemonUnreachable, &message))
}

#[cfg(test)]
mod tests {
    use axum::routing::{get, post};

    use super::*;

    #[tokio::test]
    async fn request_that_a_live_daemon_never_finishes_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let daemon = axum::Router::new().route(api::path::VERSION, get(async || "{}"));
        let daemon = daemon.fallback(post(std::future::pending::<()>));
        tokio::spawn(async move {
            loop {
                let stream = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
                let service = hyper_util::service::TowerToHyperService::new(daemon.clone());
                tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, service));
            }
        });

        let limits = Limits { first: Duration::from_millis(20), repeated: Duration::from_millis(10) };
        let relay = Relay::with_limits(&socket, directory.path(), limits);
        for limit in [limits.first, limits.repeated] {
            let call =
                Call { plugin: "trunkline".into(), method: "/IpamDriver.RequestAddress".into(), body: "{}".into() };
            let reason = relay.request(call, false, None).await.err().unwrap();
            assert!(reason.ends_with(&format!("within {limit:?}")), "{reason}");
        }
    }
}
