//! The state that all requests share, and the queries that they send to other hosts.

pub(crate) mod idle_services;
mod latest_states;
pub(crate) mod remote;
pub(crate) mod topology_cache;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use axum::http::StatusCode;
use engine::Engine;
use explain::runtime::Silence;
use model::view::Status;
use model::{ErrorCode, NetworkId, Runtime};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use self::topology_cache::TopologyCache;
use crate::cluster::Managed;
use crate::cluster::gossip::Membership;
use crate::http::memo::Memo;
use crate::http::redact::Redact;
use crate::http::response::{ApiError, ApiResult};
use crate::http::{redact, response};
use crate::metrics::{Latency, Metrics};
use crate::runtimes::docker::names::DockerNames;
use crate::runtimes::docker::survey;
use crate::runtimes::docker::survey::Listed;
use crate::runtimes::expose::Exposer;

/// State shared by all request handlers.
#[derive(Debug, Clone)]
pub(crate) struct App {
    pub(crate) engine: Arc<Engine>,
    /// The gossip membership, or `None` unless the store is an external one.
    pub(crate) membership: Option<Arc<Membership>>,
    /// The managed cluster, or `None` if the router is used without the daemon.
    pub(crate) managed: Option<Arc<Managed>>,
    /// The state of `trunkline expose`, or `None` if the router is used without the daemon.
    pub(crate) exposer: Option<Arc<Exposer>>,
    /// The lookups in Docker, or `None` if they are disabled.
    pub(crate) docker: Option<Arc<DockerNames>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) topology: Arc<TopologyCache>,
    pub(crate) responders: Arc<Mutex<Responders>>,
    /// The status cache, which is set only on the public socket. When it is set, responses are redacted.
    pub(crate) public: Option<Arc<Memo<Status>>>,
    /// Becomes true on shutdown, which ends streaming responses.
    pub(crate) stopping: watch::Receiver<bool>,
}

/// The gateways and DNS servers that have responded to `check`, each with its network and role.
type Responders = BTreeSet<(NetworkId, &'static str, IpAddr)>;

impl App {
    /// Creates the state for a standalone engine, without the parts that only the daemon has.
    pub(crate) fn new(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Self {
        Self {
            engine,
            membership: None,
            managed: None,
            exposer: None,
            docker: None,
            metrics: Arc::default(),
            topology: Arc::default(),
            responders: Arc::default(),
            public: None,
            stopping,
        }
    }

    /// Returns whether this host has a shared store.
    pub(crate) fn is_clustered(&self) -> bool {
        self.engine.watched_revision().is_some()
    }

    /// Returns the state of `trunkline expose`, which only the daemon has.
    pub(crate) fn exposer(&self) -> Result<&Exposer, ApiError> {
        let unavailable = || ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "this server has no container runtimes");
        self.exposer.as_deref().ok_or_else(|| unavailable().with_code(ErrorCode::RuntimeUnavailable))
    }

    /// Lists the containers of the runtimes that are running. Fails if one of them does not respond.
    pub(crate) fn containers(&self, is_requested: bool) -> Result<Vec<Listed>, Silence> {
        let has_podman = true;
        self.list_containers(is_requested, has_podman)
    }

    fn list_containers(&self, is_requested: bool, has_podman: bool) -> Result<Vec<Listed>, Silence> {
        let Some(managed) = &self.managed else { return Ok(Vec::new()) };
        // A request while Docker shuts down would start it again, and only an open event stream rules that out.
        let may_ask = is_requested
            || self.docker.as_ref().is_some_and(|names| names.is_subscribed())
            || self.exposer.as_ref().is_some_and(|exposer| exposer.follows(Runtime::Docker));
        let docker = managed.config.docker_socket.as_ref().filter(|_| may_ask);
        survey::list(docker, managed.config.podman_socket.as_ref().filter(|_| has_podman))
    }

    /// Runs a privileged engine call and returns its result as JSON. The call blocks, and completes even if the client
    /// disconnects.
    pub(crate) fn call<T: Serialize>(&self, call: impl FnOnce(&Engine) -> Result<T, ApiError>) -> ApiResult {
        self.call_with_status(StatusCode::OK, call)
    }

    /// Runs a read-only engine call, and redacts the result if the request came from the public socket.
    pub(crate) fn call_redacted<T: Serialize + Redact>(
        &self,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        if self.public.is_none() {
            return self.call(call);
        }
        self.execute(StatusCode::OK, |engine| call(engine).map(Redact::redact))
    }

    /// Runs an attach or detach, and records its duration or its failure in the metrics.
    pub(crate) fn timed<T: Serialize>(
        &self,
        status: StatusCode,
        histogram: &Latency,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        let start = Instant::now();
        let response = self.call_with_status(status, call);
        if response.is_ok() {
            histogram.observe(start.elapsed());
        } else {
            self.metrics.failed.inc();
        }
        response
    }

    pub(crate) fn call_with_status<T: Serialize>(
        &self,
        status: StatusCode,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        if self.public.is_some() {
            return Err(redact::permission_denied());
        }
        self.execute(status, call)
    }

    fn execute<T: Serialize>(
        &self,
        status: StatusCode,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        // A panic does not poison the engine's locks, so the daemon can keep serving requests.
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&self.engine))).map_err(|_| {
            tracing::error!("request handler panicked");
            ApiError::internal("internal error; hint: check the daemon log, then run `trunkline check`")
        })?;
        outcome.map(|value| response::json(status, &value))
    }
}
