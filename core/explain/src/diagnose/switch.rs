//! The network between machines. It cannot be inspected, so these checks compare what passes with what does not.

use std::net::IpAddr;

use plan::overlay::DOCKER_BRIDGE;

use super::{control, neighbor};
use crate::capture::{Handoff, Hop, Leg};
use crate::context::Interface;
use crate::diagnose::address;
use crate::inventory::{PathEnd, Site};
use crate::observer::{Action, Answer, Class, IcmpError, Route};
use crate::{Cause, Direction, Place, Protocol, Status, Step, StepKind};

/// Examines why a packet that left a host was not seen again.
pub(super) fn cross(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let next_hop = Handoff::observed(leg.cx, leg.capture, leg.trail, 0)
        .map_or(hop.seen.destination.ip(), |first| first.next_hop());

    rejection(leg)
        .or_else(|| neighbor::silent(leg))
        .or_else(|| filters_macs(leg, next_hop))
        .or_else(|| untranslated(leg, hop))
        .or_else(|| address::duplicate(leg.cx, leg.capture, leg.from))
}

/// Returns the interface of a path end's macvlan or ipvlan endpoint, and its parent.
pub(super) fn attachment<'a>(leg: &Leg<'a>, end: &PathEnd<'_>) -> Option<(Interface<'a>, Interface<'a>)> {
    let site = end.site.as_ref()?;
    let endpoint = end.endpoint()?;
    let at = leg
        .capture
        .interfaces_in(site)
        .filter(|at| endpoint.addresses.iter().any(|own| at.has(own.addr())))
        .find(|at| on_lan(leg, *at).shares_parent())?;
    let parent = leg.capture.lower(on_lan(leg, at))?;
    Some((at, parent))
}

/// Returns the interface that represents `at` on the LAN, which is another one if it has a guard.
pub(super) fn on_lan<'a>(leg: &Leg<'a>, at: Interface<'a>) -> Interface<'a> {
    leg.capture.guard_uplink(at).unwrap_or(at)
}

/// Returns addresses that probably answer on a link: `first`, the gateways, and the other side's host.
pub(super) fn witnesses(leg: &Leg<'_>, host: &Site, first: IpAddr) -> Vec<IpAddr> {
    let ends = [leg.from, leg.to];
    let gateways =
        ends.into_iter().filter_map(PathEnd::endpoint).flat_map(|endpoint| endpoint.gateways.iter().copied());
    let sites = ends.into_iter().filter_map(|end| end.site.as_ref());
    let hosts = sites.filter_map(|site| leg.cx.inventory.vtep(&site.host));
    let ipv6 = false;
    let router = match leg.cx.default_route(host, ipv6) {
        Some(Route::Via { gateway, .. }) => gateway,
        _ => None,
    };

    let mut all = Vec::new();
    for address in [first].into_iter().chain(gateways).chain(router).chain(hosts) {
        let is_local = leg.capture.interfaces().any(|at| at.site.host == host.host && at.has(address));
        if !is_local && !all.contains(&address) {
            all.push(address);
        }
    }
    all
}

/// Reports a switch port on which the host's MAC address gets answers, but a container's gets none.
pub(super) fn filters_macs(leg: &Leg<'_>, next_hop: IpAddr) -> Option<Step> {
    filters_mac_of(leg, leg.from, next_hop).or_else(|| filters_mac_of(leg, leg.to, next_hop))
}

fn filters_mac_of(leg: &Leg<'_>, end: &PathEnd<'_>, next_hop: IpAddr) -> Option<Step> {
    let cx = leg.cx;
    let (at, parent) = attachment(leg, end)?;
    let mac = at.link.mac?;
    let host_mac = parent.link.mac?;
    if mac == host_mac {
        return None;
    }

    let mut targets = witnesses(leg, parent.site, next_hop);
    if next_hop.is_ipv4() {
        // The answers to IPv6 probes are multicast, so they arrive even if the switch has the address on another port.
        targets.retain(IpAddr::is_ipv4);
    }
    let container_answers = cx.solicit(at, &targets)?;
    if !container_answers.is_empty() {
        return None;
    }
    let host_answers = cx.solicit(parent, &targets)?;
    let (witness, _) = host_answers.first()?;

    let control = Action::SolicitFromSpareMac { link: parent.link.index, targets: vec![*witness] };
    let Answer::Owners(spare_answers) = cx.act(parent.site, control)? else { return None };
    if !spare_answers.is_empty() {
        let name = &end.name;
        let summary = format!("Frames for {mac} do not reach {name}, so another device may have the same MAC address");
        let step = Step::failed(StepKind::Switch, Cause::MacConflict, cx.place_of(at), summary)
            .note(format!("{witness} answers both the host's and an unused MAC address on {}", cx.name_of(parent)))
            .with_fix(format!("Give {name} another MAC address, or look up {mac} in the switch's table and filters"));
        return Some(step);
    }

    // The silence counts only if the same request gets an answer from the host's MAC address.
    let control = Action::SolicitWithoutAddress { link: parent.link.index, targets: vec![*witness] };
    let Answer::Owners(probe_answers) = cx.act(parent.site, control)? else { return None };
    if probe_answers.is_empty() {
        let summary = format!("The neighbor {witness} answers the host, but not {} at {mac}", end.name);
        let step = Step::failed(StepKind::Switch, Cause::NeighborUnreachable, cx.place_of(at), summary)
            .note("It ignores address probes, so a filter cannot be told from a duplicate MAC address")
            .with_fix(format!("Look up {mac} in the tables and MAC address filters of the switch and the router"));
        return Some(step);
    }

    let summary = format!("The switch port of {} drops frames with container MAC addresses", cx.name_of(parent));
    let fix = "Allow several MAC addresses on the port (port security on a switch, MAC spoofing or promiscuous \
               mode on a hypervisor), or use an ipvlan network";
    let step = Step::failed(StepKind::Switch, Cause::SwitchDropsMac, cx.place_of(parent), summary)
        .note(format!("{witness} answers the host's MAC address {host_mac}"))
        .note(format!("It answers neither {mac}, the MAC address of {}, nor an unused one", end.name))
        .with_fix(fix);
    Some(step)
}

/// Reports a frame that reaches the receiver's parent interface with the right IP address, but another MAC address.
pub(super) fn misaddressed(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let (at, parent) = attachment(leg, leg.to)?;
    let (sender, used) = hop.seen.macs?;
    let right = at.link.mac?;
    let address = hop.seen.destination.ip();
    if !hop.at.is(parent) || !at.has(address) || used == right || used.is_multicast() {
        return None;
    }

    let summary = format!("The device {sender} sends packets for {address} to {used}, but that address is at {right}");
    let step = Step::failed(StepKind::Neighbor, Cause::WrongNeighbor, leg.cx.place_of(parent), summary);
    Some(step.with_fix(format!("Delete the static or stale ARP or neighbor entry for {address} on that device")))
}

/// Reports two containers on one parent whose mode keeps them apart.
pub(super) fn isolated_siblings(leg: &Leg<'_>) -> Option<Step> {
    let (sender, parent) = attachment(leg, leg.from)?;
    let (receiver, other_parent) = attachment(leg, leg.to)?;
    let siblings = [on_lan(leg, sender), on_lan(leg, receiver)];
    let at = siblings.into_iter().find(|at| at.link.isolation.is_some())?;
    let mode = at.link.isolation.as_ref()?;
    let is_on_link = sender.link.addresses.iter().any(|own| own.contains(&leg.flow.destination.ip()));
    if !parent.is(other_parent) || !is_on_link {
        return None;
    }

    let summary = format!("The {} mode {mode} isolates {} from {}", at.link.kind, leg.from.name, leg.to.name);
    let hairpin = if mode == "vepa" { ", or enable hairpin forwarding on the switch port" } else { "" };
    let step = Step::failed(StepKind::Interface, Cause::Isolated, leg.cx.place_of(at), summary)
        .with_fix(format!("Use a network in bridge mode{hairpin}"));
    Some(step)
}

/// Reports a request that left the host with the source address that it had on a local bridge.
fn untranslated(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    if leg.direction != Direction::Request {
        return None;
    }
    let bridge = leg.trail.iter().find(|earlier| !earlier.seen.outgoing && earlier.at.link.kind == "bridge")?;
    if bridge.at.site != hop.at.site || hop.at.link.port.is_some() || bridge.seen.source != hop.seen.source {
        return None;
    }

    let summary = format!(
        "The request leaves {} with the private source address {}",
        leg.cx.name(hop.at.site),
        hop.seen.source.ip()
    );
    let step = Step::failed(StepKind::Nat, Cause::NatMissing, leg.cx.place_of(hop.at), summary);
    for rule in &hop.at.state.untracked {
        if let Some(remedy) = &rule.fix
            && let Some(command) = remedy.command()
        {
            let note = format!("NAT needs connection tracking, which {} turns off: {}", rule.location, rule.rule);
            return Some(step.note(note).with_fix(leg.cx.run_in(hop.at.site, &hop.at.state.path, &command)));
        }
    }

    let step = step.note(format!("No masquerade rule applied to it after {}", bridge.at.link.name));
    let is_dockers = leg.from.runtime.as_ref().is_some_and(|found| found.container.runtime == model::Runtime::Docker);
    Some(if is_dockers || bridge.at.link.name == DOCKER_BRIDGE {
        step.with_fix(
            "Restart Docker on that host, because it does not restore its NAT rules after a firewall reload. If its \
             daemon.json sets \"iptables\" to false, it adds no such rules, so remove that setting first, or add a \
             masquerade rule yourself",
        )
    } else if bridge.at.link.name.starts_with("podman") {
        let reload = leg.cx.run_in(hop.at.site, "", super::published::PODMAN_RELOAD);
        step.with_fix(format!("Podman does not restore its NAT rules after a firewall reload. {reload}"))
    } else {
        step.defer_to_check("Look for NAT rules that take precedence, and run `trunkline check` on that host")
    })
}

/// Reports a reset or an ICMP error that came back instead of a reply.
pub(super) fn rejection(leg: &Leg<'_>) -> Option<Step> {
    if leg.direction != Direction::Request {
        return None;
    }
    let mut received = leg.capture.hops().filter(|hop| !hop.seen.outgoing && hop.at.link.kind != "loopback");
    let hop = received.find(|hop| matches!(hop.seen.class, Class::Reset | Class::Error(_)))?;

    let sender = hop.seen.source.ip();
    let destination = leg.flow.destination;
    let response = match hop.seen.class {
        Class::Error(error) => format!("{sender} responds with ICMP \"{error}\""),
        _ => format!("{sender} responds with a TCP reset"),
    };

    let is_watched = leg.to.site.as_ref().is_some_and(|site| leg.capture.states.contains_key(site));
    let fail = |kind, cause, summary: String| Step::failed(kind, cause, Place::default(), summary);
    Some(match hop.seen.class {
        Class::Reset | Class::Error(IcmpError::Port)
            if sender == destination.ip() && !is_watched && destination.port() != 0 =>
        {
            let summary = format!("{} refuses {} port {}", leg.to.name, leg.flow.protocol, destination.port());
            fail(StepKind::Socket, Cause::NotListening, summary)
                .note(response)
                .with_fix("Check that the service listens on this address and port, and that no firewall rejects it")
        }
        Class::Reset | Class::Error(IcmpError::Port | IcmpError::Prohibited) => {
            fail(StepKind::Firewall, Cause::FirewallDrop, format!("A firewall rejects the request: {response}"))
                .with_fix(format!("Allow the traffic in the firewall of {sender}, or of a device in front of it"))
        }
        Class::Error(IcmpError::TimeExceeded) => {
            fail(StepKind::Route, Cause::IcmpError, response).with_fix(format!("Look for a routing loop at {sender}"))
        }
        _ => fail(StepKind::Route, Cause::IcmpError, response)
            .with_fix(format!("Check that {} is running, and that {sender} has a route to it", destination.ip())),
    })
}

/// Mentions an XDP program on the receiving host's uplink, which would drop a packet before it can be seen.
pub(super) fn xdp_program(leg: &Leg<'_>) -> Option<String> {
    let receiver = leg.to.site.as_ref()?;
    let host = Site::host(&receiver.host);
    let at = leg.capture.interfaces_in(&host).find(|at| at.link.xdp && leg.capture.is_uplink(*at))?;
    Some(format!("{} has an XDP program, which may drop it", leg.cx.name_of(at)))
}

/// Returns the step for a packet that left the watched hosts, without any sign of a fault.
pub(super) fn beyond(leg: &Leg<'_>, summary: String) -> Step {
    let cx = leg.cx;
    let to = &leg.to.name;
    let step = Step::failed(StepKind::Switch, Cause::PacketLost, Place::default(), summary);
    if leg.to.site.as_ref().is_some_and(|site| cx.is_inspected(&site.host)) {
        let fix = "Check the access lists and routes of the switches and routers in between";
        return step.note(format!("It did not arrive at {to}")).notes(xdp_program(leg)).with_fix(fix);
    }

    if leg.direction == Direction::Request && leg.flow.protocol == Protocol::Udp {
        if let Some(step) = control::serves_only_host(leg) {
            return step;
        }
        return Step { cause: Some(Cause::NoReply), status: Status::Unknown, ..step }
            .note("Nothing rejected it, but most UDP services ignore an empty datagram")
            .with_fix("Test with the service's own client");
    }

    let fix = format!("Check that {to} is running, its firewall and route back, and the routers in between");
    control::compare_with_host(leg, step.with_fix(fix))
}
