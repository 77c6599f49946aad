//! Answers the queries of `explain` about this host. They can come from any host of the cluster.

use std::collections::BTreeMap;
use std::io;

use axum::http::StatusCode;
use explain::observation::Space;
use explain::query::{Action, Answer, Query, ResolverConfig};
use kernel::{Namespace, Netns};
use parking_lot::Mutex;
use probe::path::Watch;
use tokio::sync::Semaphore;

use super::namespaces::Namespaces;
use super::runtimes;
use crate::app::{App, remote};
use crate::http::response::ApiError;

/// The most watches that run at once.
const MAX_WATCHES: usize = 16;
/// The most namespaces or traced packets in one watch.
const MAX_WATCHED: usize = 32;

/// The watches that have not been collected, by ID.
static WATCHES: Mutex<BTreeMap<u64, Watch>> = Mutex::new(BTreeMap::new());
/// Limits the queries that run at once.
static QUERIES: Semaphore = Semaphore::const_new(32);

impl remote::Query for Query {
    const NAME: &'static str = "explain";
    type Response = Answer;

    fn handle(self, app: &App, _: &mut remote::Incoming<'_>) -> Result<Answer, ApiError> {
        let _permit =
            QUERIES.try_acquire().map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, busy().to_string()))?;
        Ok(answer(app, &self).unwrap_or_else(|error| Answer::Failed(error.to_string())))
    }
}

fn busy() -> io::Error {
    io::Error::other("too many paths are being explained on the host")
}

fn answer(app: &App, query: &Query) -> io::Result<Answer> {
    let namespaces = |wanted: &[Space]| Namespaces::of(&app.engine, wanted);
    match query {
        Query::Watch { id, spaces, protocol, mark, traced, group } => {
            if spaces.len().max(traced.len()) > MAX_WATCHED {
                return Err(io::Error::other("the containers are connected to too many networks"));
            }
            WATCHES.lock().retain(|_, watch| !watch.is_expired());
            if WATCHES.lock().len() >= MAX_WATCHES {
                return Err(busy());
            }

            // A namespace that no longer exists is a finding, not an error.
            let known = namespaces(spaces);
            let mut opened = Vec::new();
            for space in spaces {
                if let Ok(namespace) = open(app, &known, space) {
                    opened.push((space.clone(), namespace));
                }
            }

            let watch = Watch::start(opened, *protocol, *mark, traced, *group)?;
            WATCHES.lock().insert(*id, watch);
            Ok(Answer::Done)
        }
        Query::Collect(id) => {
            let watch = WATCHES.lock().remove(id);
            let mut states =
                watch.and_then(Watch::finish).ok_or_else(|| io::Error::other("the observation was interrupted"))?;

            let known = Namespaces::remembered();
            for (space, state) in &mut states {
                state.leases = known.leases(space);
            }
            Ok(Answer::States(states))
        }
        Query::Locate(address) => {
            let known = namespaces(&[]);
            for space in known.containers() {
                let Ok(namespace) = known.open(&space) else { continue };
                if probe::path::has_address(&namespace, *address).unwrap_or(false) {
                    return Ok(Answer::Owner(Some(space)));
                }
            }
            Ok(Answer::Owner(None))
        }
        Query::Containers(selector) => {
            Ok(runtimes::containers(app, selector).map_or_else(Answer::RuntimeSilent, Answer::Containers))
        }
        Query::In(space, action) => {
            let namespace = open(app, &namespaces(std::slice::from_ref(space)), space)?;
            let mut answer = probe::path::act_with_dns(&namespace, dns_namespace(app, action).as_ref(), action)?;
            if let Answer::Resolver(config) = &mut answer {
                add_own_forwarders(app, &namespace, config);
            }
            Ok(answer)
        }
    }
}

/// Opens the namespace of the DNS server on the network on which `action` simulates a request.
fn dns_namespace(app: &App, action: &Action) -> Option<Namespace> {
    let Action::Simulate { network: network @ Some(_), .. } = action else { return None };
    let (_, netns) = app.engine.dns_listeners().into_iter().find(|(listener, _)| listener.network == *network)?;
    let (Netns::Overlay(file) | Netns::Sandbox(file)) = netns else { return None };
    Namespace::open(&file.path, Some(file.id.inode)).ok()
}

fn open(app: &App, known: &Namespaces, space: &Space) -> io::Result<Namespace> {
    match space {
        Space::Unmanaged(runtime, name) => runtimes::open(app, *runtime, name),
        _ => known.open(space),
    }
}

/// Adds a container's `--dns` servers, which Podman and Docker before version 26 do not list in its resolv.conf.
pub(crate) fn add_own_forwarders(app: &App, namespace: &Namespace, config: &mut ResolverConfig) {
    if !config.forwarders.is_empty() {
        return;
    }

    let sandbox = namespace.path().and_then(|path| path.file_name()?.to_str());
    let servers = match sandbox.and_then(|sandbox| app.engine.docker_container(sandbox)) {
        Some(container) => container.dns_servers.iter().filter_map(|server| server.parse().ok()).collect(),
        None => app.engine.chosen_podman_servers(namespace.inode()),
    };
    config.forwarders = servers.into_iter().map(|server| (server, false)).collect();
    config.has_own_forwarders = !config.forwarders.is_empty();
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn watch_from_an_older_or_newer_host_is_readable() {
        let watch = json!({"Watch": {"id": 1, "spaces": [], "protocol": "udp", "mark": 1, "traced": [], "new": 1}});
        assert!(matches!(from_value(watch).unwrap(), Query::Watch { group: None, .. }));
    }
}
