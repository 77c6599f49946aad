//! Serves the calls to Docker's plugins, which [`crate::runtimes::relay`] passes to the API socket.

mod aliases;
pub(crate) mod client;
pub(crate) mod configuration;
pub(crate) mod describe;
mod directory;
mod events;
mod host_gateway;
mod host_ports;
mod image_labels;
pub(crate) mod inventory;
mod lost;
pub(crate) mod names;
mod notes;
pub(crate) mod objects;
mod open_requests;
pub(crate) mod podman;
mod podman_projects;
mod recreate;
pub(crate) mod socket;
mod starting;
pub(crate) mod status;
pub(crate) mod survey;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::docker::{CONTENT_TYPE, Lookup, Plugin, Session};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, Path as UrlPath};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use engine::Engine;
use model::Runtime;

use crate::Error;
use crate::runtimes::docker::names::DockerNames;

/// The prefix of the plugins' URL paths, which continue with the plugin's name and the method.
pub(crate) const ROUTE: &str = "/docker";

/// Returns the routes of all plugins.
pub(crate) fn routes(engine: Arc<Engine>, names: Option<Arc<DockerNames>>) -> Router {
    let session = Arc::new(Session::default());
    let handler = async move |UrlPath((plugin, method)): UrlPath<(String, String)>, body: Bytes| match Plugin::ALL
        .into_iter()
        .find(|known| known.name() == plugin)
    {
        Some(plugin) => handle(&engine, &session, names.as_deref(), plugin, &format!("/{method}"), &body),
        None => StatusCode::NOT_FOUND.into_response(),
    };
    Router::new()
        .route(&format!("{ROUTE}/{{plugin}}/{{method}}"), post(handler))
        .layer(DefaultBodyLimit::max(api::MAX_PLUGIN_BODY))
}

fn handle(
    engine: &Engine,
    session: &Session,
    names: Option<&DockerNames>,
    plugin: Plugin,
    method: &str,
    body: &[u8],
) -> Response {
    // A Docker that waits for a response is running.
    let _permit = names.map(|names| names.client.permit());
    let lookup = names.map(|names| names as &dyn Lookup);
    // A panic does not poison the engine's locks, so the daemon can keep serving requests.
    let response = catch_unwind(AssertUnwindSafe(|| ::docker::call(engine, session, lookup, plugin, method, body)));
    match response {
        Ok(docker::Response::Body(body)) => {
            (StatusCode::OK, [(header::CONTENT_TYPE, CONTENT_TYPE)], Body::from(body)).into_response()
        }
        Ok(docker::Response::Unknown) => StatusCode::NOT_FOUND.into_response(),
        Err(_) => {
            tracing::error!(plugin = plugin.name(), method, "request handler panicked");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Returns the names of Docker's networks that use a Trunkline driver, by ID, or `None` if Docker does not respond.
pub(crate) fn plugin_networks(socket: &Path) -> Option<BTreeMap<String, objects::NetworkSummary>> {
    let mut networks = client::Client::new(Runtime::Docker, socket.to_owned()).networks().ok()?;
    networks.retain(|network| network.scope == "local" && network.driver.starts_with("trunkline-"));
    Some(networks.into_iter().map(|network| (network.id.clone(), network)).collect())
}

/// Starts looking up names through Docker's API `socket`. The lookups stop when the [`watch::Watcher`] is dropped.
pub(crate) fn start_names(
    engine: Arc<Engine>,
    socket: PathBuf,
    state_dir: &Path,
) -> Result<(Arc<DockerNames>, watch::Watcher), Error> {
    host_gateway::publish(&engine);
    let (names, messages) = DockerNames::new(engine, socket, state_dir);
    let names = Arc::new(names);
    let watcher = watch::Watcher::start(Arc::clone(&names), messages)
        .map_err(|source| Error::Server { operation: "start the Docker name watcher", source })?;
    Ok((names, watcher))
}
