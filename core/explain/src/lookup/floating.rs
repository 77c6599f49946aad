//! Finds the container that holds a floating IP. No record names it, so this queries the network's hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::HostId;
use model::view::{EndpointView, NetworkView};

use crate::context::RequestContext;
use crate::inventory::PathEnd;
use crate::observer::{Answer, Query, Space};
use crate::report::{Cause, Place, Status, Step, StepKind};

/// A floating IP and the containers that have it.
pub(crate) struct Floating<'a> {
    address: IpAddr,
    network: &'a NetworkView,
    /// At most one endpoint per host.
    holders: Vec<&'a EndpointView>,
    /// Whether the hosts of all possible holders answered.
    is_complete: bool,
}

impl<'a> Floating<'a> {
    /// Returns `None` unless `address` is a floating IP. If networks overlap, those of `peer` take precedence.
    pub(crate) fn find(cx: &RequestContext<'a>, address: IpAddr, peer: &PathEnd<'_>) -> Option<Self> {
        let candidates = cx.inventory.networks.iter().filter(|network| covers(network, address));
        let network = candidates.max_by_key(|network| (peer.is_on(&network.id), declares(network, address)))?;
        if !declares(network, address) {
            return None;
        }

        let hosts: BTreeSet<&HostId> = network.endpoints.iter().map(|endpoint| &endpoint.host).collect();
        let mut holders = Vec::new();
        for host in &hosts {
            if let Some(holder) = holder_on(cx, host, network, address) {
                holders.push(holder);
            }
        }

        // Machines outside the cluster can hold the address on a LAN, and on an overlay with static peers.
        let is_complete = network.settings.driver.has_stored_peers() && hosts.iter().all(|host| cx.is_inspected(host));
        Some(Self { address, network, holders, is_complete })
    }

    /// Returns the holder, if there is exactly one.
    pub(crate) fn holder(&self, cx: &RequestContext<'a>) -> Option<PathEnd<'a>> {
        let [endpoint] = self.holders[..] else { return None };
        Some(cx.inventory.pinned_container(endpoint))
    }

    /// Describes who holds the address.
    pub(crate) fn step(&self, cx: &RequestContext<'a>) -> Step {
        let address = self.address;
        let network = self.network;
        let names = self
            .holders
            .iter()
            .map(|holder| format!("{} on {}", holder.name, cx.inventory.host_name(&holder.host)))
            .collect::<Vec<_>>()
            .join(" and ");
        let place =
            Place { network: Some(network.name.clone()), network_id: Some(network.id.clone()), ..Place::default() };

        match self.holders.len() {
            0 if self.is_complete => {
                let summary = format!("No container holds the floating IP {address}");
                Step::failed(StepKind::Address, Cause::AddressMissing, place, summary)
                    .with_fix(format!("Check that keepalived runs in a container on network {}", network.name))
            }
            0 => Step::ok(StepKind::Address, place, format!("The holder of the floating IP {address} was not found")),
            1 => Step::ok(StepKind::Address, place, format!("The floating IP {address} is held by {names}")),
            // This is no fault if all but one do not answer ARP, like the servers behind a direct routing balancer.
            _ => {
                let summary = format!("The floating IP {address} is held by {names}");
                Step::failed(StepKind::Address, Cause::DuplicateAddress, place, summary)
                    .with_status(Status::Warning)
                    .note("Clients send their packets to whichever announced it last")
                    .with_fix("Check that these containers receive each other's VRRP advertisements")
            }
        }
    }
}

fn covers(network: &NetworkView, address: IpAddr) -> bool {
    network.subnets.iter().any(|view| view.subnet.prefix.contains(&address))
}

fn declares(network: &NetworkView, address: IpAddr) -> bool {
    network.settings.floating_ips.contains(&address)
}

/// Asks `host` which of its endpoints on `network` has `address`.
fn holder_on<'a>(
    cx: &RequestContext<'a>,
    host: &HostId,
    network: &NetworkView,
    address: IpAddr,
) -> Option<&'a EndpointView> {
    let Answer::Owner(Some(Space::Container(id))) = cx.ask(host, &Query::Locate(address))? else {
        return None;
    };

    let located = cx.inventory.endpoints().find(|endpoint| endpoint.id == id)?;
    let container = cx.inventory.unpinned_container(located);
    container.endpoints.into_iter().find(|endpoint| endpoint.network_id == network.id)
}
