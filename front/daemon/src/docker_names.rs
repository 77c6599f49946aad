//! Docker's containers by their names. Before moby#50586 Docker tells its plugins no container's name, and it never
//! tells aliases, such as the names of Compose's services. So Docker is asked for both once the container runs.

use crate::Error;
use engine::{Engine, News};
use model::EngineKind::Docker;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// How long Docker may take for a part of its answer: it waits for a container that is being started.
const PATIENCE: Duration = Duration::from_secs(10);

/// A container is in Docker's list a moment after its endpoint's link is made. Docker may also be away.
const SOON: Duration = Duration::from_millis(50);
const LATEST: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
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
    networks: BTreeMap<String, OnNetwork>,
}

#[derive(Deserialize)]
struct OnNetwork {
    #[serde(rename = "EndpointID")]
    endpoint: String,
    /// Docker writes null for none.
    #[serde(rename = "Aliases")]
    aliases: Option<Vec<String>>,
}

/// Starts the thread that names the containers of the Docker behind this socket. It ends with the engine.
pub(crate) fn start(engine: Arc<Engine>, socket: PathBuf) -> Result<JoinHandle<()>, Error> {
    let (_, mut news) = engine.follow_events(None);
    let work = move || {
        let (mut named, mut pause, mut complained) = (BTreeSet::new(), SOON, false);
        loop {
            let here: BTreeSet<String> = engine.endpoints_of(Docker).into_iter().collect();
            named.retain(|endpoint| here.contains(endpoint));
            let open: BTreeSet<&str> = here.iter().filter(|e| !named.contains(*e)).map(String::as_str).collect();
            match if open.is_empty() { Ok(BTreeSet::new()) } else { name(&engine, &socket, &open) } {
                Ok(done) => {
                    complained = false;
                    named.extend(done);
                }
                Err(reason) if !complained => {
                    complained = true;
                    tracing::warn!(socket = %socket.display(), reason, "failed to get container names from Docker");
                }
                Err(_) => {}
            }
            pause = if here.len() == named.len() { LATEST } else { (pause * 2).min(LATEST) };
            let until = Instant::now() + pause;
            loop {
                match news.next(until.saturating_duration_since(Instant::now())) {
                    News::Event(event) if event.object == "endpoint" && event.action == "connect" => {
                        pause = SOON;
                        break;
                    }
                    News::Event(_) => {}
                    News::Nothing => {
                        // Containers are renamed, too.
                        if pause == LATEST {
                            named.clear();
                        }
                        break;
                    }
                    News::Behind => news = engine.follow_events(None).1,
                    News::End => return,
                }
            }
        }
    };
    let started = thread::Builder::new().name("docker-names".into()).spawn(work);
    started.map_err(|source| Error::Server { operation: "start the Docker container name watcher", source })
}

/// Names those of these endpoints whose containers Docker has in its list; which they are.
fn name(engine: &Engine, socket: &Path, open: &BTreeSet<&str>) -> Result<BTreeSet<String>, String> {
    let mut named = BTreeSet::new();
    let listed: Vec<Listed> = ask(socket, "/containers/json")?;
    let has = |listed: &&Listed| listed.network_settings.networks.values().any(|n| open.contains(&*n.endpoint));
    for Listed { id, .. } in listed.iter().filter(has) {
        let container: Container = ask(socket, &format!("/containers/{id}/json"))?;
        for on in container.network_settings.networks.into_values().filter(|on| open.contains(&*on.endpoint)) {
            // Docker adds the beginning of the identifier, which nobody types.
            let mut names: Vec<String> = on.aliases.into_iter().flatten().filter(|a| !id.starts_with(a)).collect();
            names.push(container.name.trim_start_matches('/').to_owned());
            engine.name_endpoint(Docker, &on.endpoint, &names).map_err(|error| error.to_string())?;
            named.insert(on.endpoint);
        }
    }
    Ok(named)
}

fn ask<T: DeserializeOwned>(socket: &Path, path: &str) -> Result<T, String> {
    let answer = api::get(socket, path, PATIENCE).map_err(|error| error.to_string())?;
    serde_json::from_slice(&answer).map_err(|error| format!("{path}: {error}"))
}
