//! Finds the container that holds a floating IP. No record names it, so this queries the network's hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::HostId;
use model::view::{EndpointView, NetworkView};

use super::containers::MAX_SEARCHED_HOSTS;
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
            if let Some(holder) = holder_in(cx, cx.ask(host, &Query::Locate(address)), network) {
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
        Some(PathEnd { located_at: Some(self.address), ..cx.inventory.pinned_container(endpoint) })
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

/// Reports a container that has added `address` on an overlay of `source`, which carries only the addresses it knows.
pub(crate) fn undeclared(cx: &RequestContext<'_>, source: &PathEnd<'_>, address: IpAddr) -> Option<Step> {
    let inventory = cx.inventory;
    let is_member = |id| source.is_on(id) || inventory.has_host_access(source, id);
    let mut overlays =
        inventory.networks.iter().filter(|it| it.settings.driver.has_stored_peers() && is_member(&it.id));
    let network = overlays.find(|network| covers(network, address) && !declares(network, address))?;
    if inventory.owner(address, source).is_some() {
        return None;
    }

    let mut hosts: BTreeSet<&HostId> = network.endpoints.iter().map(|endpoint| &endpoint.host).collect();
    hosts.retain(|host| cx.is_inspected(host) && !inventory.failed_hosts.contains(host));
    // These hosts are not on the path, so their silence does not make the report partial.
    let locate = |host| holder_in(cx, cx.observer.ask(host, &Query::Locate(address)).ok(), network);
    let holder = hosts.into_iter().take(MAX_SEARCHED_HOSTS).find_map(locate)?;

    let site = inventory.pinned_container(holder).site?;
    let place = inventory.place(&site, |endpoint| endpoint.id == holder.id);
    let name = &network.name;
    let summary = format!("{} holds {address}, but overlay {name} does not list it as a floating IP", holder.name);
    let step = Step::failed(StepKind::Address, Cause::Isolated, place, summary)
        .note("On an overlay, a container can use only its assigned addresses and the floating IPs");
    Some(step.with_fix(cx.set_option(name, "floating_ips", &option_with(network, address))))
}

/// Returns the value of `floating_ips` that adds `address`. The option replaces the whole list.
pub(crate) fn option_with(network: &NetworkView, address: IpAddr) -> String {
    let mut all = BTreeSet::from_iter(network.settings.floating_ips.iter().copied());
    all.insert(address);
    Vec::from_iter(all.iter().map(IpAddr::to_string)).join(",")
}

fn covers(network: &NetworkView, address: IpAddr) -> bool {
    network.subnets.iter().any(|view| view.subnet.prefix.contains(&address))
}

fn declares(network: &NetworkView, address: IpAddr) -> bool {
    network.settings.floating_ips.contains(&address)
}

/// Returns the endpoint on `network` of the container that a host's `answer` has located.
fn holder_in<'a>(cx: &RequestContext<'a>, answer: Option<Answer>, network: &NetworkView) -> Option<&'a EndpointView> {
    let Answer::Owner(Some(Space::Container(id))) = answer? else { return None };

    let located = cx.inventory.endpoints().find(|endpoint| endpoint.id == id)?;
    let container = cx.inventory.unpinned_container(located);
    container.endpoints.into_iter().find(|endpoint| endpoint.network_id == network.id)
}
