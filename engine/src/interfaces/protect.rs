//! Gives the containers' ports the [port filter](crate::port_filter), or the little that can be done without it.

use kernel::{Error, Netns};
use model::{Endpoint, FindingCode, Network, Problem};
use plan::port_filter::{Role, fallback, release, scope};
use plan::shaping::Change;
use plan::{LinkPlan, LinkTag};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::namespaces;
use crate::port_filter::{Interface, PortId, Segment};

/// The veth pair between a container and a bridge or a guard.
#[derive(Clone)]
pub(crate) struct FilteredPort {
    pub(crate) id: PortId,
    /// The end outside the container.
    pub(crate) interface: Interface,
    /// The namespace of the container's end.
    pub(crate) peer_netns: Netns,
    pub(crate) peer: Peer,
}

/// Identifies the container's end of a veth pair.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Tagged(LinkTag),
    Index(u32),
}

/// One of an endpoint's ports, which may not exist.
pub(crate) struct PortPlan {
    id: PortId,
    pub(crate) netns: Netns,
    pub(crate) link: LinkPlan,
    segment: Segment,
    role: Role,
}

impl PortPlan {
    pub(crate) fn on_overlay(
        cx: &Context,
        netns: &Netns,
        network: &Network,
        endpoint: &Endpoint,
        link: LinkPlan,
    ) -> Self {
        // The caller's copy may predate an update.
        let role = Role::overlay(&cx.registry.lock().networks.get(&network.id).unwrap_or(network).settings, endpoint);
        let segment = Segment::Overlay(network.id.clone());
        Self { id: PortId::Endpoint(endpoint.id.clone()), netns: netns.clone(), link, segment, role }
    }

    pub(crate) fn in_guard(netns: &Netns, network: &Network, endpoint: &Endpoint, link: LinkPlan) -> Self {
        let role = Role::guard(&network.settings, endpoint);
        let segment = Segment::Guard(endpoint.id.clone());
        Self { id: PortId::Endpoint(endpoint.id.clone()), netns: netns.clone(), link, segment, role }
    }

    pub(crate) fn on_egress_bridge(endpoint: &Endpoint, link: LinkPlan) -> Self {
        let role = Role::on_host(link.master.as_ref().and_then(|port| port.station));
        Self { id: PortId::Egress(endpoint.id.clone()), netns: Netns::Host, link, segment: Segment::EgressBridge, role }
    }

    /// Describes the port once it has `index`. Both ends of its veth pair have the same tag.
    pub(crate) fn at(self, endpoint: &Endpoint, index: u32) -> FilteredPort {
        let mut interface = Interface::new(self.netns, index, self.segment, self.role);
        if matches!(self.id, PortId::Egress(_)) {
            let overlay = plan::overlay::gateway_routes(endpoint).map(|route| route.destination);
            interface.routed = overlay.chain(endpoint.egress.iter().copied()).map(|prefix| prefix.addr()).collect();
        }

        FilteredPort {
            id: self.id,
            interface,
            peer_netns: namespaces::netns_of(&endpoint.attachment),
            peer: Peer::Tagged(self.link.link.tag),
        }
    }
}

/// Creates or repairs the filter of an endpoint's port, if that exists.
///
/// This must precede the port's own configuration, which lets the container send.
pub(crate) fn protect_port(cx: &Context, endpoint: &Endpoint, plan: PortPlan) -> Result<(), Error> {
    let Some(port) = cx.kernel.observe_port(&plan.netns, &plan.link)? else { return Ok(()) };
    protect(cx, &plan.at(endpoint, port.info.index))
}

/// Works like [`protect_port`] for the port that `link` plans in the namespace of an overlay.
pub(crate) fn protect_overlay_port(
    cx: &Context,
    netns: &Netns,
    network: &Network,
    endpoint: &Endpoint,
    link: &LinkPlan,
) -> Result<(), Error> {
    protect_port(cx, endpoint, PortPlan::on_overlay(cx, netns, network, endpoint, link.clone()))
}

/// Gives `port` the filter. If the kernel does not run it, turns off the offloads of its peer instead.
pub(crate) fn protect(cx: &Context, port: &FilteredPort) -> Result<(), Error> {
    match cx.filters.attach(&port.id, port.interface.clone()) {
        Err(Error::NoPortFilter { .. }) => {}
        result => return result,
    }

    // An earlier process may have loaded one.
    if cx.filters.is_attached(&port.id, &port.interface.netns, port.interface.index)? {
        return Ok(());
    }
    apply(cx, &port.peer_netns, &fallback_delta(cx, port)?)
}

/// Gives an interface the filter if the kernel runs it. The interface must not lead to a container.
pub(crate) fn attach_if_possible(cx: &Context, id: &PortId, interface: Interface) -> Result<(), Error> {
    match cx.filters.attach(id, interface) {
        Err(Error::NoPortFilter { .. }) => Ok(()),
        result => result,
    }
}

/// Returns one problem if any of the `ports` lacks its protection.
pub(crate) fn check(cx: &Context, ports: &[FilteredPort], code: FindingCode) -> Option<Problem> {
    // Other checks report a namespace that cannot be inspected.
    if !ports.iter().any(|port| matches!(is_protected(cx, port), Ok(false))) {
        return None;
    }

    let problem = match cx.filters.load() {
        Ok(()) => "a container's port has lost its BPF filter",
        Err(_) => "a container with NET_RAW can forge packets, because it has checksum offload but no BPF filter",
    };
    Some(Problem::new(code, format!("{problem}; hint: {AUTO_REPAIR_HINT}")))
}

fn is_protected(cx: &Context, port: &FilteredPort) -> Result<bool, Error> {
    if cx.filters.is_attached(&port.id, &port.interface.netns, port.interface.index)? {
        return Ok(true);
    }
    Ok(cx.filters.load().is_err() && fallback_delta(cx, port)?.is_empty())
}

/// Removes the filters of the interfaces with these indexes, including those of an earlier process.
pub(crate) fn release_ports(cx: &Context, netns: &Netns, ports: Vec<u32>) -> Result<(), Error> {
    let observed = cx.kernel.observe_shaper(netns, &scope(ports))?;
    apply(cx, netns, &release(&observed))
}

fn fallback_delta(cx: &Context, port: &FilteredPort) -> Result<Vec<Change>, Error> {
    let peers = match port.peer {
        Peer::Index(index) => vec![index],
        // There is none right after Docker has moved it. It keeps the setting that it got on the host.
        Peer::Tagged(tag) => {
            let links = cx.kernel.observe(&port.peer_netns, Some(&[tag]))?;
            links.iter().map(|link| link.info.index).collect()
        }
    };
    Ok(fallback(&cx.kernel.observe_shaper(&port.peer_netns, &scope(peers))?))
}

fn apply(cx: &Context, netns: &Netns, changes: &[Change]) -> Result<(), Error> {
    if changes.is_empty() { Ok(()) } else { cx.kernel.shape(netns, changes) }
}
