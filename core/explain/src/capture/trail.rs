//! Orders the sightings of a packet into the path that it took.
//!
//! The hosts' clocks differ, and a bridge can flood a frame to several ports. The order therefore comes from the
//! topology: the trail is the longest chain of sightings in which each can follow the one before.

use std::net::IpAddr;

use model::MacAddr;

use crate::capture::{Hop, ProbeCapture};
use crate::context::{Interface, RequestContext};
use crate::inventory::Site;
use crate::observer::{Class, Flow, Route, Sighting, Space};

/// Limits the search, whose worst case is exponential. Real trails need fewer than a hundred visits.
const MAX_VISITS: usize = 2000;

/// Returns the trail of the sightings that `select` accepts. It starts in `origin`, or else where the packet enters
/// the watched namespaces.
pub(crate) fn follow<'a>(
    capture: &'a ProbeCapture,
    origin: Option<&Site>,
    select: impl Fn(&Sighting) -> bool,
) -> Vec<Hop<'a>> {
    // An overlay's bridge floods to containers that have nothing to do with the path.
    let hops: Vec<Hop<'a>> = capture
        .hops()
        .filter(|hop| select(hop.seen))
        .filter(|hop| !(matches!(hop.at.site.space, Space::Overlay(_)) && capture.is_uplink(hop.at)))
        .collect();

    let mut best = Vec::new();
    let mut visits = 0;
    for (index, hop) in hops.iter().enumerate() {
        let is_start = match origin {
            Some(site) => hop.at.site == site && hop.seen.outgoing,
            None => !hop.seen.outgoing,
        };
        if is_start {
            extend(capture, &hops, &mut vec![index], &mut best, &mut visits);
        }
    }

    best.into_iter().map(|index| hops[index]).collect()
}

pub(crate) fn of_class<'a>(capture: &'a ProbeCapture, origin: Option<&Site>, class: Class) -> Vec<Hop<'a>> {
    follow(capture, origin, |seen| seen.class == class)
}

fn extend(capture: &ProbeCapture, hops: &[Hop<'_>], trail: &mut Vec<usize>, best: &mut Vec<usize>, visits: &mut usize) {
    if trail.len() > best.len() || (trail.len() == best.len() && detours(hops, trail) < detours(hops, best)) {
        best.clone_from(trail);
    }

    let Some(&last) = trail.last() else { return };
    for next in 0..hops.len() {
        if *visits < MAX_VISITS && !trail.contains(&next) && can_follow(capture, hops[last], hops[next]) {
            *visits += 1;
            trail.push(next);
            extend(capture, hops, trail, best, visits);
            trail.pop();
        }
    }
}

/// Counts the times that `trail` leaves a namespace and returns to it unseen. The request for an exposed address
/// arrives on the parent twice, so its sightings can also be chained in the wrong order, with such a detour.
fn detours(hops: &[Hop<'_>], trail: &[usize]) -> usize {
    let pairs = trail.windows(2).map(|pair| (hops[pair[0]], hops[pair[1]]));
    pairs.filter(|(from, to)| from.seen.outgoing && !to.seen.outgoing && from.at.site == to.at.site).count()
}

fn can_follow(capture: &ProbeCapture, from: Hop<'_>, to: Hop<'_>) -> bool {
    let a = from.at;
    let b = to.at;
    let is_lower = |upper, lower| capture.lower(upper).is_some_and(|found| found.is(lower));
    let is_master = |port: Interface<'_>, master| port.master().is_some_and(|found| found.is(master));
    let same_host = a.site.host == b.site.host;

    if from.seen.tunnel.is_none() && to.seen.tunnel.is_some() {
        return same_host && a.link.vxlan.is_some() && from.seen.outgoing && to.seen.outgoing;
    }
    if from.seen.tunnel.is_some() && to.seen.tunnel.is_none() {
        return same_host && b.link.vxlan.is_some() && !from.seen.outgoing && !to.seen.outgoing;
    }

    match (from.seen.outgoing, to.seen.outgoing) {
        // A filter hands these packets to the parent interface.
        (false, _) if a.link.name == plan::exposed::HOST_LINK => {
            a.site == b.site && !to.seen.outgoing && from.order < to.order
        }
        (false, false) => is_master(a, b) || (b.link.kind != "veth" && is_lower(b, a)),
        (false, true) => {
            let stays_on_bridge = a.link.port.is_none() || a.link.master == b.link.master;
            a.site == b.site && from.order < to.order && stays_on_bridge
        }
        (true, true) => is_master(b, a) || (a.link.kind != "veth" && is_lower(a, b)),
        (true, false) => {
            let are_siblings = a.shares_parent() && b.shares_parent() && same_host && a.link.lower == b.link.lower;
            let loops_back = a.link.kind == "loopback" && a.is(b);
            is_lower(a, b) || are_siblings || loops_back || (capture.is_uplink(a) && capture.is_uplink(b))
        }
    }
}

/// A routing decision: the interface and the neighbor to which a namespace passed the packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handoff<'a> {
    pub(crate) at: Interface<'a>,
    pub(crate) destination: IpAddr,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) table: Option<u32>,
    /// The destination MAC address of the frame, if one was sent.
    pub(crate) mac: Option<MacAddr>,
}

impl<'a> Handoff<'a> {
    /// Returns the decision that a route lookup predicts.
    pub(crate) fn predict(
        cx: &RequestContext<'_>,
        capture: &'a ProbeCapture,
        site: &Site,
        flow: Flow,
        input: Option<u32>,
    ) -> Option<Self> {
        let Route::Via { link, gateway, table, .. } = cx.route(site, flow, input)? else { return None };
        let at = capture.interface(site, link)?;
        Some(Self { at, destination: flow.destination.ip(), gateway, table, mac: None })
    }

    /// Returns the decision that a route lookup predicts for a local packet of any protocol.
    pub(crate) fn toward(
        cx: &RequestContext<'_>,
        capture: &'a ProbeCapture,
        site: &Site,
        address: IpAddr,
    ) -> Option<Self> {
        let Route::Via { link, gateway, table, .. } = cx.route_to(site, address)? else { return None };
        let at = capture.interface(site, link)?;
        Some(Self { at, destination: address, gateway, table, mac: None })
    }

    /// Returns whether the destination should be a neighbor, but nothing on the link answers for it.
    pub(crate) fn is_vacant(&self, cx: &RequestContext<'_>) -> bool {
        let Self { at, destination, gateway, .. } = *self;
        if gateway.is_some() || at.link.no_arp {
            return false;
        }
        if at.link.kind == "bridge" && !at.link.carrier {
            return true;
        }

        cx.solicit(at, &[destination]).is_some_and(|owners| owners.is_empty())
    }

    /// Returns the decision that led to the hop at `index`, or `None` if the packet was not routed there.
    pub(crate) fn observed(
        cx: &RequestContext<'_>,
        capture: &'a ProbeCapture,
        trail: &[Hop<'a>],
        index: usize,
    ) -> Option<Self> {
        let hop = trail.get(index).filter(|hop| hop.seen.outgoing)?;
        let previous = index.checked_sub(1).map(|index| trail[index]);
        let inner_mac = hop.seen.macs.map(|(_, destination)| destination);

        let (flow, input, mac) = match (previous, hop.seen.tunnel) {
            (Some(previous), Some(tunnel)) if previous.seen.tunnel.is_none() => {
                let flow =
                    Flow { protocol: crate::Protocol::Udp, source: None, mark: 0, destination: tunnel.destination };
                (flow, None, tunnel.mac)
            }
            (None, _) => (flow_of(capture, hop.seen, hop.seen), None, inner_mac),
            (Some(previous), None) if !previous.seen.outgoing && previous.at.link.port.is_none() => {
                (flow_of(capture, previous.seen, hop.seen), Some(previous.at.link.index), inner_mac)
            }
            _ => return None,
        };

        // Firewall marks and NAT can make the real decision differ from the lookup.
        let predicted = Self::predict(cx, capture, hop.at.site, flow, input).filter(|found| found.at.is(hop.at))?;
        Some(Self { mac, ..predicted })
    }

    pub(crate) fn next_hop(&self) -> IpAddr {
        self.gateway.unwrap_or(self.destination)
    }
}

/// Returns the flow for a route lookup. Routing happens after destination NAT and before source NAT.
pub(crate) fn flow_of(capture: &ProbeCapture, before: &Sighting, after: &Sighting) -> Flow {
    let source = Some(before.source.ip());
    let mark = before.source.port();
    Flow { protocol: capture.flow.protocol, source, mark, destination: after.destination }
}
