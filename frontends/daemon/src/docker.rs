//! Serves each Docker plugin on a separate socket, which is inherited from systemd or created in Docker's plugin
//! directory.

mod client;
mod configuration;
mod directory;
pub(crate) mod names;
mod objects;
pub(crate) mod podman;
mod starting;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::os::unix::net::UnixListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::docker::{CONTENT_TYPE, Lookup, Plugin, Session};
use axum::Router;
use axum::body::Body;
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use engine::Engine;

use crate::Error;
use crate::app::App;
use crate::docker::names::DockerNames;
use crate::listen::{self, Socket, SocketFile};

/// The plugins' listening sockets.
pub(crate) type Sockets = BTreeMap<Plugin, UnixListener>;

/// Binds a socket in `directory` for each plugin that did not inherit one. Returns all sockets, and the files to remove
/// on shutdown.
pub(crate) fn sockets(directory: &Path, inherited: Sockets) -> Result<(Sockets, Vec<SocketFile>), Error> {
    let mut all = inherited;
    let mut files = Vec::new();
    for plugin in Plugin::ALL {
        if all.contains_key(&plugin) {
            continue;
        }

        let Socket { listener, file } =
            listen::bind(&directory.join(format!("{}.sock", plugin.name())), listen::GROUP_MODE)?;
        all.insert(plugin, listener);
        if let Some(file) = file {
            files.push(file);
        }
    }
    Ok((all, files))
}

/// Returns the router for one plugin. Docker's plugin protocol uses only POST.
pub(crate) fn router(app: App, session: Arc<Session>, names: Option<Arc<DockerNames>>, plugin: Plugin) -> Router {
    let handler = async move |State(app): State<App>, method: Method, uri: Uri, body| {
        handle(&app, &session, names.as_deref(), plugin, &method, &uri, body)
    };
    Router::new().fallback(handler).layer(DefaultBodyLimit::max(api::MAX_BODY)).with_state(app)
}

fn handle(
    app: &App,
    session: &Session,
    names: Option<&DockerNames>,
    plugin: Plugin,
    method: &Method,
    uri: &Uri,
    body: Result<axum::body::Bytes, BytesRejection>,
) -> Response {
    if method != Method::POST {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    let body = match body {
        Ok(body) => body,
        Err(error) => return (error.status(), error.body_text()).into_response(),
    };

    let lookup = names.map(|names| names as &dyn Lookup);
    // A panic does not poison the engine's locks, so the daemon can keep serving requests.
    let response =
        catch_unwind(AssertUnwindSafe(|| ::docker::call(&app.engine, session, lookup, plugin, uri.path(), &body)));
    match response {
        Ok(docker::Response::Body(body)) => {
            (StatusCode::OK, [(header::CONTENT_TYPE, CONTENT_TYPE)], Body::from(body)).into_response()
        }
        Ok(docker::Response::Unknown) => StatusCode::NOT_FOUND.into_response(),
        Err(_) => {
            tracing::error!(plugin = plugin.name(), method = uri.path(), "request handler panicked");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Returns the names of Docker's networks that use a Trunkline driver, by ID. Returns none if Docker does not respond.
pub(crate) fn plugin_networks(socket: &Path) -> BTreeMap<String, String> {
    // dockerd keeps `docker.pid` next to its socket while it runs. Connecting would start a Docker that is stopped.
    if !socket.with_extension("pid").exists() {
        return BTreeMap::new();
    }

    let mut networks = client::Client::new(socket.to_owned()).networks().unwrap_or_default();
    networks.retain(|network| network.scope == "local" && network.driver.starts_with("trunkline-"));
    networks.into_iter().map(|network| (network.id, network.name)).collect()
}

/// Starts looking up names through Docker's API `socket`. The lookups stop when the [`watch::Watcher`] is dropped.
pub(crate) fn start_names(
    engine: Arc<Engine>,
    socket: PathBuf,
    state_dir: &Path,
) -> Result<(Arc<DockerNames>, watch::Watcher), Error> {
    let (names, messages) = DockerNames::new(engine, socket, state_dir);
    let names = Arc::new(names);
    let watcher = watch::Watcher::start(Arc::clone(&names), messages)
        .map_err(|source| Error::Server { operation: "start the Docker name watcher", source })?;
    Ok((names, watcher))
}
