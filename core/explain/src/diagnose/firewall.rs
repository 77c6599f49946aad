//! Firewall rules, traffic control and the kernel's drop counters.

use model::HostId;
use plan::nft::{host_access, ports, sandbox};

use crate::capture::{Leg, ProbeCapture};
use crate::context::RequestContext;
use crate::diagnose::rule;
use crate::inventory::Site;
use crate::observer::remedy::Remedy;
use crate::observer::{Block, State, Traced};
use crate::report::step;
use crate::{Cause, Direction, Step, StepKind, network_policy};

/// Reports a rule that was seen to stop a packet that `select` accepts, preferably where the trail ends.
pub(super) fn traced(leg: &Leg<'_>, select: impl Fn(Traced, Direction) -> bool) -> Option<Step> {
    let last = leg.trail.last().map(|hop| hop.at.site).or(leg.origin);
    let (site, state, block) = blocks(leg.capture)
        .filter(|(.., block)| block.packet.is_some_and(|(traced, way)| select(traced, way)))
        .min_by_key(|(site, ..)| Some(*site) != last)?;
    Some(step(leg.cx, site, state, block, leg.packet()))
}

/// Reports the first rule that was seen to stop any packet of the probe, or of its tunnel.
pub(crate) fn any(cx: &RequestContext<'_>, capture: &ProbeCapture) -> Option<Step> {
    blocks(capture).find_map(|(site, state, block)| match block.packet {
        Some((Traced::Probe(_) | Traced::Tunnel { .. }, way)) => {
            Some(step(cx, site, state, block, "packet").with_direction(way))
        }
        _ => None,
    })
}

/// Reports a rule or qdisc on `host` whose drop counter increased during the capture.
pub(crate) fn counted_on(cx: &RequestContext<'_>, capture: &ProbeCapture, host: &HostId) -> Option<Step> {
    let (site, state, block) = blocks(capture).find(|(site, _, block)| site.host == *host && block.packet.is_none())?;
    Some(step(cx, site, state, block, "packet").note("Its drop counter increased during the probe"))
}

fn blocks(capture: &ProbeCapture) -> impl Iterator<Item = (&Site, &State, &Block)> {
    capture.states.iter().flat_map(|(site, state)| state.blocks.iter().map(move |block| (site, state, block)))
}

/// Reports a rule or a kernel check whose drop counter increased in `site` during the probe.
pub(super) fn counted(leg: &Leg<'_>, site: &Site) -> Option<Step> {
    let state = leg.capture.states.get(site)?;
    let cx = leg.cx;
    let packet = leg.packet();
    if let Some(block) = state.blocks.iter().find(|block| block.packet.is_none()) {
        return Some(step(cx, site, state, block, packet).note("Its drop counter increased during the probe"));
    }

    let name = cx.name(site);
    let place = cx.place(site);
    if state.conntrack_full {
        let summary = format!("The connection tracking table of {name} is full");
        let fix = format!("Raise the net.netfilter.nf_conntrack_max sysctl on {}", cx.inventory.host_name(&site.host));
        return Some(Step::failed(StepKind::Firewall, Cause::ConntrackFull, place, summary).with_fix(fix));
    }

    let policies = format!("Find the policy and delete it. {}", cx.run_in(site, &state.path, "ip xfrm policy"));
    let first = state.drops.keys().next()?;
    let (reason, fix) = if first.starts_with("Xfrm") {
        ("an IPsec policy", policies.as_str())
    } else if first.contains("Csum") {
        ("a bad checksum", "Turn off the sender's checksum offload with ethtool")
    } else if first.contains("Hdr") {
        ("an invalid IP header or an expired TTL", "Check the sender's default TTL")
    } else if first.contains("Rcvbuf") {
        ("a full socket buffer", "Check that the service reads from its socket")
    } else {
        ("a kernel check", "Look up the counter in the kernel's SNMP counter documentation")
    };

    let summary = format!("The kernel discards the {packet} in {name} because of {reason}");
    let counters = step::list(state.drops.iter().map(|(counter, increase)| format!("{counter} +{increase}")));
    Some(Step::failed(StepKind::Firewall, Cause::KernelDrop, place, summary).note(counters).with_fix(fix))
}

fn step(cx: &RequestContext<'_>, site: &Site, state: &State, block: &Block, packet: &str) -> Step {
    let subject = match block.packet {
        Some((Traced::Tunnel { destination, vni, .. }, _)) => {
            let protocol = if vni.is_some() { "VXLAN" } else { "WireGuard" };
            format!("{protocol} traffic to UDP port {}", destination.port())
        }
        Some((Traced::Neighbor(address), _)) if address.is_ipv4() => format!("ARP for {address}"),
        Some((Traced::Neighbor(address), _)) => format!("Neighbor discovery for {address}"),
        _ => format!("The {packet}"),
    };

    let host = cx.inventory.host_name(&site.host);
    // A sandbox has this table only while a policy isolates it.
    if block.is_ours && block.location.contains(sandbox::NAME_PREFIX) && !cx.inventory.policies.is_empty() {
        let name = cx.name(site);
        let summary = format!("{subject} is dropped in {name} by network policy enforcement");
        return Step::failed(StepKind::Firewall, Cause::PolicyDrop, cx.place(site), summary)
            .note(format!("{}: {}", block.location, block.rule))
            .defer_to_check(format!(
                "Run `trunkline policy ls` to find the policies that isolate either side. If they allow the traffic, \
                 run `trunkline check` on {host}"
            ));
    }

    let action = if block.rejects { "rejected" } else { "dropped" };
    let summary = format!("{subject} is {action} in {} by {}", cx.name(site), block.location);
    let cause = if block.traffic_control { Cause::TrafficControlDrop } else { Cause::FirewallDrop };
    let step = Step::failed(StepKind::Firewall, cause, cx.place(site), summary).note(block.rule.clone());
    let step = Step { is_icmp_rule: rule::selects_icmp(&block.rule), ..step };
    if block.is_ours && network_policy::is_enforced_by(block) {
        return step
            .note("Trunkline's rules keep containers apart here, and close an interface until its filter is in place")
            .defer_to_check(format!("If this persists, run `trunkline check` on {host}"));
    }
    step.with_fix(fix_for(cx, site, state, block))
}

fn fix_for(cx: &RequestContext<'_>, site: &Site, state: &State, block: &Block) -> String {
    if let Some(command) = block.fix.as_ref().and_then(Remedy::command) {
        return cx.run_in(site, &state.path, &command);
    }
    if !block.is_ours {
        return format!("Add an exception for this traffic to the firewall of {}", cx.name(site));
    }

    let fix = if block.traffic_control {
        "Other traffic fills the queue. Reduce it, or raise the container's ingress_rate or egress_rate"
    } else if block.location.contains(ports::ROUTING_CHAIN) {
        "Connect to the container itself, or give it NET_ADMIN if it should route between its networks"
    } else if block.location.contains(host_access::NAME) {
        "Host access admits only traffic between the overlay and the host's address on it, and never to the ports \
         of the store or of Trunkline"
    } else {
        "The rule is part of Trunkline's isolation of networks. Put both sides on one network, or publish the \
         port, and send only from assigned addresses"
    };
    fix.into()
}
