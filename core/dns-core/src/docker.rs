//! Predicts which names Docker's resolver has for a container, from what the daemon has read in Docker's API.
//!
//! Docker forwards a query for any other name, so asking it is slow and reveals the name to an upstream server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use model::dns::{DockerAttachment, DockerContainer};

use crate::{reverse, wire};

/// Who answers a query from a Docker container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The name is Docker's.
    Docker,
    /// The name is Trunkline's or a public one.
    NotDocker,
    /// Only Docker's resolver can tell.
    Unknown,
}

/// Docker's containers on this host.
#[derive(Debug, Default)]
pub struct DockerDirectory {
    containers: BTreeMap<String, DockerContainer>,
    /// Container IDs by sandbox.
    by_sandbox: BTreeMap<String, String>,
    /// Container IDs by network ID, and by lowercase name or IP address.
    by_name: BTreeMap<(String, String), BTreeSet<String>>,
    is_stale: bool,
}

impl DockerDirectory {
    /// Adds, replaces or removes the container `id`.
    pub fn set(&mut self, id: String, container: Option<DockerContainer>) {
        if let Some(previous) = self.containers.remove(&id) {
            self.by_sandbox.remove(&previous.sandbox);
            for key in previous.networks.iter().flat_map(keys) {
                let Some(ids) = self.by_name.get_mut(&key) else { continue };
                ids.remove(&id);
                if ids.is_empty() {
                    self.by_name.remove(&key);
                }
            }
        }

        let Some(container) = container else { return };
        self.by_sandbox.insert(container.sandbox.clone(), id.clone());
        for key in container.networks.iter().flat_map(keys) {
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

    /// Decides who answers a container's query for the lowercase `name`, for which Trunkline may have an answer.
    pub fn owner(&self, sandbox: &str, name: &str, has_answer: bool) -> Owner {
        let Some(DockerContainer { networks, links, .. }) = self.container(sandbox) else { return Owner::Unknown };
        if networks.iter().any(|network| network.is_swarm || (self.is_stale && !network.is_trunkline)) {
            return Owner::Unknown;
        }
        if let Some(address) = reverse::address(name) {
            let is_listed = networks.iter().any(|network| self.contains(network, &address.to_string()));
            return if is_listed { Owner::Docker } else { Owner::NotDocker };
        }

        // A link has no address unless its target is running.
        let mut may_be_dockers = links.iter().any(|link| link.eq_ignore_ascii_case(name));
        for network in networks {
            let short = without_network(name, network);
            let is_listed = self.contains(network, name) || short.is_some_and(|short| self.contains(network, short));
            if has_answer {
                // On its own networks, Trunkline also knows the health of replicas, and those on other hosts.
                may_be_dockers |= is_listed && !network.is_trunkline;
            } else if is_listed {
                return Owner::Docker;
            } else {
                // The container may have started too recently to be listed.
                may_be_dockers |= short.is_some() || !name.contains('.');
            }
        }
        if may_be_dockers { Owner::Unknown } else { Owner::NotDocker }
    }

    /// Corrects Docker's `response` to a container's query for the lowercase `name`. Docker keeps answering with the
    /// address that a container started with, even after a DHCP server has moved it.
    pub fn correct(&self, sandbox: &str, name: &str, response: Vec<u8>) -> Vec<u8> {
        let moves = self.moves(sandbox, name);
        if moves.is_empty() { response } else { wire::replace_ipv4(&response, |old| moves.get(&old.into()).copied()) }
    }

    /// Returns the old and current addresses of the moved containers that have `name`. An old address alone identifies
    /// no container, because another one may have started with it since.
    fn moves(&self, sandbox: &str, name: &str) -> BTreeMap<IpAddr, Ipv4Addr> {
        let mut moves = BTreeMap::new();
        let Some(DockerContainer { networks, links, .. }) = self.container(sandbox) else { return moves };
        let is_link = links.iter().any(|link| link.eq_ignore_ascii_case(name));

        for network in networks.iter().filter(|network| network.is_trunkline) {
            let named: Vec<&DockerContainer> = if is_link {
                // The directory does not have the targets of links.
                self.containers.values().collect()
            } else {
                let names = std::iter::once(name).chain(without_network(name, network));
                let ids = names.filter_map(|name| self.by_name.get(&(network.id.clone(), name.to_owned()))).flatten();
                ids.filter_map(|id| self.containers.get(id)).collect()
            };

            for other in named.iter().flat_map(|found| &found.networks).filter(|other| other.id == network.id) {
                if let Some(current) = other.moved_to
                    && let Some(old) = other.addresses.iter().find(|address| address.is_ipv4())
                {
                    moves.insert(*old, current);
                }
            }
        }
        moves
    }

    fn contains(&self, network: &DockerAttachment, name: &str) -> bool {
        self.by_name.contains_key(&(network.id.clone(), name.to_owned()))
    }
}

fn keys(network: &DockerAttachment) -> impl Iterator<Item = (String, String)> {
    let names = network.names.iter().map(|name| name.to_ascii_lowercase());
    names.chain(network.addresses.iter().map(ToString::to_string)).map(|name| (network.id.clone(), name))
}

/// Returns the first part of `NAME.NETWORK`.
fn without_network<'n>(name: &'n str, network: &DockerAttachment) -> Option<&'n str> {
    name.strip_suffix(&network.name.to_ascii_lowercase())?.strip_suffix('.')
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, Query};
    use hickory_proto::rr::{RData, RecordType};

    use super::*;

    fn add(directory: &mut DockerDirectory, name: &str, number: u8, networks: &[&str]) {
        let networks = networks.iter().map(|&network| DockerAttachment {
            id: network.into(),
            name: network.into(),
            is_trunkline: network == "app",
            is_swarm: network == "swarm",
            names: vec![name.into(), format!("{name}.Example.org")],
            addresses: vec![[10, 0, 0, number].into()],
            endpoint: String::new(),
            moved_to: None,
        });
        let container = DockerContainer {
            sandbox: name.into(),
            dns_servers: Vec::new(),
            links: vec!["link".into()],
            networks: networks.collect(),
        };
        directory.set(name.into(), Some(container));
    }

    #[test]
    fn only_the_names_of_a_moved_container_get_its_current_address() {
        let mut directory = DockerDirectory::default();
        for (name, number) in [("client", 1), ("web", 2), ("successor", 2)] {
            add(&mut directory, name, number, &["app"]);
        }
        let mut web = directory.container("web").unwrap().clone();
        web.networks[0].moved_to = Some([10, 0, 0, 9].into());
        directory.set("web".into(), Some(web));

        for (name, expected) in [("web", 9), ("web.app", 9), ("web.example.org", 9), ("link", 9), ("successor", 2)] {
            let mut response = Message::response(0, hickory_proto::op::OpCode::Query);
            response.add_query(Query::query(name.parse().unwrap(), RecordType::A));
            let old = RData::A(Ipv4Addr::new(10, 0, 0, 2).into());
            response.add_answer(hickory_proto::rr::Record::from_rdata(name.parse().unwrap(), 600, old));
            let corrected = Message::from_vec(&directory.correct("client", name, response.to_vec().unwrap())).unwrap();
            assert_eq!(corrected.answers[0].data.ip_addr(), Some([10, 0, 0, expected].into()), "{name}");
        }
    }

    #[test]
    fn docker_is_asked_only_about_names_that_it_could_have() {
        let mut directory = DockerDirectory::default();
        add(&mut directory, "web", 1, &["app", "br"]);
        add(&mut directory, "db", 2, &["app"]);
        add(&mut directory, "near", 3, &["br"]);
        add(&mut directory, "task", 4, &["app", "swarm"]);

        for (client, name, has_answer, expected) in [
            ("web", "db", true, Owner::NotDocker),
            ("web", "example.org", false, Owner::NotDocker),
            ("web", "near.example.org", false, Owner::Docker),
            ("web", "near.br", false, Owner::Docker),
            ("web", "3.0.0.10.in-addr.arpa", false, Owner::Docker),
            ("web", "near", true, Owner::Unknown),
            ("web", "link", true, Owner::Unknown),
            ("web", "new", false, Owner::Unknown),
            ("web", "new.br", false, Owner::Unknown),
            ("db", "near.example.org", false, Owner::NotDocker),
            ("db", "3.0.0.10.in-addr.arpa", false, Owner::NotDocker),
            ("task", "tasks.service", false, Owner::Unknown),
            ("unlisted", "db", true, Owner::Unknown),
        ] {
            assert_eq!(directory.owner(client, name, has_answer), expected, "{client} {name}");
        }

        directory.set("near".into(), None);
        assert_eq!(directory.owner("web", "near.example.org", false), Owner::NotDocker);
        directory.mark_stale();
        assert_eq!(directory.owner("web", "example.org", false), Owner::Unknown);
        assert_eq!(directory.owner("db", "example.org", false), Owner::NotDocker);
    }
}
