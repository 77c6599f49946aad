//! VXLAN and WireGuard.

use std::net::{IpAddr, SocketAddr};

use model::{HostId, MacAddr};

use super::{bridge, firewall, interface, neighbor, routing, switch};
use crate::capture::{Hop, Leg};
use crate::inventory::Site;
use crate::lookup::known;
use crate::observer::{Action, Class, Flow, Space, Traced, Tunnel};
use crate::{Cause, Place, Protocol, Step, StepKind};

const REPAIR: &str =
    "The daemon normally repairs this within seconds. If it does not, run `trunkline check` on that host";

/// Examines why a VXLAN device did not send a frame that it was given.
pub(super) fn encapsulate(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let at = hop.at;
    let (_, mac) = hop.seen.macs?;
    if let Some(step) = bridge::port_for(leg, hop, mac).and_then(|port| bridge::wrong_port(leg, port, mac)) {
        return Some(step);
    }

    let entries = cx.entries(at.site, Action::Fdb(mac))?;
    // With `-o multicast`, the default entries list all hosts, and say nothing about where an endpoint is.
    let has_multicast = match &at.site.space {
        Space::Overlay(network) => cx.inventory.network(network).is_some_and(|network| network.settings.multicast),
        _ => false,
    };
    let own = entries.iter().filter(|entry| entry.link == at.link.index && entry.address.is_some());
    let own = own.filter(|entry| entry.mac == Some(mac) || !has_multicast);
    let Some(remote) = own.max_by_key(|entry| entry.mac == Some(mac)).and_then(|entry| entry.address) else {
        let summary = format!("{} has no forwarding entry for {mac}", cx.name_of(at));
        let step = Step::failed(StepKind::Fdb, Cause::FdbMissing, cx.place_of(at), summary);
        // The sender can remember the MAC address of a container that is gone, and then there is nothing to repair.
        if cx.inventory.with_mac(mac).next().is_none() {
            return Some(known::no_such_container(cx, step, "The container that had this address has left"));
        }
        return Some(step.defer_to_check(REPAIR));
    };

    let (space, _) = at.link.lower.clone()?;
    let (_, port) = at.link.vxlan?;
    let underlay = Site { host: at.site.host.clone(), space };
    let destination = SocketAddr::new(remote, port);
    wrong_vtep(leg, mac, remote).or_else(|| blocked(leg, remote)).or_else(|| send(leg, &underlay, destination))
}

fn send(leg: &Leg<'_>, site: &Site, destination: SocketAddr) -> Option<Step> {
    routing::send(leg, site, Flow { protocol: Protocol::Udp, source: None, mark: 0, destination }, None)
}

fn blocked(leg: &Leg<'_>, vtep: IpAddr) -> Option<Step> {
    firewall::traced(leg, |traced, _| matches!(traced, Traced::Tunnel { destination, .. } if destination.ip() == vtep))
}

/// Reports that the frames for an endpoint are sent to a host that it is not on.
fn wrong_vtep(leg: &Leg<'_>, mac: MacAddr, remote: IpAddr) -> Option<Step> {
    let cx = leg.cx;
    let device = leg.trail.iter().rfind(|hop| hop.at.link.vxlan.is_some())?.at;
    let endpoint =
        cx.inventory.with_mac(mac).find(|endpoint| device.site.space == Space::Overlay(endpoint.network_id.clone()))?;
    let settings = &cx.inventory.network(&endpoint.network_id)?.settings;
    let expected =
        if settings.encrypted { plan::wireguard::address(&endpoint.host).into() } else { endpoint.locator? };
    if !settings.driver.has_stored_peers() || expected == remote {
        return None;
    }

    let summary = format!("{} sends {mac} to {remote}, but {} is behind {expected}", cx.name_of(device), endpoint.name);
    Some(Step::failed(StepKind::Fdb, Cause::FdbWrong, cx.place_of(device), summary).defer_to_check(REPAIR))
}

/// Examines why a VXLAN packet that left one host did not reach the other.
pub(super) fn cross(leg: &Leg<'_>, hop: Hop<'_>, outer: Tunnel) -> Option<Step> {
    let cx = leg.cx;
    let remote = outer.destination.ip();
    let (_, mac) = hop.seen.macs?;
    if let Some(step) = wrong_vtep(leg, mac, remote) {
        return Some(step);
    }

    let peer = &leg.to.site.as_ref()?.host;
    if hop.at.encrypts() {
        return wireguard(leg, &hop.at.site.host, peer);
    }
    if let Some(step) = neighbor::silent(leg) {
        return Some(step);
    }
    if !cx.is_inspected(peer) {
        return None;
    }

    let from = cx.name(hop.at.site);
    let to = cx.inventory.host_name(peer);
    let port = outer.destination.port();
    let summary = format!("VXLAN packets from {from} do not arrive at {to}");
    let step = Step::failed(StepKind::Tunnel, Cause::TunnelBlocked, Place::default(), summary)
        .note(format!("The packet left {} for {}", cx.name_of(hop.at), outer.destination))
        .notes(switch::xdp_program(leg))
        .with_fix(format!("Allow UDP port {port} from {} to {remote} in the network between the hosts", outer.source));
    Some(step)
}

/// Examines why a packet that entered WireGuard on `host` did not come out on `peer`.
fn wireguard(leg: &Leg<'_>, host: &HostId, peer: &HostId) -> Option<Step> {
    let cx = leg.cx;
    if let Some(step) = double_nat(leg, host, peer) {
        return Some(step);
    }
    // The handshake needs both directions.
    if let Some(step) = wireguard_underlay(leg, host, peer).or_else(|| wireguard_underlay(leg, peer, host)) {
        return Some(step);
    }

    let transit = Site { host: peer.clone(), space: Space::Transit };
    let down = leg.capture.interfaces_in(&transit).filter(|at| at.encrypts()).find_map(|at| interface::chain(leg, at));
    let found = down
        .or_else(|| firewall::counted(leg, &Site::host(peer)))
        .or_else(|| firewall::counted(leg, &Site::host(host)));
    if found.is_some() || !cx.is_inspected(peer) {
        return found;
    }

    let from = cx.inventory.host_name(host);
    let to = cx.inventory.host_name(peer);
    let summary = format!("The {} enters WireGuard on {from}, but {to} does not decrypt it", leg.packet());
    let step = Step::failed(StepKind::Tunnel, Cause::TunnelBlocked, cx.place(&transit), summary);
    Some(step.defer_to_check("Run `trunkline check` on both hosts to compare their keys and peers"))
}

/// Reports two hosts behind different NATs, unless either sends to the other's public address, as to a forwarded port.
fn double_nat(leg: &Leg<'_>, host: &HostId, peer: &HostId) -> Option<Step> {
    let inventory = &leg.cx.inventory;
    let public = [inventory.public_address(host, peer)?, inventory.public_address(peer, host)?];
    if leg.capture.hops_of(Class::Encrypted).any(|hop| public.contains(&hop.seen.destination.ip())) {
        return None;
    }

    let from = inventory.host_name(host);
    let to = inventory.host_name(peer);
    let summary = format!("{from} and {to} are both behind NAT, so neither can open a tunnel to the other");
    let step = Step::failed(StepKind::Tunnel, Cause::TunnelBlocked, Place::default(), summary);
    Some(step.with_fix("Forward the WireGuard port to one of them, and set `wireguard_endpoint` there"))
}

/// Examines whether encrypted packets get from `sender` to `receiver`.
fn wireguard_underlay(leg: &Leg<'_>, sender: &HostId, receiver: &HostId) -> Option<Step> {
    let cx = leg.cx;
    let source = cx.inventory.public_address(sender, receiver).or(cx.inventory.vtep(sender))?;
    let vtep = cx.inventory.public_address(receiver, sender).or(cx.inventory.vtep(receiver))?;
    let destination = SocketAddr::new(vtep, plan::wireguard::DEFAULT_PORT);
    if let Some(step) = blocked(leg, vtep).or_else(|| send(leg, &Site::host(sender), destination)) {
        return Some(step);
    }

    let packets = || leg.capture.hops_of(Class::Encrypted);
    let sent =
        packets().find(|hop| hop.seen.outgoing && hop.at.site.host == *sender && hop.seen.destination.ip() == vtep)?;
    let has_arrived =
        packets().any(|hop| !hop.seen.outgoing && hop.at.site.host == *receiver && hop.seen.source.ip() == source);
    if has_arrived || !cx.is_inspected(receiver) {
        return None;
    }

    let from = cx.inventory.host_name(sender);
    let to = cx.inventory.host_name(receiver);
    let summary = format!("WireGuard packets from {from} do not arrive at {to}");
    let port = sent.seen.destination.port();
    let step = Step::failed(StepKind::Tunnel, Cause::TunnelBlocked, Place::default(), summary)
        .note(format!("They leave {} for {}", cx.name_of(sent.at), sent.seen.destination))
        .with_fix(format!("Allow UDP port {port} between the hosts, in both directions"));
    Some(step)
}

/// Examines why a host did not decapsulate a VXLAN packet that it received.
pub(super) fn decapsulate(leg: &Leg<'_>, hop: Hop<'_>, outer: Tunnel) -> Option<Step> {
    let cx = leg.cx;
    let site = hop.at.site;
    if let Some(step) =
        blocked(leg, outer.destination.ip()).or_else(|| routing::reverse_path(leg, hop.at, outer.source))
    {
        return Some(step);
    }

    let wanted = Some((outer.vni, outer.destination.port()));
    let Some(device) = leg.capture.interfaces().find(|at| at.site.host == site.host && at.link.vxlan == wanted) else {
        let host = cx.inventory.host_name(&site.host);
        let summary =
            format!("{host} has no VXLAN device for VNI {} on UDP port {}", outer.vni, outer.destination.port());
        return Some(
            Step::failed(StepKind::Tunnel, Cause::InterfaceMissing, cx.place(site), summary).defer_to_check(REPAIR),
        );
    };
    interface::chain(leg, device)
}
