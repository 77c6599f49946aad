//! The socket that everybody may open. It answers the GET calls of [`routes`] and refuses all else.
//!
//! An answer has the same type as on the API's socket. [`Public`] says for each field whether it is for everybody: the
//! structs are written out in full, so a new field does not compile before somebody decided on it.

use crate::answer::{Failure, json};
use crate::app::{self, App};
use api::path;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use model::NamespaceId;
use model::view::{EndpointView, Finding, Health, HostView, NameView, NetworkView, Status, StoreState, VersionView};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How old a status may be: it asks the kernel for much, and anybody may ask for it in a loop.
const FRESH: Duration = Duration::from_secs(1);

/// What was left out, where a text must stand.
const ROOT_KNOWS: &str = "run with sudo for details";

/// The status that was told last, and when.
#[derive(Debug, Default)]
pub(crate) struct LastStatus(Mutex<Option<(Instant, Status)>>);

/// Calls on this socket take turns, so that all of them together keep one processor busy at most.
type Turns = Arc<tokio::sync::Mutex<()>>;

async fn in_turn(State(turns): State<Turns>, call: Request, next: Next) -> Response {
    let _turn = turns.lock().await;
    next.run(call).await
}

/// All that is served.
pub(crate) fn routes(app: App) -> Router {
    routes_in_turn(app, Turns::default())
}

fn routes_in_turn(app: App, turns: Turns) -> Router {
    let app = App { public: Some(Arc::default()), ..app };
    Router::new()
        .route(path::OPENAPI, get(app::openapi))
        .route(path::VERSION, get(app::version))
        .route(path::STATUS, get(status))
        .route(path::NETWORKS, get(app::networks))
        .route(path::NETWORK, get(app::network))
        .route(path::ENDPOINTS, get(app::endpoints))
        .route(path::NAMES, get(app::names))
        .route(path::METRICS, get(app::metrics))
        .fallback(async || refused())
        .method_not_allowed_fallback(async || refused())
        .layer(from_fn_with_state(turns, in_turn))
        .with_state(app)
}

/// The answer to a call that is not for everybody.
pub(crate) fn refused() -> Failure {
    Failure::new(
        StatusCode::FORBIDDEN,
        "permission denied; hint: run with sudo (unprivileged users can only read the status, networks, endpoints, \
         DNS names and metrics)",
    )
}

async fn status(State(app): State<App>) -> Result<Response, Failure> {
    let Some(last) = &app.public else { return Err(refused()) };
    let mut last = last.0.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, status)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
        return Ok(json(StatusCode::OK, status));
    }
    let status = app.engine.status().public();
    let answer = json(StatusCode::OK, &status);
    *last = Some((Instant::now(), status));
    Ok(answer)
}

/// An answer of which a part is for everybody.
pub(crate) trait Public {
    /// That part.
    fn public(self) -> Self;
}

impl<T: Public> Public for Vec<T> {
    fn public(self) -> Self {
        self.into_iter().map(Public::public).collect()
    }
}

impl Public for VersionView {
    fn public(self) -> Self {
        Self { version: self.version, run_dir: None }
    }
}

impl Public for NameView {
    fn public(self) -> Self {
        let Self { name, aliases, network, host, addresses } = self;
        Self { name, aliases, network, host, addresses }
    }
}

impl Public for Health {
    fn public(self) -> Self {
        match self {
            Self::Ready => Self::Ready,
            // The reason may name files.
            Self::Degraded { code, .. } => Self::Degraded { code, reason: ROOT_KNOWS.into(), hint: None },
        }
    }
}

impl Public for NetworkView {
    fn public(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            driver: self.driver,
            scope: self.scope,
            parent: self.parent,
            // Whoever knows it may send VXLAN packets into the network.
            vni: None,
            vtep: None,
            netns: None,
            warnings: Vec::new(),
            peers: self.peers,
            parent_provisioned: self.parent_provisioned,
            settings: self.settings,
            subnets: self.subnets,
            ipv6: self.ipv6,
            internal: self.internal,
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            host_addresses: self.host_addresses,
            name_servers: self.name_servers,
            endpoints: self.endpoints.public(),
            health: self.health.public(),
            created: self.created,
        }
    }
}

impl Public for EndpointView {
    fn public(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            aliases: self.aliases,
            network_id: self.network_id,
            network: self.network,
            addresses: self.addresses,
            mac: None,
            host: self.host,
            host_name: self.host_name,
            locator: None,
            path: PathBuf::new(),
            namespace: NamespaceId { device: 0, inode: 0, boot: String::new() },
            sandbox: self.sandbox,
            owner: None,
            gateways: self.gateways,
            routes: Vec::new(),
            name_servers: self.name_servers,
            link: None,
            link_mac: None,
            mtu: None,
            published: Vec::new(),
            way_out: None,
            lease: None,
            advertised: self.advertised,
            lease6: None,
            health: self.health.public(),
            created: self.created,
        }
    }
}

impl Public for HostView {
    fn public(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            this: self.this,
            status: self.status,
            vtep: None,
            gossip: None,
            underlay_mtu: None,
            endpoints: self.endpoints,
            version: self.version,
        }
    }
}

impl Public for Finding {
    fn public(self) -> Self {
        Self { code: self.code, object: self.object, name: self.name, problem: ROOT_KNOWS.into(), hint: None }
    }
}

impl Public for StoreState {
    fn public(self) -> Self {
        match self {
            Self::Reachable { since } => Self::Reachable { since },
            Self::Unreachable { since, .. } => Self::Unreachable { since, reason: ROOT_KNOWS.into() },
        }
    }
}

impl Public for Status {
    fn public(self) -> Self {
        Self {
            version: self.version,
            // The kind of store alone: what follows has servers, users and paths.
            store: self.store.split(':').next().unwrap_or_default().into(),
            store_state: self.store_state.public(),
            host: self.host.map(Public::public),
            members: Vec::new(),
            networks: self.networks,
            endpoints: self.endpoints,
            sandboxes_running: self.sandboxes_running,
            modules: self.modules.into_iter().map(|(name, health)| (name, health.public())).collect(),
            degraded: self.degraded.public(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use engine::{Engine, EngineConfig};
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;
    use kernel::fake::FakeKernel;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn redaction_keeps_the_code_and_drops_the_reason_and_hint() {
        let problem = model::Problem::new(model::FindingCode::RepairFailed, "/secret is missing; hint: create /secret");
        let redacted = model::Problem::new(problem.code, ROOT_KNOWS);
        assert_eq!(Health::from(problem.clone()).public(), redacted.clone().into());
        assert_eq!(problem.into_finding("network", "lan").public(), redacted.into_finding("network", "lan"));
    }

    #[test]
    fn every_call_waits_for_its_turn() {
        let directory = tempfile::tempdir().unwrap();
        let store = store::Redb::in_memory().unwrap();
        let settings = EngineConfig::new(directory.path());
        let kernel = FakeKernel::new();
        kernel.add_namespace("/proc/thread-self/ns/net".as_ref());
        let engine = Engine::open(settings, Arc::new(kernel), Arc::new(store)).unwrap();
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        let app = App { engine, membership: None, metrics: Arc::default(), public: None, stopping };
        let turns = Turns::default();
        let routes = TowerToHyperService::new(routes_in_turn(app, Arc::clone(&turns)));
        let mut context = Context::from_waker(Waker::noop());
        for path in
            ["/metrics", "/v1/version", "/v1/status", "/v1/networks", "/v1/networks/lan", "/v1/endpoints", "/v1/x"]
        {
            let mut answer = pin!(routes.call(Request::get(path).body(Body::empty()).unwrap()));
            let turn = turns.try_lock().unwrap();
            assert!(answer.as_mut().poll(&mut context).is_pending(), "{path} takes no turn");
            drop(turn);
            assert!(matches!(answer.as_mut().poll(&mut context), Poll::Ready(Ok(_))), "{path}");
        }
    }
}
