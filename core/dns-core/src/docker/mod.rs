//! Decides what a name means to a Docker container, from what the daemon has read about Docker's containers.
//!
//! A name leads first to the container's own project, then to its neighbors on Docker's networks, and only then to
//! other projects on Trunkline's. Docker's resolver knows no projects, so it gets only the names that are not listed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::dns::{DockerAttachment, DockerContainer};

use crate::scope::{Holders, Lookup, Scope};
use crate::{Client, Domain, Table, reverse};

/// Who answers a query from a Docker container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    /// The directory has these addresses for the name.
    Directory(Vec<IpAddr>),
    /// The name belongs to a container that is stopped or out of reach. It must not lead to another one.
    Absent,
    /// The query is a reverse lookup of one of Docker's addresses.
    Docker,
    /// The name is Trunkline's or a public one.
    NotDocker,
    /// Only Docker's resolver can tell.
    Unknown,
}

/// The result of looking a name up in Trunkline's own records.
#[derive(Debug, Clone, Copy, Default)]
pub struct Records<'a> {
    /// Whether they have addresses for it.
    has_answer: bool,
    /// Its part before one of the client's search domains, if it ends in one.
    searched: Option<&'a str>,
    /// The holders of that part, or else of the whole name.
    holders: Holders,
}

impl<'a> Records<'a> {
    /// Looks up the lowercase `name` for `client`.
    pub fn of(table: &Table, domain: &Domain, name: &'a str, client: Client<'_>) -> Self {
        let scope = Scope::new(table, client);
        let has_answer = !matches!(scope.find(name, domain), Lookup::Foreign | Lookup::Unused { .. });
        let searched = scope.without_search_domain(name);
        Self { has_answer, searched, holders: scope.holders(searched.unwrap_or(name)) }
    }
}

/// The containers among which a name is looked up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Project(String),
    Network(String),
}

/// How far a container is from the client. The fields are in the order of their importance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    is_foreign: bool,
    is_trunkline: bool,
    /// The position of the network among the client's.
    position: usize,
}

/// The kind of container for which a name is kept while it is stopped, from the weakest claim to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reservation {
    /// A member of the client's project that shares no network with it. The client may mean a device instead.
    Unreachable,
    /// A container on one of Docker's own networks that the client is on.
    Neighbor,
    /// A member of the client's project on one of the client's networks.
    Member,
}

/// Docker's containers on this host.
#[derive(Debug, Default)]
pub struct DockerDirectory {
    containers: BTreeMap<String, DockerContainer>,
    /// Container IDs by sandbox.
    by_sandbox: BTreeMap<String, String>,
    /// Container IDs by group, and by lowercase name or IP address.
    by_name: BTreeMap<(Group, String), BTreeSet<String>>,
    is_stale: bool,
}

impl DockerDirectory {
    /// Adds, replaces or removes the container `id`.
    pub fn set(&mut self, id: String, container: Option<DockerContainer>) {
        if let Some(previous) = self.containers.remove(&id) {
            if let Some(sandbox) = &previous.sandbox {
                self.by_sandbox.remove(sandbox);
            }
            for key in keys(&previous) {
                let Some(ids) = self.by_name.get_mut(&key) else { continue };
                ids.remove(&id);
                if ids.is_empty() {
                    self.by_name.remove(&key);
                }
            }
        }

        let Some(container) = container else { return };
        if let Some(sandbox) = &container.sandbox {
            self.by_sandbox.insert(sandbox.clone(), id.clone());
        }
        for key in keys(&container) {
            self.by_name.entry(key).or_default().insert(id.clone());
        }
        self.containers.insert(id, container);
    }

    /// Records that the daemon is down. Containers can then still join the networks of other drivers.
    pub fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Returns the container whose namespace is mounted on the file `sandbox`.
    pub fn container(&self, sandbox: &str) -> Option<&DockerContainer> {
        self.containers.get(self.by_sandbox.get(sandbox)?)
    }

    /// Decides who answers a container's query for the lowercase `name`.
    pub fn owner(&self, sandbox: &str, name: &str, records: Records<'_>) -> Owner {
        let Some(client) = self.container(sandbox) else { return Owner::Unknown };
        let has_swarm = client.networks.iter().any(|network| network.is_swarm);
        let may_be_outdated = self.is_stale && client.networks.iter().any(|network| !network.is_trunkline);

        if let Some(address) = reverse::address(name) {
            let neighbors = self.neighbors(client, &address.to_string());
            // Docker knows only this host's containers, and would give them other names than other hosts see.
            if records.has_answer && neighbors.keys().all(|distance| distance.is_trunkline) {
                return Owner::NotDocker;
            }
            if !neighbors.is_empty() {
                return Owner::Docker;
            }
            return if has_swarm || may_be_outdated { Owner::Unknown } else { Owner::NotDocker };
        }

        let Holders { has_own, has_foreign } = records.holders;
        let is_own_record = records.has_answer && (has_own || !has_foreign);
        if has_foreign && !is_own_record {
            // Resolvers also try `db.home.arpa`, before or after `db`, and the router may have the other one.
            let is_taken = match records.searched {
                Some(short) => self.reservation(client, short).is_some(),
                None => self.is_absent(client, name, Reservation::Unreachable),
            };
            if is_taken {
                return Owner::Absent;
            }
        }

        let link = client.links.get(name);
        let mut found = self.neighbors(client, link.map_or(name, String::as_str));
        // Docker's resolver is right unless it can choose an address on one of Trunkline's networks.
        let is_on_trunkline = records.has_answer || found.keys().any(|distance| distance.is_trunkline);
        if (has_swarm || may_be_outdated) && !is_on_trunkline {
            return Owner::Unknown;
        }

        match found.pop_first() {
            Some((_, addresses)) if link.is_some() => Owner::Directory(addresses),
            Some((Distance { is_foreign: false, is_trunkline: false, .. }, addresses)) => Owner::Directory(addresses),
            // On its own networks, Trunkline also knows the health of replicas, and those on other hosts.
            _ if is_own_record => Owner::NotDocker,
            _ if self.is_absent(client, name, Reservation::Neighbor) => Owner::Absent,
            Some((Distance { is_foreign: false, .. }, addresses)) => Owner::Directory(addresses),
            _ if has_swarm => Owner::Unknown,
            Some((distance, addresses)) if !distance.is_trunkline || !records.has_answer => Owner::Directory(addresses),
            _ if !records.has_answer && may_be_container(client, name) => Owner::Unknown,
            _ => Owner::NotDocker,
        }
    }

    /// Returns the addresses of the running containers that have `name` on the client's networks.
    fn neighbors(&self, client: &DockerContainer, name: &str) -> BTreeMap<Distance, Vec<IpAddr>> {
        let mut found: BTreeMap<Distance, Vec<IpAddr>> = BTreeMap::new();
        for (position, network) in client.networks.iter().enumerate() {
            let mut others = BTreeSet::new();
            for name in std::iter::once(name).chain(without_network(name, network)) {
                others.extend(self.ids(Group::Network(network.name.clone()), name).into_iter().flatten());
            }

            for other in others.into_iter().filter_map(|id| self.containers.get(id)) {
                let is_foreign = client.project.is_none() || other.project != client.project;
                let distance = Distance { is_foreign, is_trunkline: network.is_trunkline, position };
                let shared = other.networks.iter().filter(|other| other.name == network.name);
                for address in shared.flat_map(current_addresses) {
                    found.entry(distance).or_default().push(address);
                }
            }
        }
        found
    }

    /// Returns the strongest reason why `name` must not lead the client to another project.
    fn reservation(&self, client: &DockerContainer, name: &str) -> Option<Reservation> {
        // An alias such as `cloud.example.com` is a public name too.
        if name.contains('.') {
            return None;
        }

        let members = client.project.clone().and_then(|project| self.ids(Group::Project(project), name));
        let mut reservation = members.is_some().then_some(Reservation::Unreachable);
        for network in &client.networks {
            let Some(ids) = self.ids(Group::Network(network.name.clone()), name) else { continue };
            if members.is_some_and(|members| !members.is_disjoint(ids)) {
                return Some(Reservation::Member);
            }
            if !network.is_trunkline {
                reservation = Some(Reservation::Neighbor);
            }
        }
        reservation
    }

    /// Returns whether `name` has at least the reservation `least`, but does not lead to such a container now.
    fn is_absent(&self, client: &DockerContainer, name: &str, least: Reservation) -> bool {
        if let Some(target) = client.links.get(name) {
            return !name.contains('.') && self.neighbors(client, target).is_empty();
        }

        let Some(reservation) = self.reservation(client, name) else { return false };
        let is_substitute =
            |distance: &Distance| distance.is_foreign && (distance.is_trunkline || reservation == Reservation::Member);
        reservation >= least && self.neighbors(client, name).keys().all(is_substitute)
    }

    fn ids(&self, group: Group, name: &str) -> Option<&BTreeSet<String>> {
        self.by_name.get(&(group, name.to_owned()))
    }
}

fn keys(container: &DockerContainer) -> Vec<(Group, String)> {
    let mut keys = Vec::new();
    for network in &container.networks {
        for address in &network.addresses {
            keys.push((Group::Network(network.name.clone()), address.to_string()));
        }
        for name in &network.names {
            keys.push((Group::Network(network.name.clone()), name.to_ascii_lowercase()));
            if let Some(project) = &container.project {
                keys.push((Group::Project(project.clone()), name.to_ascii_lowercase()));
            }
        }
    }
    keys
}

/// Returns a container's addresses. Docker keeps the one that it started with, even after a DHCP server has moved it.
fn current_addresses(network: &DockerAttachment) -> impl Iterator<Item = IpAddr> {
    network.addresses.iter().map(|address| match network.moved_to {
        Some(current) if address.is_ipv4() => current.into(),
        _ => *address,
    })
}

/// Returns whether `name` could be that of a container that has started too recently to be listed.
fn may_be_container(client: &DockerContainer, name: &str) -> bool {
    !name.contains('.') || client.networks.iter().any(|network| without_network(name, network).is_some())
}

/// Returns the first part of `NAME.NETWORK`.
fn without_network<'n>(name: &'n str, network: &DockerAttachment) -> Option<&'n str> {
    name.strip_suffix(&network.name.to_ascii_lowercase())?.strip_suffix('.')
}

#[cfg(test)]
mod tests;
