//! Reads the names in the Compose projects of Podman's containers, which the DNS server reserves for those projects.
//!
//! Following Podman's events would keep its service running forever. A project is instead listed when one of its
//! containers has started, and again when Podman's files show that the set of containers has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{self, Builder, JoinHandle, ScopedJoinHandle};
use std::time::Duration;

use engine::{Engine, PodmanFiles};
use model::compose::Member;
use model::dns::ProjectNames;
use model::{Container, compose};

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::objects::ContainerSummary;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The most bytes of names for one project, which must fit into the record of an endpoint.
const MAX_BYTES: usize = 8 << 10;

/// Starts a thread that is woken when containers have been `described`, and that stops when the sender is dropped.
pub(super) fn start(engine: Arc<Engine>, client: Client, described: Receiver<()>) -> io::Result<JoinHandle<()>> {
    Builder::new().name("podman-projects".into()).spawn(move || watch(&engine, &client, &described))
}

/// Lists each project in a thread of its own, because Podman holds a list back while any member is locked.
fn watch(engine: &Engine, client: &Client, described: &Receiver<()>) {
    let mut files = PodmanFiles::default();
    let mut outdated = BTreeSet::new();
    thread::scope(|scope| {
        let mut threads: BTreeMap<String, ScopedJoinHandle<'_, io::Result<()>>> = BTreeMap::new();
        loop {
            for (project, thread) in threads.extract_if(.., |_, thread| thread.is_finished()) {
                if let Ok(Err(error)) = thread.join() {
                    tracing::debug!(project, %error, "failed to list a project of Podman; will retry");
                    outdated.insert(project);
                }
            }

            let members = engine.runtimes().podman_project_members();
            let pause = if members.is_empty() { Duration::MAX } else { POLL_INTERVAL };
            let is_changing = files.are_changing();
            outdated.extend(members.into_iter().filter(|(.., is_known)| is_changing || !is_known).map(|it| it.0));

            for project in outdated.clone() {
                let listed = project.clone();
                if !threads.contains_key(&project)
                    && let Ok(thread) = Builder::new().spawn_scoped(scope, move || update(engine, client, &listed))
                {
                    outdated.remove(&project);
                    threads.insert(project, thread);
                }
            }
            if described.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    });
}

/// Records the names in `project` for each of its members.
fn update(engine: &Engine, client: &Client, project: &str) -> io::Result<()> {
    let result = list(client, project);
    let is_late = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    for (other, endpoint, is_known) in engine.runtimes().podman_project_members() {
        // Without the API, earlier names stay reserved, and an empty list ends the wait for the first ones.
        if other == project && (result.is_ok() || !(is_known || is_late)) {
            let names = result.as_ref().cloned().unwrap_or_default();
            engine.runtimes().record_project_names(&endpoint, names).map_err(io::Error::other)?;
        }
    }
    result.map(drop)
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
            // This list may be out of date when it is used. A container keeps its name if it is recreated, and
            // aardvark-dns still knows its ID if it is renamed.
            let holders = names.entry(name.to_ascii_lowercase()).or_default();
            let identities = if name == own { vec![own] } else { vec![own, id] };
            for holder in identities {
                if !holders.iter().any(|other| other == holder) {
                    holders.push(holder.to_owned());
                    bytes += name.len() + holder.len();
                }
            }
            holders.sort();
        }
    }
    Ok(names)
}
