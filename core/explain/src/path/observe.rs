//! Repeats a path's probe, and chooses the namespaces to watch and the packets to trace each time.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Path;
use crate::capture::{Hop, ProbeCapture, to_trace, trail};
use crate::context::{FIRST_WAIT_MS, RequestContext};
use crate::inventory::{PathEnd, Site};
use crate::lookup::{containers, lan};
use crate::observer::{Action, Answer, Class, Outcome, Route, Space, Traced};

/// How long later probes wait. A router gives up on ARP and reports that after 3 seconds.
const WAIT_MS: u32 = 3300;
/// The most probes for one path. Each further one watches more namespaces, or traces the firewall.
const MAX_ROUNDS: usize = 4;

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
