//! Finds the containers of a network, and the settings that give each of them the same addresses again.

use std::cmp::Reverse;
use std::io;

use ::daemon::{ContainerStatus, ContainerSummary, NetworkSummary};
use model::{EndpointOptions, ErrorCode, PublishedPorts};
use serde::{Deserialize, Serialize};

use super::definition::Definition;
use super::{default_route, failure};
use crate::docker::{self, Container, Docker, EndpointConfig};
use crate::error::Error;

/// The option through which Trunkline's drivers get a MAC address. Only recent versions of Docker pass on the one in a
/// request to connect. The built-in drivers ignore the option.
const MAC_OPTION: &str = "mac_address";

/// A container that has the network in its configuration.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) name: String,
    /// Its state when it was inspected.
    status: ContainerStatus,
    pub(super) config: EndpointConfig,
    ports: Vec<PublishedPorts>,
}

impl Member {
    /// Returns its name, state, IP addresses and MAC address, for a table.
    pub(super) fn row(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.status.name().to_owned(),
            self.addresses().join(", "),
            self.config.mac_address.clone(),
        ]
    }

    /// Returns a warning if its port mappings will change what the LAN reaches at its address.
    pub(super) fn port_warning(&self, definition: &Definition) -> Option<String> {
        let affecting = self.ports.iter().filter(|mapping| definition.is_affected_by(mapping));
        let mappings: Vec<String> = affecting.map(ToString::to_string).collect();
        if mappings.is_empty() {
            return None;
        }
        Some(format!(
            "container {}: unlike Docker's driver, Trunkline applies {} to the container's own address; hint: a \
             mapping on an address such as 127.0.0.1 closes its port to the LAN, and any other redirects its first \
             port, so remove those that you do not want",
            self.name,
            mappings.join(", ")
        ))
    }

    fn addresses(&self) -> Vec<&str> {
        let Some(addresses) = &self.config.addresses else { return Vec::new() };
        [addresses.ipv4.as_str(), addresses.ipv6.as_str()].into_iter().filter(|it| !it.is_empty()).collect()
    }

    /// Fails if it has a driver option that Docker's driver ignores, but with which it could no longer start.
    fn check_options(&self) -> Result<(), Error> {
        let options = self.config.driver_opts.iter().flatten();
        let options = options.filter(|(key, _)| !key.starts_with("com.docker.") && *key != MAC_OPTION);
        if let Err(error) = EndpointOptions::parse(options, &[MAC_OPTION]) {
            return Err(failure(ErrorCode::InvalidOption, format!("cannot migrate container {}: {error}", self.name)));
        }
        Ok(())
    }
}

/// Lists the containers of the network, whose current ID is `network_id`, in the order in which to connect them. Adds
/// those of the `saved` ones that an earlier run has disconnected.
///
/// Fails if Docker would not connect one of them again.
pub(super) fn list(
    docker: &Docker,
    definition: &Definition,
    network_id: &str,
    saved: Vec<Member>,
) -> Result<Vec<Member>, Error> {
    let networks = docker.list_networks()?;
    let all = true;
    let containers = docker.client.containers(all).map_err(docker::failed("list Docker's containers"))?;

    let mut members = saved;
    for summary in &containers {
        if !summary.networks().any(|(key, _)| key == definition.name || is_by_id(key, network_id, &networks)) {
            continue;
        }

        let name = summary.name().unwrap_or(&summary.id).to_owned();
        let inspect = format!("inspect container {name}");
        let Some(container) = docker.container(&summary.id).map_err(docker::failed(&inspect))? else { continue };
        if let Some(reason) = obstacle(summary, &container, network_id, &networks) {
            return Err(failure(ErrorCode::NetworkInUse, format!("cannot migrate container {name}, because {reason}")));
        }

        // A container that an earlier run has disconnected no longer shows its addresses, so its saved settings must
        // not be overwritten. Also skip a container that has left the network since it was listed.
        let is_saved = members.iter().any(|member| member.id == summary.id);
        if !container.has_network(&definition.name) || (is_saved && !container.is_attached(&definition.name)) {
            continue;
        }
        if !is_saved {
            default_route::check(docker, definition, &networks, &container, &name)?;
        }
        members.retain(|member| member.id != summary.id);
        let config = pinned_config(&container, definition, &members).map_err(docker::failed(&inspect))?;
        let ports = container.port_mappings().map_err(docker::failed(&inspect))?;
        let member = Member { id: summary.id.clone(), name, status: container.status(), config, ports };
        member.check_options()?;
        members.push(member);
    }

    // A container with a dynamic address comes last, or it could take the address of one that is not connected yet.
    members.sort_by_key(|member| (Reverse(member.addresses().len()), member.name.clone()));
    Ok(members)
}

/// Returns whether Docker takes `reference` for the ID `network_id`. The name of one of its `networks` comes first.
fn is_by_id(reference: &str, network_id: &str, networks: &[NetworkSummary]) -> bool {
    !reference.is_empty() && network_id.starts_with(reference) && networks.iter().all(|it| it.name != reference)
}

/// Returns the reason, with a hint, why Docker would not connect a container to a new network of the same name.
fn obstacle(
    summary: &ContainerSummary,
    container: &Container,
    network_id: &str,
    networks: &[NetworkSummary],
) -> Option<String> {
    // Docker looks up the network that a container was created with at every connection (`normalizeNetMode` in moby).
    let mode = summary.network_mode();
    if is_by_id(mode, network_id, networks) || summary.networks().any(|(key, _)| is_by_id(key, network_id, networks)) {
        let reason = "it was created with the network's ID, which will change; hint: remove it, for example with \
                      `docker compose rm --stop`, and create it again after the migration";
        return Some(reason.to_owned());
    }

    let exists = mode == "default" || networks.iter().any(|it| it.name == mode || it.id.starts_with(mode));
    if container.is_running() && !exists {
        return Some(format!("it was created on network {mode}, which no longer exists; hint: recreate it first"));
    }
    if container.status() == ContainerStatus::Restarting {
        let name = summary.name().unwrap_or(&summary.id);
        return Some(format!("it keeps restarting; hint: run `docker stop {name}` first"));
    }
    None
}

/// Returns a container's settings, with its current addresses as static ones.
fn pinned_config(container: &Container, definition: &Definition, others: &[Member]) -> io::Result<EndpointConfig> {
    let network = &definition.name;
    let mut config = container.endpoint_config(network)?;

    // After an interrupted run, Docker can have given a disconnected container's address to a new one. Both cannot keep
    // it, so do not pin an address that another member has.
    let running = others.iter().filter(|other| other.status.is_running());
    let taken: Vec<&str> = running.flat_map(Member::addresses).collect();
    let addresses = config.addresses.get_or_insert_default();
    for (pinned, field) in [(&mut addresses.ipv4, "IPAddress"), (&mut addresses.ipv6, "GlobalIPv6Address")] {
        let current = container.endpoint_field(network, field);
        if container.is_attached(network) && !current.is_empty() && !taken.contains(&current) {
            current.clone_into(pinned);
        }
    }

    // Before version 28, Docker derives the MAC address from the IP address, so a container with another member's IP
    // address has its MAC address too, and must not keep it.
    if definition.shares_mac() || taken.contains(&container.endpoint_field(network, "IPAddress")) {
        config.mac_address.clear();
    }
    if !config.mac_address.is_empty() {
        // An older Docker assigns a new MAC address when a migration is rolled back. The option still has the original
        // one, so it takes precedence.
        let option = config.driver_opts.get_or_insert_default().entry(MAC_OPTION.to_owned());
        config.mac_address = option.or_insert(config.mac_address).clone();
    }
    Ok(config)
}
