//! One experiment: watch some namespaces, send packets, and collect what each namespace saw.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::{HostId, MacAddr};

use crate::context::RequestContext;
use crate::inventory::Site;
use crate::observation::{Class, Flow, Link, Sighting, Space, State, Traced};
use crate::query::{Answer, Query};

/// The flow of one probe, and the packets and state that each watched namespace reported for it.
pub(crate) struct ProbeCapture {
    pub(crate) flow: Flow,
    pub(crate) states: BTreeMap<Site, State>,
}

/// An interface in a watched namespace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Interface<'a> {
    pub(crate) site: &'a Site,
    pub(crate) state: &'a State,
    pub(crate) link: &'a Link,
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

impl Interface<'_> {
    /// Returns whether the interface passes a unicast frame for `mac` to IP. A request for an exposed address is
    /// redirected to the host's parent interface, and keeps the MAC address of the interface that it came through.
    pub(crate) fn accepts(self, mac: MacAddr) -> bool {
        self.link.mac == Some(mac) || (self.site.space == Space::Host && mac == plan::exposed::HOST_MAC)
    }

    pub(crate) fn is(self, other: Interface<'_>) -> bool {
        self.site == other.site && self.link.index == other.link.index
    }

    pub(crate) fn has(self, address: IpAddr) -> bool {
        self.link.addresses.iter().any(|own| own.addr() == address)
    }

    pub(crate) fn master(self) -> Option<Self> {
        let index = self.link.master?;
        self.state.links.iter().find(|link| link.index == index).map(|link| Self { link, ..self })
    }

    /// Returns whether this is a macvlan or ipvlan interface.
    pub(crate) fn shares_parent(self) -> bool {
        matches!(self.link.kind.as_str(), "macvlan" | "ipvlan")
    }

    /// Returns whether this is a WireGuard interface. wireguard-go uses a TUN device.
    pub(crate) fn encrypts(self) -> bool {
        self.site.space == Space::Transit && self.link.kind != "loopback"
    }
}
