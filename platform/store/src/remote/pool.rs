//! Server selection and failover. One server is used at a time, until it fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::pace::Pace;
use super::{Protocol, RequestError, refusal};
use crate::{Endpoint, Health, backoff};

/// Interval between health checks of the connected server.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between a failed health check and the first attempt to reconnect.
const FAILOVER_DELAY: Duration = Duration::from_millis(25);
/// etcd's response on a learner. A learner is tried because it may have been promoted, but it is not at fault.
const LEARNER: &str = "not supported for learner";

/// An established connection to one cluster member.
pub(crate) struct Member<T> {
    pub(crate) conn: T,
    endpoint: Endpoint,
    failed: watch::Sender<Option<String>>,
}

impl<T> Member<T> {
    /// Waits until the connection is marked as failed and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut failed = self.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    fn is_failed(&self) -> bool {
        self.failed.borrow().is_some()
    }

    /// Records why the connection failed. Only the first failure wakes the waiters.
    fn mark_failed(&self, reason: &str) {
        self.failed.send_if_modified(|failure| {
            let is_first = failure.is_none();
            *failure = Some(reason.to_owned());
            is_first
        });
    }

    /// Prefixes `reason` with the server's address.
    pub(crate) fn annotate(&self, reason: &str) -> String {
        format!("{}: {reason}", self.endpoint)
    }
}

pub(crate) struct Pool<P: Protocol> {
    protocol: Arc<P>,
    endpoints: Vec<Endpoint>,
    /// Total timeout of one store operation.
    timeout: Duration,
    pub(super) pace: Arc<Pace>,
    current: tokio::sync::Mutex<Option<Arc<Member<P::Conn>>>>,
    health: Mutex<Health>,
    /// The server that is used only if no other one responds.
    avoided: Mutex<Option<Endpoint>>,
    /// Wakes [`Pool::supervise`] when a connection fails.
    failed: Notify,
}

impl<P: Protocol> Pool<P> {
    pub(super) fn new(protocol: Arc<P>, endpoints: Vec<Endpoint>, timeout: Duration) -> Pool<P> {
        let names: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
        let health =
            Health { reachable: false, since: Instant::now(), endpoint: names.join(","), error: None, revision: None };
        let current = tokio::sync::Mutex::new(None);
        Pool {
            protocol,
            endpoints,
            timeout,
            pace: Arc::new(Pace::new(timeout)),
            current,
            health: Mutex::new(health),
            avoided: Mutex::default(),
            failed: Notify::new(),
        }
    }

    /// Returns the current server. Fails immediately if the store has been unreachable for longer than the operation
    /// timeout; [`Pool::supervise`] keeps reconnecting in the background.
    pub(super) async fn member(&self) -> Result<Arc<Member<P::Conn>>, RequestError> {
        let health = self.health();
        match health.error {
            Some(reason) if !health.reachable && health.since.elapsed() >= self.timeout => {
                Err(RequestError::Denied(reason))
            }
            _ => self.connect().await,
        }
    }

    /// Returns the current server, connecting first if there is no usable connection.
    pub(crate) async fn connect(&self) -> Result<Arc<Member<P::Conn>>, RequestError> {
        let mut current = self.current.lock().await;
        if let Some(member) = &*current
            && !member.is_failed()
            && self.protocol.is_open(&member.conn)
            && self.protocol.servers().is_none_or(|servers| servers.contains(&member.endpoint))
        {
            return Ok(Arc::clone(member));
        }

        if let Some(lost) = current.take() {
            lost.mark_failed("connection lost");
        }

        let found = self.race(self.endpoints()).await;
        self.update_health(found.as_ref());
        let member = Arc::new(found?);
        *current = Some(Arc::clone(&member));
        Ok(member)
    }

    /// Connects to `endpoints` concurrently and returns the first that responds.
    async fn race(&self, endpoints: Vec<Endpoint>) -> Result<Member<P::Conn>, RequestError> {
        let mut attempts = JoinSet::new();
        let avoided = self.avoided.lock().clone();
        let has_alternatives = endpoints.len() > 1;
        for endpoint in endpoints {
            let protocol = Arc::clone(&self.protocol);
            let pace = Arc::clone(&self.pace);
            let limit = self.server_timeout();
            let is_avoided = has_alternatives && avoided.as_ref() == Some(&endpoint);
            attempts.spawn(async move {
                if is_avoided {
                    sleep(limit / 2).await;
                }
                let outcome = open(&*protocol, &pace, &endpoint, limit).await;
                (endpoint, outcome)
            });
        }

        let mut reasons = Vec::new();
        let mut all_denied = true;
        while let Some(attempt) = attempts.join_next().await {
            match attempt {
                Ok((endpoint, Ok(conn))) => return Ok(Member { conn, endpoint, failed: watch::Sender::new(None) }),
                Ok((endpoint, Err(error))) => {
                    // A managed cluster issues its own certificates, so a rejection there has other causes.
                    let is_external = self.protocol.servers().is_none();
                    let error = if is_external { refusal::of_certificate(error) } else { error };
                    all_denied &= matches!(error, RequestError::Denied(_));
                    reasons.push(format!("{endpoint}: {}", error.reason()));
                }
                Err(error) => reasons.push(error.to_string()),
            }
        }

        if reasons.iter().any(|reason| !reason.contains(LEARNER)) {
            reasons.retain(|reason| !reason.contains(LEARNER));
        }
        let summary = if reasons.is_empty() { "no server is available".to_owned() } else { reasons.join("; ") };
        Err(if all_denied { RequestError::Denied(summary) } else { RequestError::Retryable(summary) })
    }

    /// Marks a connection as failed, so that its requests and watches fail over.
    pub(crate) fn fail(&self, member: &Member<P::Conn>, reason: &str) {
        member.mark_failed(reason);
        self.failed.notify_one();
    }

    /// Disconnects from `member`, and gives the other servers a head start from now on.
    pub(super) fn avoid(&self, member: &Member<P::Conn>) {
        *self.avoided.lock() = Some(member.endpoint.clone());
        self.fail(member, "switching to another server");
    }

    /// Probes the current server and reconnects as needed, which keeps the health status current. Never returns.
    pub(super) async fn supervise(&self) {
        loop {
            let Ok(member) = self.connect().await else {
                sleep(backoff::reconnect_delay(self.health().since.elapsed())).await;
                continue;
            };

            if let Err(reason) = self.probe(&member).await {
                tracing::debug!(endpoint = %member.endpoint, reason, "connection to store server failed");
                self.fail(&member, &reason);
                sleep(FAILOVER_DELAY).await;
                continue;
            }

            tokio::select! {
                () = sleep(PROBE_INTERVAL) => {}
                () = self.failed.notified() => {}
                _ = member.failed() => {}
            }
        }
    }

    /// Checks the health of `member`, and describes any failure.
    async fn probe(&self, member: &Member<P::Conn>) -> Result<(), String> {
        let mut others = self.endpoints();
        others.retain(|endpoint| *endpoint != member.endpoint);
        // A failed probe aborts the requests in progress, which only helps if they can move to another server.
        let can_move = !others.is_empty() && self.protocol.is_redundant();
        let limit = if can_move { self.server_timeout() } else { self.timeout };

        tokio::select! {
            biased;
            outcome = self.pace.probe(&*self.protocol, &member.conn, limit) => {
                outcome.map_err(|error| error.reason().to_owned())
            }
            reason = member.failed() => Err(reason),
            () = self.find_faster(others) => {
                self.avoid(member);
                Err("another server responds faster".to_owned())
            }
        }
    }

    /// Returns once one of `others` has responded promptly while the current server is slow.
    async fn find_faster(&self, others: Vec<Endpoint>) {
        let limit = self.server_timeout();
        loop {
            sleep(limit).await;
            if let Ok(Ok(_)) = timeout(limit / 2, self.race(others.clone())).await {
                return;
            }
        }
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.protocol.servers().unwrap_or_else(|| self.endpoints.clone())
    }

    /// Returns the timeout for connecting to or probing a single server.
    fn server_timeout(&self) -> Duration {
        self.timeout * 2 / 5
    }

    pub(super) fn health(&self) -> Health {
        self.health.lock().clone()
    }

    fn update_health(&self, found: Result<&Member<P::Conn>, &RequestError>) {
        let mut health = self.health.lock();
        let was_reachable = health.reachable;
        let had_error = health.error.is_some();
        match found {
            Ok(member) => {
                health.reachable = true;
                health.error = None;
                health.endpoint = member.endpoint.to_string();
            }
            Err(error) => {
                let names: Vec<String> = self.endpoints().iter().map(ToString::to_string).collect();
                health.reachable = false;
                health.error = Some(error.reason().to_owned());
                health.endpoint = names.join(",");
            }
        }

        if health.reachable != was_reachable || health.error.is_some() != had_error {
            health.since = Instant::now();
            match &health.error {
                None => tracing::info!(endpoint = health.endpoint, "store is reachable"),
                Some(reason) => tracing::warn!(reason, "store is unreachable"),
            }
        }
    }
}

/// Connects to a server, and verifies it with a quorum read.
async fn open<P: Protocol>(
    protocol: &P,
    pace: &Pace,
    endpoint: &Endpoint,
    limit: Duration,
) -> Result<P::Conn, RequestError> {
    let Ok(outcome) = timeout(limit, protocol.connect(endpoint)).await else {
        return Err(RequestError::Retryable(format!("no response within {limit:?}")));
    };

    let conn = outcome?;
    pace.probe(protocol, &conn, limit).await?;
    Ok(conn)
}
