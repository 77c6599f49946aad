//! Tracks the IP and MAC addresses at which the host reaches each container on a LAN.
//!
//! The record of an endpoint lacks a MAC address that it sets later, so that is read whenever the kernel reports a
//! change.

use std::collections::BTreeMap;
use std::net::IpAddr;

use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, MacAddr, Network, Subject};
use plan::Destination;

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::interfaces::{host_ip, sandbox};
use crate::managers::host_access::HostAccessManager;
use crate::managers::host_access::lan_sources::Lan;
use crate::registry::orphaned_links::OrphanedLink;

/// The state of a container's interface that can change after its attach, as the host's routes reflect it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    mac: Option<MacAddr>,
    /// The addresses from SLAAC and DHCPv6.
    learned: Vec<IpAddr>,
}

impl Interface {
    fn assigned(endpoint: &Endpoint) -> Self {
        Self { mac: endpoint.ep_iface.mac, learned: Vec::new() }
    }

    fn observed(cx: &Context, network: &Network, endpoint: &Endpoint, links: &SandboxLinks) -> Self {
        let learned = learned_addresses(cx, network, endpoint);
        // A guard passes only the assigned MAC address.
        let mac = if endpoint.is_guarded(network) { endpoint.ep_iface.mac } else { links.link.mac };
        Self { mac, learned }
    }
}

impl HostAccessManager {
    /// Returns whether the endpoint's learned addresses differ from those that the host's routes reflect.
    pub(super) fn has_outdated_routes(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> bool {
        learned_addresses(cx, network, endpoint) != self.interface_of(endpoint).learned
    }

    /// Updates the host's routes if `links` show that the endpoint's addresses have changed.
    pub(super) fn follow_interface(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        let observed = Interface::observed(cx, network, endpoint, links);
        if *self.interfaces.lock().entry(endpoint.id.clone()).or_insert(Interface::assigned(endpoint)) == observed {
            return Ok(());
        }

        // Read the interface again under the lock, so that an older observation cannot replace a newer one.
        let _guard = super::addresses::lock_host_access(cx, &network.id);
        let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else { return Ok(()) };
        let observed = Interface::observed(cx, network, endpoint, &links);
        self.interfaces.lock().insert(endpoint.id.clone(), observed);
        self.update_existing_link(cx, &network.id)
    }

    /// Reads the interfaces that this process has not seen yet, so that a restart removes no route.
    fn read_new_interfaces(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) {
        for endpoint in endpoints {
            if self.interfaces.lock().contains_key(&endpoint.id) {
                continue;
            }
            // Other checks report a sandbox that cannot be inspected.
            if let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) {
                let observed = Interface::observed(cx, network, endpoint, &links);
                self.interfaces.lock().entry(endpoint.id.clone()).or_insert(observed);
            }
        }
    }

    pub(super) fn forget_endpoint(&self, endpoint: &EndpointId) {
        self.interfaces.lock().remove(endpoint);
    }

    /// Discards the observations that have outlived their endpoints, because they were made without their locks.
    pub(super) fn forget_removed_endpoints(&self, cx: &Context) {
        let registry = cx.registry.lock();
        self.interfaces.lock().retain(|id, _| registry.endpoints.contains_key(id));
    }

    /// Returns everything that the host reaches on `network`, with one entry per address.
    pub(super) fn all_destinations(&self, cx: &Context, network: &Network, lan: &Lan) -> Vec<Destination> {
        let endpoints: Vec<Endpoint> = cx.registry.lock().endpoints.on(&network.id).into_iter().cloned().collect();
        self.read_new_interfaces(cx, network, &endpoints);

        // Later entries replace earlier ones, so no container can take over an address that is assigned to another.
        let mut all = Vec::new();
        let needed = host_ip::needed_addresses(cx);
        for endpoint in &endpoints {
            let learned = self.learned_destinations(lan, endpoint);
            all.extend(learned.into_iter().filter(|destination| !needed.contains(&destination.address)));
        }

        // Include running containers whose records were lost.
        let registry = cx.registry.lock();
        let lost = registry.orphans.links().iter().filter(|link| link.network() == Some(network.name.as_str()));
        for neighbor in lost.flat_map(OrphanedLink::neighbors) {
            all.extend(assigned_destination(network, lan, neighbor.address, neighbor.mac));
        }
        drop(registry);

        for endpoint in &endpoints {
            all.extend(self.assigned_destinations(network, lan, endpoint));
        }
        for address in plan::floating::host_destinations(network) {
            let source = lan.own.iter().find(|own| own.is_ipv6() == address.is_ipv6());
            all.extend(source.map(|source| Destination { address, source: *source, mac: None }));
        }

        let unique: BTreeMap<IpAddr, Destination> = all.into_iter().map(|entry| (entry.address, entry)).collect();
        unique.into_values().collect()
    }

    /// Returns the destinations in the endpoint's record.
    pub(super) fn assigned_destinations(&self, network: &Network, lan: &Lan, endpoint: &Endpoint) -> Vec<Destination> {
        let Some(mac) = self.interface_of(endpoint).mac else { return Vec::new() };
        let addresses = endpoint.ep_iface.addresses();
        addresses.filter_map(|address| assigned_destination(network, lan, address.addr(), mac)).collect()
    }

    fn learned_destinations(&self, lan: &Lan, endpoint: &Endpoint) -> Vec<Destination> {
        let Interface { mac: Some(mac), learned } = self.interface_of(endpoint) else { return Vec::new() };

        let mut destinations = Vec::new();
        for address in learned {
            if let Ok(source) = lan.source_for(address, true) {
                destinations.push(Destination { address, source, mac: Some(mac) });
            }
        }
        destinations
    }

    pub(super) fn has_learned_addresses(&self, endpoint: &Endpoint) -> bool {
        !self.interface_of(endpoint).learned.is_empty()
    }

    /// Returns the MAC address at which the host reaches the endpoint.
    pub(crate) fn mac_of(&self, endpoint: &Endpoint) -> Option<MacAddr> {
        self.interface_of(endpoint).mac
    }

    fn interface_of(&self, endpoint: &Endpoint) -> Interface {
        self.interfaces.lock().get(&endpoint.id).cloned().unwrap_or_else(|| Interface::assigned(endpoint))
    }
}

fn is_leased(network: &Network, address: IpAddr) -> bool {
    network.settings.dhcp && address.is_ipv4()
}

fn assigned_destination(network: &Network, lan: &Lan, address: IpAddr, mac: MacAddr) -> Option<Destination> {
    let source = lan.source_for(address, is_leased(network, address)).ok()?;
    Some(Destination { address, source, mac: Some(mac) })
}

/// Reads an endpoint's learned addresses from the registry, because the caller's copy may predate them.
fn learned_addresses(cx: &Context, network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
    let learned = cx.registry.lock().endpoints.get(&endpoint.id).unwrap_or(endpoint).learned_on(network);
    learned.iter().map(|address| address.addr()).collect()
}

/// Reports the assigned addresses of `endpoints` to which the host has no route.
pub(super) fn unreachable(network: &Network, lan: &Lan, endpoints: &[Endpoint]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for endpoint in endpoints {
        for address in endpoint.ep_iface.addresses().map(|address| address.addr()) {
            let Err(reason) = lan.source_for(address, is_leased(network, address)) else { continue };
            // The probe manager reports an address that the host also has.
            if lan.is_local(address) && !is_leased(network, address) {
                continue;
            }
            let problem = format!("this host has no route to {address} because {reason}");
            findings.push(Finding::new(
                FindingCode::HostAccessUnavailable,
                Subject::Endpoint,
                endpoint.display_name(),
                problem,
            ));
        }
    }
    findings
}
