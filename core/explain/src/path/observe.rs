//! Repeats a path's probe, and chooses the namespaces to watch and the packets to trace each time.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Path;
use crate::capture::{Hop, ProbeCapture};
use crate::context::RequestContext;
use crate::inventory::{PathEnd, Site};
use crate::observation::{Class, Flow, Route, Space, Traced};
use crate::query::{Action, Answer, Outcome};
use crate::{containers, lan, trail};

/// How long the first probe waits, in milliseconds. It allows for one retransmitted SYN.
pub(crate) const FIRST_WAIT_MS: u32 = 1300;
/// How long later probes wait. A router gives up on ARP and reports that after 3 seconds.
const WAIT_MS: u32 = 3300;
/// The most probes for one path. Each further one watches more namespaces, or traces the firewall.
const MAX_ROUNDS: usize = 4;
/// The most kinds of packets to trace through the firewall.
const MAX_TRACED: usize = 12;

impl<'a> Path<'a> {
    /// Probes until more observation would not help. Also returns whether an earlier probe failed.
    pub(super) fn observe(&mut self, cx: &'a RequestContext<'a>) -> Option<(ProbeCapture, Outcome, bool)> {
        let inventory = cx.inventory;
        let mut sites = BTreeSet::<Site>::from_iter(inventory.sites(&self.source, &self.destination));
        sites.extend(inventory.sites(&self.destination, &self.source));
        sites.extend(self.entry.as_ref().and_then(|entry| entry.site.clone()));

        let mut traced = Vec::new();
        let mut was_soliciting = false;
        for number in 1..=MAX_ROUNDS {
            let is_last = number == MAX_ROUNDS;
            let flow = cx.flow(self.protocol, self.from, self.to);
            let wait_ms = if traced.is_empty() { FIRST_WAIT_MS } else { WAIT_MS };
            let receiver = self.entry.as_ref().unwrap_or(&self.destination);
            let site = self.source.site.as_ref().or(receiver.site.as_ref())?;
            let action = if self.source.site.is_some() {
                Action::Probe { flow, wait_ms }
            } else {
                let network = receiver.endpoint().map(|endpoint| endpoint.network.clone());
                Action::Simulate { flow, wait_ms, network, is_unused: self.from.is_some_and(lan::is_simulated) }
            };
            let (capture, answer) = ProbeCapture::run(cx, &sites, flow, &traced, || cx.act(site, action));
            if !capture.states.contains_key(site) {
                return None;
            }
            let Answer::Outcome(outcome) = answer? else { return None };

            if outcome == Outcome::PortInUse {
                continue;
            }
            if was_soliciting && !is_last && self.missed_solicitation(cx, &capture) {
                was_soliciting = false;
                continue;
            }
            was_soliciting = solicitations(&capture).next().is_some();

            let known = sites.len();
            if let Some(end) = self.discover(cx, &capture) {
                sites.extend(inventory.sites(&end, &self.source));
            }
            let is_final = sites.len() == known && (outcome == Outcome::Completed || !traced.is_empty());
            if is_final || is_last {
                return Some((capture, outcome, !traced.is_empty()));
            }
            if outcome != Outcome::Completed {
                traced = to_trace(cx, &capture);
                if let Some(neighbor) = self.next_hop_of_reply(cx).map(Traced::Neighbor)
                    && !traced.contains(&neighbor)
                {
                    traced.push(neighbor);
                }
            }
        }
        None
    }

    /// Returns the neighbor that the destination must resolve in order to reply.
    ///
    /// Neighbor caches change between probes, so the next one can get that far even if the last one did not.
    fn next_hop_of_reply(&self, cx: &RequestContext<'_>) -> Option<IpAddr> {
        let sender = self.source.site.as_ref()?;
        let receiver = self.destination.site.as_ref()?;
        let Route::Via { source, .. } = cx.route_to(sender, self.to.ip())? else { return None };
        let from = self.from.or(source)?;

        let Route::Via { gateway, .. } = cx.route_to(receiver, from)? else { return None };
        Some(gateway.unwrap_or(from))
    }

    /// Returns whether the probe was not sent, and one end saw no solicitation that would explain this.
    ///
    /// The kernel gives up on a neighbor one second after its last solicitation. A probe in that second fails without
    /// causing any packet, and the next one starts over. Watches start one after another, so only one end may have
    /// seen that solicitation. Those for other addresses, which any LAN has, say nothing about it.
    fn missed_solicitation(&self, cx: &RequestContext<'_>, capture: &ProbeCapture) -> bool {
        if capture.hops_of(Class::Request).next().is_some() {
            return false;
        }

        let next_hop = match self.source.site.as_ref().and_then(|site| cx.route_to(site, self.to.ip())) {
            Some(Route::Via { gateway: Some(gateway), .. }) => gateway,
            _ => self.to.ip(),
        };
        let mut sites = [&self.source, &self.destination].into_iter().filter_map(|end| end.site.as_ref());
        sites.any(|site| !saw_solicitation(capture, site, next_hop))
    }

    /// Returns the container to which the request was last sent: a router, or the target of a NAT rule. The latter
    /// becomes the path's destination.
    fn discover(&mut self, cx: &'a RequestContext<'a>, capture: &ProbeCapture) -> Option<PathEnd<'a>> {
        let inventory = cx.inventory;
        let last = *trail::of_class(capture, self.source.site.as_ref(), Class::Request).last()?;
        let host = &last.at.site.host;
        let destination = last.seen.destination;

        let is_local = last.seen.outgoing
            && last.at.link.kind == "veth"
            && last.at.link.port.is_some()
            && capture.is_uplink(last.at);
        if is_local && let Some(container) = containers::locate(cx, host, destination.ip()) {
            self.destination = container;
            return Some(self.destination.clone());
        }

        let (_, mac) = last.seen.macs?;
        let is_for_host = self.destination.site.as_ref().is_some_and(|site| site.space == Space::Host);
        let translated = Some(destination.ip()).filter(|address| is_for_host && *address != self.to.ip());
        if let Some(target) = inventory.with_mac(mac).find(|it| it.ips().any(|own| Some(own) == translated)) {
            self.destination = inventory.pinned_container(target);
            return Some(self.destination.clone());
        }

        let router = inventory.with_mac(mac).find(|endpoint| self.source.is_on(&endpoint.network_id))?;
        Some(inventory.unpinned_container(router))
    }
}

fn solicitations(capture: &ProbeCapture) -> impl Iterator<Item = Hop<'_>> {
    capture.hops().filter(|hop| matches!(hop.seen.class, Class::Solicit(_)))
}

fn saw_solicitation(capture: &ProbeCapture, site: &Site, target: IpAddr) -> bool {
    capture.hops_of(Class::Solicit(target)).any(|hop| hop.at.site == site)
}

/// Returns the packets that a failed attempt depended on: the probe, its tunnels and its neighbors.
pub(crate) fn to_trace(cx: &RequestContext<'_>, capture: &ProbeCapture) -> Vec<Traced> {
    let Flow { destination, .. } = capture.flow;
    let mut all = vec![Traced::Probe(destination)];
    all.extend(capture.hops_of(Class::Request).map(|hop| Traced::Probe(hop.seen.destination)));

    let vteps: BTreeSet<IpAddr> = capture.states.keys().filter_map(|site| cx.inventory.vtep(&site.host)).collect();
    for hop in capture.hops().filter(|hop| hop.seen.outgoing && hop.seen.class != Class::Encrypted) {
        if hop.at.encrypts() {
            let encrypted = capture.hops_of(Class::Encrypted).find(|hop| vteps.contains(&hop.seen.destination.ip()));
            let port = encrypted.map_or(plan::wireguard::DEFAULT_PORT, |hop| hop.seen.destination.port());
            all.extend(tunnels_between(&vteps, port, None));
        } else if let Some((vni, port)) = hop.at.link.vxlan {
            all.extend(tunnels_between(&vteps, port, Some(vni)));
        }
        if let Some(outer) = hop.seen.tunnel {
            all.push(Traced::Tunnel { source: outer.source, destination: outer.destination, vni: Some(outer.vni) });
        }
    }

    // A request that the sender's own firewall drops is never seen, so trace each container's next hop in any case.
    for site in capture.states.keys().filter(|site| site.space.is_container()) {
        if let Some(Route::Via { gateway, .. }) = cx.route_to(site, destination.ip()) {
            all.push(Traced::Neighbor(gateway.unwrap_or(destination.ip())));
        }
    }
    for hop in capture.hops() {
        if let Class::Solicit(target) = hop.seen.class
            && hop.seen.outgoing
            && hop.at.has(hop.seen.source.ip())
        {
            all.push(Traced::Neighbor(target));
        }
    }

    let mut distinct = Vec::new();
    for traced in all {
        if distinct.len() < MAX_TRACED && !distinct.contains(&traced) {
            distinct.push(traced);
        }
    }
    distinct
}

/// Returns the tunnels from each of `vteps` to each of the others.
fn tunnels_between(vteps: &BTreeSet<IpAddr>, port: u16, vni: Option<u32>) -> Vec<Traced> {
    let mut tunnels = Vec::new();
    for &source in vteps {
        for &to in vteps.iter().filter(|to| **to != source) {
            tunnels.push(Traced::Tunnel { source, destination: (to, port).into(), vni });
        }
    }
    tunnels
}
