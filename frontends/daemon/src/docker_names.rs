//! Looks up container names and aliases for DNS through the Docker API.
//!
//! Docker did not pass container names to plugins before moby#50586, and it never passes aliases such as Compose
//! service names. The daemon therefore queries both once the container is running.

use crate::Error;
use engine::{Engine, RecvResult};
use model::Runtime::Docker;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Read timeout for the Docker API, which blocks while a container is starting.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Initial retry delay. Docker lists a container only shortly after its endpoint has been created.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum retry delay, which is also the interval for detecting renamed containers.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerSummary {
    id: String,
    network_settings: Networks,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    name: String,
    network_settings: Networks,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Networks {
    networks: BTreeMap<String, EndpointSettings>,
}

#[derive(Deserialize)]
struct EndpointSettings {
    #[serde(rename = "EndpointID")]
    endpoint: String,
    /// Docker sends `null` if there are no aliases.
    #[serde(rename = "Aliases")]
    aliases: Option<Vec<String>>,
}

/// Starts a thread that copies container names from Docker to their endpoints. It exits when the engine stops.
pub(crate) fn start(engine: Arc<Engine>, socket: PathBuf) -> Result<JoinHandle<()>, Error> {
    let (_, mut events) = engine.subscribe_events(None);
    let work = move || {
        let (mut named, mut backoff, mut warned) = (BTreeSet::new(), MIN_BACKOFF, false);
        loop {
            let endpoints: BTreeSet<String> = engine.endpoints_of(Docker).into_iter().collect();
            named.retain(|endpoint| endpoints.contains(endpoint));
            let pending: BTreeSet<&str> =
                endpoints.iter().filter(|e| !named.contains(*e)).map(String::as_str).collect();
            match if pending.is_empty() { Ok(BTreeSet::new()) } else { update_names(&engine, &socket, &pending) } {
                Ok(done) => {
                    warned = false;
                    named.extend(done);
                }
                Err(reason) if !warned => {
                    warned = true;
                    tracing::warn!(socket = %socket.display(), reason, "failed to get container names from Docker");
                }
                Err(_) => {}
            }
            backoff = if endpoints.len() == named.len() { MAX_BACKOFF } else { (backoff * 2).min(MAX_BACKOFF) };
            let deadline = Instant::now() + backoff;
            loop {
                match events.next(deadline.saturating_duration_since(Instant::now())) {
                    RecvResult::Event(event) if event.object == "endpoint" && event.action == "connect" => {
                        backoff = MIN_BACKOFF;
                        break;
                    }
                    RecvResult::Event(_) => {}
                    RecvResult::Timeout => {
                        // Refresh all names periodically, because containers can be renamed.
                        if backoff == MAX_BACKOFF {
                            named.clear();
                        }
                        break;
                    }
                    RecvResult::Lagged => events = engine.subscribe_events(None).1,
                    RecvResult::Closed => return,
                }
            }
        }
    };
    let started = thread::Builder::new().name("docker-names".into()).spawn(work);
    started.map_err(|source| Error::Server { operation: "start the Docker container name watcher", source })
}

/// Sets the names of the `pending` endpoints whose containers Docker lists. Returns the IDs of the updated endpoints.
fn update_names(engine: &Engine, socket: &Path, pending: &BTreeSet<&str>) -> Result<BTreeSet<String>, String> {
    let mut named = BTreeSet::new();
    let listed: Vec<ContainerSummary> = get_json(socket, "/containers/json")?;
    let is_pending =
        |listed: &&ContainerSummary| listed.network_settings.networks.values().any(|n| pending.contains(&*n.endpoint));
    for ContainerSummary { id, .. } in listed.iter().filter(is_pending) {
        let container: Container = get_json(socket, &format!("/containers/{id}/json"))?;
        for settings in
            container.network_settings.networks.into_values().filter(|settings| pending.contains(&*settings.endpoint))
        {
            // Skip the short container ID, which Docker adds as an alias.
            let mut names: Vec<String> =
                settings.aliases.into_iter().flatten().filter(|a| !id.starts_with(a)).collect();
            names.push(container.name.trim_start_matches('/').to_owned());
            engine.name_endpoint(Docker, &settings.endpoint, &names).map_err(|error| error.to_string())?;
            named.insert(settings.endpoint);
        }
    }
    Ok(named)
}

fn get_json<T: DeserializeOwned>(socket: &Path, path: &str) -> Result<T, String> {
    let body = api::get(socket, path, READ_TIMEOUT).map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|error| format!("{path}: {error}"))
}
