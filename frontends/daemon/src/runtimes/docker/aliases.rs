//! Decides which aliases a Docker container has on a network, which are not always those that Compose gave to Docker.
//!
//! Compose gives a hook the aliases of its service, although the hook serves nothing. And when it recreates one of a
//! project's networks, Compose 5.5 connects the containers to the new one without any aliases.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use model::compose::{self, Member};

use crate::runtimes::docker::names::DockerNames;
use crate::runtimes::docker::objects::{ContainerDetails, EndpointSettings};
use crate::runtimes::docker::{image_labels, objects};

/// Where the facts about a container's image and networks come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// Docker's API, whose answers are saved.
    Api,
    /// Only the saved answers, because Docker serves no API while it boots.
    Notes,
}

/// A container, and what is needed to correct its aliases.
pub(super) struct Aliases<'a> {
    container: &'a ContainerDetails,
    /// Its labels, with those of its image marked.
    labels: BTreeMap<String, String>,
    /// The networks of its own project on which it lacks its service's name.
    unnamed_on: Vec<String>,
}

impl<'a> Aliases<'a> {
    pub(super) fn read(names: &DockerNames, container: &'a ContainerDetails, source: Source) -> io::Result<Self> {
        let mut aliases = Self { container, labels: BTreeMap::new(), unnamed_on: Vec::new() };
        if Member::of(&container.config.labels).project.is_none() {
            return Ok(aliases);
        }

        let inherited = match source {
            Source::Api => names.inherited_labels.read(&names.client, container)?,
            Source::Notes => names.inherited_labels.get(&container.id),
        };
        aliases.labels = image_labels::marked(container, inherited);
        aliases.unnamed_on = aliases.find_unnamed(names, source)?;
        Ok(aliases)
    }

    pub(super) fn member(&self) -> Member<'_> {
        Member::of(&self.labels)
    }

    /// Returns the aliases of the container's endpoint on `network`, without the short ID and the hostname that older
    /// versions of Docker add.
    ///
    /// The user may have given the hostname as an alias too. It therefore stays if it would not resolve otherwise, or
    /// if it is the service's name.
    pub(super) fn of_endpoint(&self, network: &str, settings: &EndpointSettings) -> Vec<String> {
        let hostname = self.container.config.hostname.as_str();
        let is_service = Member::of(&self.container.config.labels).service == Some(hostname);
        let needs_alias = is_service || hostname.contains('.') || self.container.has_borrowed_hostname();

        let mut aliases = self.corrected(network, settings);
        aliases.retain(|alias| !self.container.is_short_id(alias));
        if settings.dns_names.is_empty() && !needs_alias {
            aliases.retain(|alias| alias != hostname);
        }
        aliases
    }

    /// Returns all names to which the container answers on `network`.
    pub(super) fn all_names(&self, network: &str, settings: &EndpointSettings) -> Vec<String> {
        let container = self.container;
        let aliases = self.corrected(network, settings);

        // Docker's list repeats the aliases, and adds the short ID and the hostname.
        let mut names = settings.dns_names.clone();
        names.retain(|name| !settings.aliases.contains(name) || container.is_short_id(name));
        if container.has_borrowed_hostname() {
            names.retain(|name| *name != container.config.hostname);
        }

        names.extend(aliases);
        names.push(container.name.trim_start_matches('/').to_owned());
        names.sort();
        names.dedup();
        names
    }

    fn corrected(&self, network: &str, settings: &EndpointSettings) -> Vec<String> {
        let member = self.member();
        if member.is_hook() {
            return Vec::new();
        }

        let mut aliases = settings.aliases.clone();
        if self.unnamed_on.iter().any(|name| name == network) {
            aliases.extend(member.service.map(str::to_owned));
        }
        aliases
    }

    /// Returns the networks of a replica's own project on which Docker does not have its service's name.
    fn find_unnamed(&self, names: &DockerNames, source: Source) -> io::Result<Vec<String>> {
        let member = self.member();
        let Some((project, service)) = member.served().filter(|_| member.is_replica()) else { return Ok(Vec::new()) };

        let mut candidates = Vec::new();
        for (network, settings) in &self.container.network_settings.networks {
            if objects::is_user_defined(network) && settings.aliases.iter().all(|alias| alias != service) {
                candidates.push(network.clone());
            }
        }
        if candidates.is_empty() {
            return Ok(candidates);
        }

        let id = &self.container.id;
        let noted = names.project_networks.get(id).unwrap_or_default();
        if source == Source::Notes {
            candidates.retain(|network| noted.contains(network));
            return Ok(candidates);
        }

        let mut unnamed = Vec::new();
        for network in candidates {
            match names.client.network(&network) {
                Ok(found) if found.labels.get(compose::PROJECT).is_some_and(|owner| owner == project) => {
                    unnamed.push(network);
                }
                // A stopped container can outlast its network.
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        if unnamed != noted {
            names.project_networks.put(id, &unnamed);
        }
        Ok(unnamed)
    }
}
