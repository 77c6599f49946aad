//! Gives the containers' bridge ports the [port filter](plan::port_filter), so that nftables judges the frames that are
//! delivered.

use kernel::{Error, Netns};
use model::{Endpoint, FindingCode, Problem};
use plan::port_filter::{delta, fallback, release, scope};
use plan::shaping::{Change, Observed};
use plan::{LinkPlan, LinkTag};

use crate::context::Context;
use crate::host::netns;
use crate::messages::findings::AUTO_REPAIR_HINT;

/// The veth pair between a container and a bridge.
#[derive(Clone)]
pub(crate) struct FilteredPort {
    /// The namespace and the index of the bridge's end.
    pub(crate) netns: Netns,
    pub(crate) index: u32,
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

impl FilteredPort {
    /// Describes the port with `index` in `netns`, whose two ends have the tag of `plan`.
    pub(crate) fn of(endpoint: &Endpoint, netns: &Netns, plan: &LinkPlan, index: u32) -> Self {
        let peer_netns = netns::netns_of(&endpoint.attachment);
        Self { netns: netns.clone(), index, peer_netns, peer: Peer::Tagged(plan.link.tag) }
    }
}

/// Creates or repairs the filter of an endpoint's port on an overlay, the egress bridge or a guard, if it exists.
///
/// This must precede the port's own configuration, which lets the container send.
pub(crate) fn protect_port(cx: &Context, netns: &Netns, endpoint: &Endpoint, plan: &LinkPlan) -> Result<(), Error> {
    let Some(port) = cx.kernel.observe_port(netns, plan)? else { return Ok(()) };
    protect(cx, &FilteredPort::of(endpoint, netns, plan, port.info.index))
}

/// Gives `port` the current filter. If the kernel does not run it, turns off the offloads of its peer instead.
pub(crate) fn protect(cx: &Context, port: &FilteredPort) -> Result<(), Error> {
    let observed = observe(cx, port)?;
    match cx.kernel.port_filter() {
        Ok(tag) => apply(cx, &port.netns, &delta(tag, &observed)),
        // An earlier process may have loaded one.
        Err(_) if has_filter(&observed) => Ok(()),
        Err(_) => apply(cx, &port.peer_netns, &fallback_delta(cx, port)?),
    }
}

/// Returns one problem if any of the `ports` lacks its protection.
pub(crate) fn check(cx: &Context, ports: &[FilteredPort], code: FindingCode) -> Option<Problem> {
    // Other checks report a namespace that cannot be inspected.
    if !ports.iter().any(|port| matches!(is_protected(cx, port), Ok(false))) {
        return None;
    }

    let problem = match cx.kernel.port_filter() {
        Ok(_) => "a container cannot send, because its bridge port has lost its BPF filter",
        Err(_) => "a container with NET_RAW can forge packets, because it has checksum offload but no BPF filter",
    };
    Some(Problem::new(code, format!("{problem}; hint: {AUTO_REPAIR_HINT}")))
}

fn is_protected(cx: &Context, port: &FilteredPort) -> Result<bool, Error> {
    if has_filter(&observe(cx, port)?) {
        return Ok(true);
    }
    Ok(cx.kernel.port_filter().is_err() && fallback_delta(cx, port)?.is_empty())
}

/// Removes the filters of `ports` on the host.
pub(crate) fn release_ports(cx: &Context, ports: Vec<u32>) -> Result<(), Error> {
    let observed = cx.kernel.observe_shaper(&Netns::Host, &scope(ports))?;
    apply(cx, &Netns::Host, &release(&observed))
}

fn observe(cx: &Context, port: &FilteredPort) -> Result<Observed, Error> {
    cx.kernel.observe_shaper(&port.netns, &scope(vec![port.index]))
}

fn has_filter(observed: &Observed) -> bool {
    observed.links.values().any(|queues| queues.port_filter.is_some())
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
