//! One experiment: watch some namespaces, send packets, and collect what each namespace saw.

pub(crate) mod narrate;
pub(crate) mod trail;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::HostId;

pub(crate) use self::trail::Handoff;
use crate::context::{Interface, RequestContext};
use crate::inventory::{PathEnd, Site};
use crate::observer::{Answer, Class, Flow, Query, Route, Sighting, Space, State, Traced};
use crate::report::Direction;

/// The flow of one probe, and the packets and state that each watched namespace reported for it.
pub(crate) struct ProbeCapture {
    pub(crate) flow: Flow,
    pub(crate) states: BTreeMap<Site, State>,
}

/// A packet on an interface.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hop<'a> {
    pub(crate) at: Interface<'a>,
    pub(crate) seen: &'a Sighting,
    /// The position among the namespace's sightings.
    pub(crate) order: usize,
}

impl ProbeCapture {
    /// Watches `sites` while `send` runs.
    pub(crate) fn run<T>(
        cx: &RequestContext<'_>,
        sites: &BTreeSet<Site>,
        flow: Flow,
        traced: &[Traced],
        send: impl FnOnce() -> T,
    ) -> (Self, T) {
        Self::watch(cx, sites, flow, traced, None, send)
    }

    /// Reads the state of `sites` for a flow to a broadcast or multicast address, without sending anything.
    pub(crate) fn inspect(cx: &RequestContext<'_>, sites: &BTreeSet<Site>, flow: Flow) -> Self {
        Self::watch(cx, sites, flow, &[], Some(flow.destination.ip()), || ()).0
    }

    fn watch<T>(
        cx: &RequestContext<'_>,
        sites: &BTreeSet<Site>,
        flow: Flow,
        traced: &[Traced],
        group: Option<IpAddr>,
        send: impl FnOnce() -> T,
    ) -> (Self, T) {
        let id = cx.observer.random();
        let hosts: BTreeSet<_> = sites.iter().map(|site| &site.host).collect();
        for host in &hosts {
            let spaces = sites.iter().filter(|site| site.host == **host).map(|site| site.space.clone()).collect();
            let Flow { protocol, mark, .. } = flow;
            ask(cx, host, &Query::Watch { id, spaces, protocol, mark, traced: traced.to_vec(), group });
        }

        let result = send();

        let mut states = BTreeMap::new();
        for host in hosts {
            let Some(Answer::States(found)) = ask(cx, host, &Query::Collect(id)) else { continue };
            for (space, state) in found {
                states.insert(Site { host: host.clone(), space }, sanitized(state));
            }
        }
        (Self { flow, states }, result)
    }

    pub(crate) fn interfaces(&self) -> impl Iterator<Item = Interface<'_>> {
        self.states.iter().flat_map(|(site, state)| state.links.iter().map(move |link| Interface { site, state, link }))
    }

    pub(crate) fn interfaces_in<'a>(&'a self, site: &Site) -> impl Iterator<Item = Interface<'a>> + use<'a> {
        let found = self.states.get_key_value(site).into_iter();
        found.flat_map(|(site, state)| state.links.iter().map(move |link| Interface { site, state, link }))
    }

    pub(crate) fn interface(&self, site: &Site, index: u32) -> Option<Interface<'_>> {
        self.interfaces_in(site).find(|at| at.link.index == index)
    }

    /// Returns the parent interface or veth peer, if it is in a watched namespace.
    pub(crate) fn lower(&self, at: Interface<'_>) -> Option<Interface<'_>> {
        if at.link.vxlan.is_some() {
            return None;
        }

        let (space, index) = at.link.lower.clone()?;
        self.interface(&Site { host: at.site.host.clone(), space }, index)
    }

    /// Returns the macvlan interface of a guard, if `at` is either end of the veth pair that leads to it.
    pub(crate) fn guard_uplink(&self, at: Interface<'_>) -> Option<Interface<'_>> {
        if at.link.kind != "veth" {
            return None;
        }

        let is_guard = |end: &Interface<'_>| matches!(end.site.space, Space::Guard(_));
        let guard = if is_guard(&at) { at.site } else { self.lower(at).filter(is_guard)?.site };
        self.interfaces_in(guard).find(|other| other.shares_parent())
    }

    /// Returns whether what the interface sends leaves the watched namespaces of its host.
    pub(crate) fn is_uplink(&self, at: Interface<'_>) -> bool {
        !matches!(at.link.kind.as_str(), "bridge" | "bond" | "vxlan" | "loopback") && self.lower(at).is_none()
    }

    pub(crate) fn hops(&self) -> impl Iterator<Item = Hop<'_>> {
        self.states.iter().flat_map(move |(site, state)| {
            state
                .sightings
                .iter()
                .enumerate()
                .filter_map(move |(order, seen)| Some(Hop { at: self.interface(site, seen.link)?, seen, order }))
        })
    }

    pub(crate) fn hops_of(&self, class: Class) -> impl Iterator<Item = Hop<'_>> {
        self.hops().filter(move |hop| hop.seen.class == class)
    }
}

/// Runs a query on `host`, and gives up on the host if the query fails there.
fn ask(cx: &RequestContext<'_>, host: &HostId, query: &Query) -> Option<Answer> {
    match cx.ask(host, query)? {
        Answer::Failed(reason) => {
            cx.give_up(host, reason);
            None
        }
        answer => Some(answer),
    }
}

/// Restricts the names that commands contain, which another host or a container chose. Backticks delimit a command in a
/// fix, and the kernel allows neither slashes nor spaces in an interface's name.
fn sanitized(mut state: State) -> State {
    let is_unsafe = |c: char| c == '`' || c == '&' || c.is_control();
    state.path = state.path.replace(is_unsafe, "?");
    for link in &mut state.links {
        link.name = link.name.replace(|c: char| is_unsafe(c) || c == '/' || c.is_whitespace(), "?");
    }
    state
}

/// One direction of a flow: the trail of one packet, with the ends of its path.
#[derive(Clone, Copy)]
pub(crate) struct Leg<'a> {
    pub(crate) cx: &'a RequestContext<'a>,
    pub(crate) capture: &'a ProbeCapture,
    pub(crate) direction: Direction,
    pub(crate) from: &'a PathEnd<'a>,
    pub(crate) to: &'a PathEnd<'a>,
    /// The namespace that sent the packet, if it is watched.
    pub(crate) origin: Option<&'a Site>,
    /// The packet's addresses when it was sent.
    pub(crate) flow: Flow,
    pub(crate) trail: &'a [Hop<'a>],
}

/// The most kinds of packets to trace through the firewall.
const MAX_TRACED: usize = 12;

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
