//! Finds out why a trail ends where it does.
//!
//! Each function examines one kind of evidence and returns the failing step, or `None` if that evidence shows nothing
//! wrong. [`Leg::diagnose`] tries the conclusive kinds first.

pub(crate) mod address;
pub(crate) mod asymmetry;
mod bridge;
mod control;
mod docker_bridge;
pub(crate) mod exposed;
mod firewall;
mod forwarding;
mod host;
pub(crate) mod host_access;
mod interface;
mod limits;
mod neighbor;
mod own_host;
mod peering;
pub(crate) mod ports;
pub(crate) mod published;
mod routed;
mod routing;
mod rule;
mod socket;
mod subnet;
mod switch;
mod tunnel;
mod vlan;

pub(crate) use firewall::{any as firewall_block, counted_on as counted_block};
pub(crate) use forwarding::intercepted;
pub(crate) use host::failed as failed_host;

use crate::capture::{Handoff, Hop, Leg, narrate};
use crate::inventory::Site;
use crate::lookup::lan;
use crate::observer::Traced;
use crate::{Cause, Direction, Step, StepKind, network_policy};

/// Where the failing step belongs.
pub(crate) enum Loss {
    /// The sender made a mistake, so the trail is irrelevant.
    AtOrigin(Step),
    /// The step follows the trail.
    AfterTrail(Step),
}

impl Leg<'_> {
    pub(crate) fn diagnose(&self) -> Loss {
        let last = self.trail.last().copied();
        let arrived = last.is_some_and(|hop| is_received(hop) && Some(hop.at.site) == self.to.site.as_ref());
        let is_accepted = arrived && last.is_some_and(is_addressee);

        if let Some(step) = exposed::refused(self).or_else(|| published::misrouted(self)) {
            return Loss::AfterTrail(step);
        }
        if let Some(step) = forwarding::stale_translation(self) {
            return Loss::AfterTrail(step.with_direction(self.direction));
        }
        if let Some(step) = host_access::return_path_bypassed(self) {
            return Loss::AfterTrail(step.with_direction(self.direction));
        }
        if !arrived && let Some(step) = routed::misdirected(self).or_else(|| self.wrong_route()) {
            return Loss::AfterTrail(step.with_direction(self.direction));
        }

        if let Some(step) = routing::bypasses_nat(self) {
            return Loss::AtOrigin(step.with_direction(self.direction));
        }
        if !arrived && let Some(step) = self.sender_fault() {
            return Loss::AtOrigin(step.with_direction(self.direction));
        }

        let found = published::unknown_container(self).or_else(|| self.direct_evidence(arrived, is_accepted));
        let found = found.or_else(|| self.indirect_evidence()).or_else(|| forwarding::lost_in_vpn(self));
        let step = found.unwrap_or_else(|| self.last_seen());
        let step = asymmetry::instead_of(self, step);
        let step = forwarding::mention_interception(self, step);
        let step = peering::instead_of(self, step);
        let step = address::instead_of(self, step);
        let step = host::instead_of(self, step).notes(forwarding::context(self));
        let step = limits::mention(self, step);
        // Examining the destination can show that it is the reply that fails.
        Loss::AfterTrail(if self.direction == Direction::Reply { step.with_direction(self.direction) } else { step })
    }

    fn wrong_route(&self) -> Option<Step> {
        forwarding::strayed(self).or_else(|| forwarding::covered(self))
    }

    fn sender_fault(&self) -> Option<Step> {
        interface::of_sender(self)
            .or_else(|| routing::detour(self))
            .or_else(|| host_access::bypassed(self))
            .or_else(|| routing::missing_gateway(self))
            .or_else(|| subnet::sent_to_router(self))
    }

    /// Looks for a proven cause. Some are ruled out if the packet `arrived` in the receiver's namespace, or if it
    /// `is_accepted` by the interface there.
    fn direct_evidence(&self, arrived: bool, is_accepted: bool) -> Option<Step> {
        if !arrived && let Some(step) = routing::separate_networks(self).or_else(|| routing::redirected(self)) {
            return Some(step);
        }

        if let Some(step) = network_policy::dropped(self).or_else(|| ports::on_lan::closed(self)) {
            return Some(step);
        }
        if let Some(step) = docker_bridge::kept_apart(self) {
            return Some(step);
        }
        let blocked = firewall::traced(self, |traced, way| matches!(traced, Traced::Probe(_)) && way == self.direction);
        if blocked.is_some() {
            return blocked;
        }

        if !is_accepted && let Some(step) = interface::of_receiver(self) {
            return Some(step);
        }
        if !arrived && let Some(step) = address::duplicate(self.cx, self.capture, self.to) {
            return Some(step);
        }
        if !arrived && let Some(step) = switch::isolated_siblings(self).or_else(|| routed::lost(self)) {
            return Some(step);
        }
        if let Some(step) = neighbor::wrong_mac(self) {
            return Some(step);
        }

        if let Some(&hop) = self.trail.last() {
            return self.after(hop);
        }
        let origin = self.origin?;
        routing::send(self, origin, self.flow, None)
    }

    /// Examines what should have happened to the packet after `hop`.
    fn after(&self, hop: Hop<'_>) -> Option<Step> {
        if !hop.seen.outgoing {
            return match hop.seen.tunnel {
                Some(outer) => tunnel::decapsulate(self, hop, outer),
                None if hop.at.link.port.is_some() => bridge::forward(self, hop),
                None => routing::receive(self, hop).or_else(|| switch::misaddressed(self, hop)),
            };
        }

        if hop.seen.tunnel.is_none() && hop.at.link.vxlan.is_some() {
            tunnel::encapsulate(self, hop)
        } else if self.capture.is_uplink(hop.at) {
            match hop.seen.tunnel {
                Some(outer) => tunnel::cross(self, hop, outer),
                None => switch::cross(self, hop),
            }
        } else if hop.at.link.kind == "bridge" {
            bridge::forward(self, hop)
        } else if let Some(step) = interface::chain(self, hop.at) {
            Some(step)
        } else {
            let lower = self.capture.lower(hop.at)?;
            interface::xdp(self, lower)
        }
    }

    /// Looks at counters and ICMP errors, which suggest a cause without proving it.
    fn indirect_evidence(&self) -> Option<Step> {
        let sites = match self.trail.last() {
            None => {
                let origin = self.origin?;
                vec![origin]
            }
            Some(hop) if !hop.seen.outgoing => vec![hop.at.site],
            Some(hop) if self.capture.is_uplink(hop.at) => Vec::new(),
            Some(hop) => {
                let lower = hop.at.link.lower.as_ref().map(|(space, _)| space);
                let next = self
                    .capture
                    .states
                    .keys()
                    .filter(|site| site.host == hop.at.site.host && Some(&site.space) == lower);
                next.chain([hop.at.site]).collect()
            }
        };

        sites.into_iter().find_map(|site| firewall::counted(self, site)).or_else(|| switch::rejection(self))
    }

    fn last_seen(&self) -> Step {
        let packet = self.packet();
        let cx = self.cx;

        let Some(&hop) = self.trail.last() else {
            let place = self.origin.map(|site| cx.place(site)).unwrap_or_default();
            let summary = format!("The {packet} never leaves {}", self.from.name);
            return Step::failed(StepKind::Interface, Cause::PacketLost, place, summary)
                .notes(self.origin.map(|site| self.gaps(site)).unwrap_or_default())
                .with_fix(unknown_cause(&self.from.name));
        };

        let source = narrate::socket(hop.seen.source);
        let destination = narrate::socket(hop.seen.destination);
        let summary = format!("The {packet} was last seen {}", narrate::position(cx, hop));
        let addresses = format!("It was addressed from {source} to {destination}");
        if hop.seen.outgoing && self.capture.is_uplink(hop.at) {
            return switch::beyond(self, summary).note(addresses);
        }

        let mut suspects = vec![hop.at];
        if hop.seen.outgoing
            && let Some(next) = self.capture.lower(hop.at)
        {
            suspects.push(next);
        }
        let dropped = suspects.into_iter().filter(|at| at.link.dropped > 0);
        Step::failed(StepKind::Interface, Cause::PacketLost, cx.place_of(hop.at), summary)
            .note(addresses)
            .notes(dropped.map(|at| format!("{} dropped {} packets", cx.name_of(at), at.link.dropped)))
            .notes(self.gaps(hop.at.site))
            .with_fix(unknown_cause(&cx.name(hop.at.site)))
    }

    /// Returns the parts of the firewall of `site` that could not be traced.
    fn gaps(&self, site: &Site) -> Vec<String> {
        self.capture.states.get(site).map(|state| state.gaps.clone()).unwrap_or_default()
    }

    /// Returns what to call the packet.
    fn packet(&self) -> &'static str {
        if self.direction == Direction::Request { "request" } else { "reply" }
    }
}

/// Returns the advice to show instead of a fix if nothing explains a loss in the namespace `name`.
fn unknown_cause(name: &str) -> String {
    format!(
        "The cause is unknown. The packet was last seen in {name}, and no route, firewall rule or drop counter that \
         Trunkline can read there explains its loss"
    )
}

/// Tests what a simulated request skips: that only the container has its address, and that the switch passes its
/// frames.
pub(crate) fn beyond_simulation(reply: &Leg<'_>) -> Option<Step> {
    let at = reply.trail.first()?.at;
    if let Some(step) = interface::chain(reply, at).or_else(|| address::duplicate(reply.cx, reply.capture, reply.from))
    {
        return Some(step);
    }

    // The reply to a client that does not exist stays on the host, so the router's answer must do instead.
    let client = reply.flow.destination.ip();
    let destination = if lan::is_simulated(client) { lan::routers(reply.from.endpoint()?).next()? } else { client };
    let handoff = Handoff { at, destination, gateway: None, table: None, mac: None };
    // The interface of an exposed address has no prefix.
    let is_neighbor =
        at.link.addresses.iter().chain(&reply.from.endpoint()?.addresses).any(|own| own.contains(&destination));
    if is_neighbor && handoff.is_vacant(reply.cx) { Some(neighbor::unanswered(reply, &handoff)) } else { None }
}

/// Returns whether the hop hands the packet to its namespace, and not to a bridge or a tunnel.
fn is_received(hop: Hop<'_>) -> bool {
    !hop.seen.outgoing && hop.seen.tunnel.is_none() && hop.at.link.port.is_none()
}

/// Returns whether the packet is addressed to the hop's interface.
fn is_addressee(hop: Hop<'_>) -> bool {
    let has_mac = hop.at.link.mac.is_none() || hop.seen.macs.is_none_or(|(_, to)| hop.at.accepts(to));
    has_mac && hop.at.has(hop.seen.destination.ip())
}
