//! Diagnoses a next hop in a VLAN that does not respond. That alone does not prove that the switch drops the VLAN, so
//! other devices are probed too.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{MacAddr, Subnet};

use super::{subnet, switch};
use crate::capture::{Handoff, Leg};
use crate::context::Interface;
use crate::observer::Action;
use crate::report::{Cause, Step, StepKind, step};

/// The maximum number of addresses to probe in addition to the path's own gateways and hosts.
const MAX_NEIGHBORS: usize = 8;

/// Examines the VLANs on the path to a next hop that does not answer.
pub(super) fn silent(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    for end in [leg.from, leg.to] {
        let Some((member, parent)) = switch::attachment(leg, end) else { continue };
        // A container on a routed network cannot send ARP.
        let member = if member.link.no_arp { parent } else { member };
        if let Some(step) = examine(leg, member, parent, handoff) {
            return Some(step);
        }
    }
    examine(leg, handoff.at, handoff.at, handoff)
}

/// Examines the VLAN interface `vlan`. `member` has the path's address in that VLAN, and may be the same interface.
fn examine(leg: &Leg<'_>, member: Interface<'_>, vlan: Interface<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let id = vlan.link.vlan?;
    let trunk = leg.capture.lower(vlan)?;
    let next_hop = handoff.next_hop();
    let mut targets = switch::witnesses(leg, vlan.site, next_hop);
    let neighbors = likely_neighbors(leg, member, vlan, &targets);
    targets.extend(&neighbors);

    let mut answers = cx.solicit(vlan, &targets)?;
    if answers.is_empty() {
        // Some devices ignore requests from an interface without an address, so try again from `member`. A container
        // also gets answers from its siblings and from the network's DNS server. Those never pass the switch, so
        // discard them.
        answers = cx.solicit(member, &targets)?;
        answers.retain(|(address, mac)| is_in_subnet(member, *address) && !is_on_host(leg, vlan, *mac));
    }
    if !answers.is_empty() {
        let answered: Vec<IpAddr> = answers.iter().map(|(address, _)| *address).collect();
        return if member.is(handoff.at) { silent_gateway(leg, handoff, id, &answered) } else { None };
    }

    let trunk_answers = cx.solicit(trunk, &targets)?;
    let untagged = trunk_answers.first().map(|(witness, _)| format!("{witness} answers untagged frames"));
    // If nothing answers with or without a tag, the next hop may simply be down. Blame the VLAN only if the destination
    // is a known endpoint.
    if untagged.is_none() && leg.to.endpoint().is_none() {
        return None;
    }

    targets.retain(|target| *target == next_hop || neighbors.contains(target) || is_in_subnet(member, *target));
    let summary = format!("No answer from {} in VLAN {id} on {}", step::list(targets), cx.name_of(trunk));
    let fix = advice(trunk, id, next_hop);
    Some(Step::failed(StepKind::Vlan, Cause::VlanBlocked, cx.place_of(vlan), summary).notes(untagged).with_fix(fix))
}

/// Returns what to do if nothing answers in VLAN `id` on `trunk`.
fn advice(trunk: Interface<'_>, id: u16, next_hop: IpAddr) -> String {
    let name = &trunk.link.name;
    // Tagging the port's native VLAN on the switch would disconnect the host.
    if is_in_subnet(trunk, next_hop) {
        return format!(
            "The host uses this subnet untagged, as the native VLAN of {name}. Recreate the network with -o \
             parent={name}, or with the subnet of VLAN {id}"
        );
    }

    let mut fix = format!("Check that {next_hop} is the right address, and is running. If so, check the VLAN ID");
    if trunk.link.kind == "bridge" {
        fix = format!(
            "{fix}. If the host's bridge {name} filters VLANs, `bridge vlan show` must list {id} for its port to the \
             switch. Check that"
        );
    }
    format!("{fix}, and allow VLAN {id} as a tagged VLAN on the switch port, unless it is the port's native VLAN")
}

/// Reports a gateway that is not among the addresses that have `answered` in VLAN `id`.
fn silent_gateway(leg: &Leg<'_>, handoff: &Handoff<'_>, id: u16, answered: &[IpAddr]) -> Option<Step> {
    let gateway = handoff.next_hop();
    // `check` sends its probe to the gateway itself, so the route has no next hop.
    let is_gateway = handoff.gateway.is_some() || leg.from.endpoints.iter().any(|own| own.gateways.contains(&gateway));
    if !is_gateway || answered.contains(&gateway) {
        return None;
    }

    let in_subnet = answered.iter().find(|address| is_in_subnet(handoff.at, **address));
    if in_subnet.is_none()
        && let Some(step) = subnet::differs_from_parent(leg, handoff)
    {
        return Some(step);
    }

    let witness = in_subnet.or(answered.first())?;
    let setting = if handoff.at.site.space.is_container() { "the network's gateway" } else { "the host's route" };
    let fix = match in_subnet {
        Some(_) => format!("If the router is {witness}, correct {setting}. Otherwise check that {gateway} is running"),
        None => format!("Check that the router is running, and that it has the address {gateway} in VLAN {id}"),
    };
    let summary = format!("VLAN {id} works, because {witness} answers, but gateway {gateway} does not");
    Some(Step::failed(StepKind::Vlan, Cause::GatewayUnreachable, leg.cx.place_of(handoff.at), summary).with_fix(fix))
}

/// Returns addresses besides `known` that may be in the VLAN: where routers usually are, the gateways of its other
/// networks, and the devices that the container or the host has talked to.
fn likely_neighbors(leg: &Leg<'_>, member: Interface<'_>, vlan: Interface<'_>, known: &[IpAddr]) -> Vec<IpAddr> {
    let mut candidates = Vec::new();
    for at in [member, vlan] {
        for prefix in at.link.addresses.iter().filter(|own| !plan::is_link_local(own)).map(IpNet::trunc) {
            candidates.extend(Subnet::bare(prefix).presumed_router());
            if prefix.addr().is_ipv4() {
                candidates.extend(prefix.hosts().next_back());
            }
        }
        let entries = leg.cx.entries(at.site, Action::NeighborsOn(at.link.index)).unwrap_or_default();
        let remote = entries.iter().filter(|entry| entry.mac.is_some_and(|mac| !is_on_host(leg, vlan, mac)));
        candidates.extend(remote.filter_map(|entry| entry.address));
    }
    for network in leg.cx.inventory.networks.iter().filter(|network| network.parent == vlan.link.name) {
        if !network.settings.driver.is_routed() {
            candidates.extend(network.subnets.iter().filter_map(|used| used.subnet.gateway));
        }
    }

    let mut neighbors = Vec::new();
    for address in candidates {
        let is_own = member.has(address) || vlan.has(address);
        if !is_own && !known.contains(&address) && !neighbors.contains(&address) {
            neighbors.push(address);
        }
    }
    neighbors.truncate(MAX_NEIGHBORS);
    neighbors
}

/// Returns whether `mac` is on the same host as `vlan`, so that its answers never pass the switch.
fn is_on_host(leg: &Leg<'_>, vlan: Interface<'_>, mac: MacAddr) -> bool {
    let host = &vlan.site.host;
    leg.capture.interfaces().any(|at| at.site.host == *host && at.link.mac == Some(mac))
        || leg.cx.inventory.endpoints().any(|other| other.host == *host && other.link_mac.or(other.mac) == Some(mac))
}

fn is_in_subnet(at: Interface<'_>, address: IpAddr) -> bool {
    at.link.addresses.iter().any(|own| !plan::is_link_local(own) && own.contains(&address))
}
