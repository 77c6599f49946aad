//! The HTTP API. [`paths`] lists every route of the API socket.
//!
//! `public` and `viewer` are the subsets for other users, `rootless` has its own socket, and `queries` serves other
//! hosts.

pub(crate) mod accounts;
mod cluster;
mod cni;
mod events;
mod handlers;
mod openapi;
mod policies;
pub(crate) mod public;
pub(crate) mod queries;
mod removal;
pub(crate) mod rootless;
mod viewer;

use std::sync::Arc;

use api::{MAX_BODY, path};
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{Method, StatusCode, Uri};
use axum::routing::{MethodRouter, delete, get, patch, post};
use engine::Engine;
use tokio::sync::watch;

use crate::app::App;
use crate::diagnosis::doctor;
use crate::http::response::ApiError;

/// Returns the API router for `engine`. Its handlers block, so serve it with [`crate::Server`]. Event streams end when
/// `stopping` becomes true.
pub fn router(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Router {
    api(App::new(engine, stopping))
}

/// Returns every path of the API with its handlers. A test compares this list with the OpenAPI document.
pub(crate) fn paths() -> Vec<(&'static str, MethodRouter<App>)> {
    let mut handlers = vec![
        (path::OPENAPI, get(handlers::openapi)),
        (path::VERSION, get(handlers::version)),
        (path::STATUS, get(handlers::status)),
        (path::TOPOLOGY, get(crate::diagnosis::topology::current)),
        (path::VIEWER_TOKEN, post(viewer::issue_token)),
        (path::NETWORKS, get(handlers::networks).post(handlers::create_network)),
        (path::PRUNE, post(handlers::prune_networks)),
        (
            path::NETWORK,
            get(handlers::network)
                .patch(handlers::update_network)
                .put(handlers::define_network)
                .delete(handlers::remove_network),
        ),
        (path::MOVE_NETWORK, post(handlers::move_network)),
        (path::CONNECT, post(handlers::connect)),
        (path::DISCONNECT, post(handlers::disconnect)),
        (path::CHECK_NETWORK, post(handlers::check_network)),
        (path::CAPTURE, post(crate::diagnosis::capture::start)),
        (path::PEERS, get(handlers::peers)),
        (path::POLICIES, get(policies::list).post(policies::apply)),
        (path::REMOVE_POLICIES, post(policies::remove)),
        (path::HOSTS, get(handlers::hosts)),
        (path::HOST, delete(handlers::remove_host)),
        (path::ENCRYPTION, get(handlers::encryption).put(handlers::set_encryption)),
        (path::ROTATE_KEY, post(handlers::rotate_key)),
        (path::ENDPOINTS, get(handlers::endpoints)),
        (path::ENDPOINT, patch(handlers::update_endpoint)),
        (path::EXPOSE, get(handlers::exposed).post(handlers::expose)),
        (path::NAMES, get(handlers::names)),
        (path::SANDBOXES, get(handlers::sandboxes).post(handlers::create_sandbox)),
        (path::SANDBOX, get(handlers::sandbox).delete(handlers::remove_sandbox)),
        (path::EXITED, post(handlers::sandbox_exited)),
        (path::PARENTS, get(handlers::parents)),
        (path::EVENTS, get(events::stream)),
        (path::CHECK, post(doctor::check)),
        (path::CHECK_PEERS, post(doctor::check_peers)),
        (path::EXPLAIN, post(crate::diagnosis::explain::handle)),
        (path::GC, post(handlers::gc)),
        (path::EXPORT, get(handlers::records)),
        (path::METRICS, get(handlers::metrics)),
        (path::STATS, get(crate::diagnosis::stats::get)),
        (path::CNI, post(cni::call).layer(DefaultBodyLimit::max(api::MAX_PLUGIN_BODY))),
    ];
    handlers.extend(cluster::handlers());
    handlers
}

pub(crate) fn api(app: App) -> Router {
    let mut router = Router::new();
    for (path, handlers) in paths() {
        router = router.route(path, handlers);
    }

    router
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(app)
}

async fn unknown_path(uri: Uri) -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        format!("path {} not found; hint: GET /v1/openapi.json lists all API routes", uri.path()),
    )
}

async fn wrong_method(method: Method, uri: Uri) -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} is not allowed for {}", uri.path()))
}
