//! Reads the names and projects of Docker's containers on the networks of all drivers, for the DNS server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use engine::BoundNetwork;
use model::compose::Member;
use model::dns::{DockerAttachment, DockerContainer};

use crate::runtimes::docker::aliases::{Aliases, Source};
use crate::runtimes::docker::names::DockerNames;
use crate::runtimes::docker::objects::{ContainerDetails, Event};
use crate::runtimes::docker::{objects, starting};

/// The length of a Swarm network's ID. Those of local networks have 64 characters.
const SWARM_ID_LENGTH: usize = 25;

/// Tracks which containers the engine must be told about.
#[derive(Default)]
pub(super) struct Directory {
    /// The IDs of the containers to inspect.
    queued: BTreeSet<String>,
    /// The IDs of the containers that Compose has just created. It creates all of a project's before it starts any.
    created: BTreeSet<String>,
    /// The IDs of the containers that the engine has.
    published: BTreeSet<String>,
}

impl Directory {
    pub(super) fn queue(&mut self, id: &str) {
        self.queued.insert(id.to_owned());
    }

    /// Queues the containers that the engine has, because events may have been missed.
    pub(super) fn queue_published(&mut self) {
        self.queued.extend(self.published.iter().cloned());
    }

    pub(super) fn handle_event(&mut self, Event { object, action, actor, .. }: &Event) {
        match (object.as_str(), action.as_str()) {
            ("container", "rename" | "destroy") if self.published.contains(&actor.id) => self.queue(&actor.id),
            ("container", "create") if Member::of(&actor.attributes).project.is_some() => {
                self.created.insert(actor.id.clone());
            }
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
    pub(super) fn update(&mut self, names: &DockerNames) -> io::Result<()> {
        let client = &names.client;
        let mut found = BTreeMap::new();
        for id in std::mem::take(&mut self.created) {
            // An inspection would wait until the container has started.
            match names.data_root.open().and_then(|containers| containers.read(&id)) {
                Some(details) => {
                    found.insert(id, Some(details));
                }
                None => self.queue(&id),
            }
        }

        let mut result = Ok(());
        for id in std::mem::take(&mut self.queued) {
            let details = match client.container(&id) {
                Ok(details) => Some(details),
                Err(error) if error.kind() == ErrorKind::NotFound && client.socket.exists() => None,
                Err(error) => {
                    self.queue(&id);
                    result = Err(error);
                    continue;
                }
            };
            found.insert(id, details);
        }

        self.publish(names, found, Source::Api).and(result)
    }

    /// Publishes all containers as Docker has saved them, for as long as its API does not respond.
    pub(super) fn update_from_files(&mut self, names: &DockerNames) {
        let Some(containers) = names.data_root.open() else { return };
        let mut found = BTreeMap::new();
        for id in containers.ids() {
            if let Some(details) = containers.read(&id) {
                found.insert(id, Some(details));
            }
        }
        // Only Docker's API can fail.
        let _ = self.publish(names, found, Source::Notes);
    }

    /// Passes containers to the engine, by ID. `None` stands for one that was removed. Failures stay queued.
    fn publish(
        &mut self,
        names: &DockerNames,
        found: BTreeMap<String, Option<ContainerDetails>>,
        source: Source,
    ) -> io::Result<()> {
        if found.is_empty() {
            return Ok(());
        }

        let networks = names.engine.bound_networks();
        let mut changes = BTreeMap::new();
        let mut result = Ok(());
        for (id, details) in found {
            let container = match details.map(|details| describe(names, &details, &networks, source)) {
                Some(Ok(container)) => container,
                Some(Err(error)) => {
                    self.queue(&id);
                    result = Err(error);
                    continue;
                }
                None => None,
            };
            if container.is_some() {
                self.published.insert(id.clone());
            } else {
                self.published.remove(&id);
            }
            changes.insert(id, container);
        }
        names.engine.runtimes().update_docker_directory(changes);
        result
    }
}

/// Returns a container's names, or `None` if it has no network with names.
fn describe(
    names: &DockerNames,
    details: &ContainerDetails,
    own_networks: &[BoundNetwork],
    source: Source,
) -> io::Result<Option<DockerContainer>> {
    let aliases = Aliases::read(names, details, source)?;
    // After a power cut, a stopped container still has its sandbox and its addresses.
    let is_running = details.state.running;

    let mut joined = Vec::from_iter(&details.network_settings.networks);
    joined.retain(|(name, _)| objects::is_user_defined(name));
    // This follows `Endpoint.Less` in libnetwork. An internal network has no gateway.
    joined.sort_by_key(|(_, settings)| (Reverse(settings.gateway_priority), settings.gateway.is_empty()));

    let mut links = BTreeMap::new();
    let mut networks = Vec::new();
    for (name, settings) in joined {
        links.extend(settings.links.iter().map(|link| parse_link(link)));

        // The ID is missing before the first start, and can be outdated while the container is stopped.
        let key = if is_running { &settings.network } else { name };
        // Before version 28, Docker keeps listing an address that the container's sysctls have removed.
        let ipv6 = if details.disables_ipv6() { "" } else { &settings.ipv6 };
        let addresses = [&settings.ipv4, ipv6].into_iter().filter_map(|text| text.parse().ok());
        networks.push(DockerAttachment {
            name: name.clone(),
            is_trunkline: starting::refers_to_any(key, own_networks),
            is_swarm: settings.network.len() == SWARM_ID_LENGTH,
            names: aliases.all_names(name, settings),
            addresses: if is_running { addresses.collect() } else { Vec::new() },
            endpoint: settings.endpoint.clone(),
            moved_to: None,
        });
    }
    if networks.is_empty() {
        return Ok(None);
    }

    let sandbox = match details.network_settings.sandbox_key.rsplit_once('/') {
        Some((_, file)) if is_running => Some(file.to_owned()),
        _ => None,
    };
    let project = aliases.member().project.map(str::to_owned);
    Ok(Some(DockerContainer { sandbox, project, dns_servers: details.host_config.dns.clone(), links, networks }))
}

/// Returns the alias and the target of a link, which has the form `NAME`, `NAME:ALIAS` or `/NAME:/PARENT/ALIAS`.
fn parse_link(link: &str) -> (String, String) {
    let (target, alias) = link.split_once(':').unwrap_or((link, link));
    let alias = alias.rsplit('/').next().unwrap_or(alias);
    (alias.to_ascii_lowercase(), target.trim_start_matches('/').to_ascii_lowercase())
}
