//! Reads the names that Docker's resolver has on the networks of all drivers, so that the DNS server need not ask it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use engine::{BoundContainer, Engine};
use model::dns::{DockerAttachment, DockerContainer};

use crate::docker::client::Client;
use crate::docker::objects::{self, ContainerDetails, Event};

/// The length of a Swarm network's ID. Those of local networks have 64 characters.
const SWARM_ID_LENGTH: usize = 25;

/// Tracks which containers the engine must be told about.
#[derive(Default)]
pub(super) struct Directory {
    /// The IDs of the containers to inspect.
    queued: BTreeSet<String>,
    /// The IDs of the containers that the engine has.
    published: BTreeSet<String>,
}

impl Directory {
    pub(super) fn queue(&mut self, id: &str) {
        self.queued.insert(id.to_owned());
    }

    pub(super) fn handle_event(&mut self, Event { object, action, actor, .. }: &Event) {
        match (object.as_str(), action.as_str()) {
            ("container", "rename" | "destroy") if self.published.contains(&actor.id) => self.queue(&actor.id),
            ("network", "connect" | "disconnect") => {
                if actor.attributes.get("name").is_some_and(|name| objects::is_user_defined(name))
                    && let Some(id) = actor.attributes.get("container")
                {
                    self.queue(id);
                }
            }
            _ => {}
        }
    }

    /// Publishes the queued containers together, so that none is listed before its neighbors. Failures stay queued.
    pub(super) fn update(&mut self, engine: &Engine, client: &Client) -> io::Result<()> {
        if self.queued.is_empty() {
            return Ok(());
        }

        let endpoints = engine.bound_containers();
        let mut changes = BTreeMap::new();
        let mut result = Ok(());
        for id in std::mem::take(&mut self.queued) {
            let container = match client.container(&id) {
                Ok(details) => describe(&details, &endpoints),
                Err(error) if error.kind() == ErrorKind::NotFound && client.socket.exists() => None,
                Err(error) => {
                    self.queue(&id);
                    result = Err(error);
                    None
                }
            };

            if container.is_some() {
                self.published.insert(id.clone());
            } else {
                self.published.remove(&id);
            }
            changes.insert(id, container);
        }

        engine.update_docker_directory(changes);
        result
    }

    /// Withdraws all containers, because their changes are no longer seen.
    pub(super) fn clear(&mut self, engine: &Engine) {
        let Self { published, .. } = std::mem::take(self);
        if !published.is_empty() {
            engine.update_docker_directory(published.into_iter().map(|id| (id, None)).collect());
        }
    }
}

/// Returns a container's names, or `None` if it is not running on a network that has names.
fn describe(details: &ContainerDetails, endpoints: &BTreeMap<String, BoundContainer>) -> Option<DockerContainer> {
    let mut links = Vec::new();
    let mut networks = Vec::new();
    for (name, settings) in &details.network_settings.networks {
        if settings.endpoint.is_empty() || !objects::is_user_defined(name) {
            continue;
        }

        // A link has the form `NAME`, `NAME:ALIAS` or `/NAME:/PARENT/ALIAS`.
        links.extend(settings.links.iter().filter_map(|link| link.rsplit([':', '/']).next()).map(str::to_owned));
        let mut names: BTreeSet<String> = settings.aliases.iter().chain(&settings.dns_names).cloned().collect();
        names.insert(details.name.trim_start_matches('/').to_owned());
        networks.push(DockerAttachment {
            id: settings.network.clone(),
            name: name.clone(),
            is_trunkline: endpoints.contains_key(&settings.endpoint),
            is_swarm: settings.network.len() == SWARM_ID_LENGTH,
            names: names.into_iter().collect(),
            addresses: [&settings.ipv4, &settings.ipv6].into_iter().filter_map(|text| text.parse().ok()).collect(),
            endpoint: settings.endpoint.clone(),
            moved_to: None,
        });
    }
    if networks.is_empty() {
        return None;
    }

    let (_, sandbox) = details.network_settings.sandbox_key.rsplit_once('/')?;
    let dns_servers = details.host_config.dns.clone();
    Some(DockerContainer { sandbox: sandbox.to_owned(), dns_servers, links, networks })
}
