//! Reads the names in the Compose projects of Podman's containers, which the DNS server reserves for those projects.
//!
//! Following Podman's events would keep its service running forever. A project is instead listed when one of its
//! containers has started, and again when Podman's files show that the set of containers has changed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use engine::Engine;
use model::compose::Member;
use model::dns::ProjectNames;
use model::{Container, compose};

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::objects::ContainerSummary;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to keep listing after a change, because Podman writes its files before it lists the container.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The most bytes of names for one project, which must fit into the record of an endpoint.
const MAX_BYTES: usize = 8 << 10;

/// Starts a thread that is woken when containers have been `described`, and that stops when the sender is dropped.
pub(super) fn start(engine: Arc<Engine>, client: Client, described: Receiver<()>) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("podman-projects".into()).spawn(move || watch(&engine, &client, &described))
}

fn watch(engine: &Engine, client: &Client, described: &Receiver<()>) {
    let mut seen = None;
    let mut settled = Instant::now() + SETTLE_TIME;
    loop {
        let mut members = engine.runtimes().podman_project_members();
        let pause = if members.is_empty() { Duration::MAX } else { POLL_INTERVAL };
        let modified = engine::podman_containers_modified();
        if std::mem::replace(&mut seen, modified) != modified {
            settled = Instant::now() + SETTLE_TIME;
        }
        // The queries of a container without its project's names are waiting, so it comes first.
        members.sort_by_key(|(_, _, is_known)| *is_known);
        members.retain(|(_, _, is_known)| !is_known || Instant::now() < settled);

        let mut listed = BTreeMap::new();
        for (project, endpoint, is_known) in members {
            let result = listed.entry(project).or_insert_with_key(|project| list(client, project));
            if let Err(error) = result {
                tracing::debug!(%error, "failed to list a project of Podman; will retry");
                settled = Instant::now() + SETTLE_TIME;
                // Without a response, the other projects would only delay a shutdown.
                if error.kind() == ErrorKind::WouldBlock {
                    break;
                }
            }
            // Without the API, earlier names stay reserved, and an empty list ends the wait for the first ones.
            if (result.is_ok() || !is_known)
                && let Err(error) =
                    engine.runtimes().record_project_names(&endpoint, result.as_ref().cloned().unwrap_or_default())
            {
                tracing::debug!(%error, "failed to record the names in a project of Podman");
            }
        }

        if described.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Returns the aliases and names of the containers in `project`, including those that have never started.
fn list(client: &Client, project: &str) -> io::Result<ProjectNames> {
    let mut names = ProjectNames::new();
    // A valid name needs no escaping.
    let Some(project) = Container::field(project) else { return Ok(names) };
    let filter = format!("%7B%22label%22:%5B%22{}%3D{project}%22%5D%7D", compose::PROJECT);
    let containers: Vec<ContainerSummary> = client.get(&format!("/containers/json?all=true&filters={filter}"))?;

    let mut bytes = 0;
    for container in &containers {
        let Some((own, id)) = container.name().zip(container.id.get(..12)) else { continue };
        // A hook has the aliases of its service, but does not answer to them.
        if Member::of(&container.labels).is_hook() {
            continue;
        }
        let aliases = container.network_settings.networks.values().flat_map(|settings| &settings.aliases);
        for name in aliases.map(String::as_str).chain([own]) {
            // An alias such as `cloud.example.com` is a public name too, and an ID is unique anyway.
            if name.contains('.') || name == id || bytes > MAX_BYTES {
                continue;
            }
            // aardvark-dns does not learn of `podman rename`, so an alias leads to the container's ID.
            let holder = if name == own { own } else { id };
            let holders = names.entry(name.to_ascii_lowercase()).or_default();
            if !holders.iter().any(|other| other == holder) {
                holders.push(holder.to_owned());
                holders.sort();
                bytes += name.len() + holder.len();
            }
        }
    }
    Ok(names)
}
