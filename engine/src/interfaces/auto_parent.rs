//! Finds this host's LAN interface, for `parent=auto`.

use ipnet::IpNet;
use kernel::HostRoute;
use model::{ErrorCode, Parent, Subnet};
use plan::{LinkInfo, ObservedKind};

use crate::Error;
use crate::context::Context;

/// The metric of an IPv6 route that specifies none (`IP6_RT_PRIO_USER` in include/net/ip6_route.h).
const DEFAULT_IPV6_METRIC: u32 = 1024;
/// The kinds of tunnels that carry Ethernet frames. Other tunnels have no MAC address.
const TUNNELS: [&str; 5] = ["tun", "vxlan", "geneve", "gretap", "ip6gretap"];

/// What an interface's routes say about it, from the best evidence of a LAN to none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Routing {
    Default {
        lacks_gateway: bool,
        is_wireless: bool,
        is_ipv6: bool,
        metric: u32,
    },
    /// A VPN client that replaces the default route leaves a route to its server through the LAN's router.
    ToOneHost,
    None,
}

struct Candidate {
    link: LinkInfo,
    is_in_subnet: bool,
    routing: Routing,
}

/// Returns `requested` with this host's LAN interface in place of `auto`. Fails instead of guessing, because the host
/// keeps its choice.
pub(crate) fn resolve(cx: &Context, requested: &Parent, subnets: &[Subnet]) -> Result<Parent, Error> {
    if !requested.is_auto() {
        return Ok(requested.clone());
    }

    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let candidates = candidates(cx, &links, subnets)?;
    let mut link = match candidates.as_slice() {
        [only] => &only.link,
        [best, ..] if best.is_in_subnet || best.routing != Routing::None => &best.link,
        _ => {
            let message = "failed to select a parent interface: no Ethernet interface has a default route or is in the \
                           network's subnet; hint: choose one from `trunkline parent ls`, and set -o \
                           parent=INTERFACE, or `master` in a CNI configuration";
            return Err(Error::Invalid(ErrorCode::ParentRequired, message.into()));
        }
    };

    // The host may itself be on a VLAN of the trunk.
    if !requested.tags().is_empty() {
        link = plan::parent::underlying_nic(link, &links);
    }
    Ok(requested.with_base(link.name.parse()?)?)
}

/// Returns the best interface on which the host has an address in one of `subnets`.
pub(crate) fn in_subnets(cx: &Context, subnets: &[Subnet]) -> Result<Option<Parent>, Error> {
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let best = candidates(cx, &links, subnets)?.into_iter().find(|candidate| candidate.is_in_subnet);
    let Some(best) = best else { return Ok(None) };
    Ok(Some(Parent::Named { name: best.link.name.parse()?, steps: Vec::new() }))
}

/// Returns the interfaces that have a carrier and a default route, best first. `links` are all interfaces of the host.
pub(super) fn with_default_route(cx: &Context, links: &[LinkInfo]) -> Result<Vec<LinkInfo>, Error> {
    let mut found = candidates(cx, links, &[])?;
    found.retain(|candidate| candidate.link.carrier && matches!(candidate.routing, Routing::Default { .. }));
    Ok(found.into_iter().map(|candidate| candidate.link).collect())
}

/// Returns the interfaces that may lead to a LAN, best first.
fn candidates(cx: &Context, links: &[LinkInfo], subnets: &[Subnet]) -> Result<Vec<Candidate>, Error> {
    let routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
    let addresses = cx.kernel.host_addresses(None).map_err(Error::kernel("inspect", "the host's addresses"))?;

    let mut found = Vec::new();
    for link in links.iter().filter(|link| can_be_parent(link, links)) {
        let routing = routing(cx, link, &routes);
        if routing != Routing::None || leads_off_host(link, links) {
            let is_in_subnet = addresses.iter().any(|own| own.link == link.index && is_in(own.address, subnets));
            found.push(Candidate { link: link.clone(), is_in_subnet, routing });
        }
    }
    found.sort_by_key(|candidate| (!candidate.is_in_subnet, candidate.routing));
    Ok(found)
}

pub(super) fn is_in(address: IpNet, subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.prefix.contains(&address.addr()) || address.contains(&subnet.prefix))
}

fn can_be_parent(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    let is_ethernet = match &link.kind {
        ObservedKind::Loopback | ObservedKind::Vxlan(_) => false,
        ObservedKind::Other(kind) if TUNNELS.contains(&kind.as_str()) => false,
        _ => link.mac.is_some(),
    };
    // A macvlan interface that connects the host to its containers is on the LAN, but so is its parent.
    let is_sibling = matches!(link.kind, ObservedKind::Macvlan(_) | ObservedKind::Ipvlan(..)) && !link.lower_elsewhere;
    let is_managed = link.alias.as_deref().is_some_and(|alias| alias.starts_with("trunkline "));
    let is_port = links.iter().any(|master| link.master == Some(master.index) && !master.is_vrf());
    link.up && is_ethernet && !is_sibling && !is_managed && !is_port
}

/// Tells a NIC, including the veth interface of a system container, from an interface such as Docker's bridge.
fn leads_off_host(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    link.is_nic() || link.lower_elsewhere || links.iter().any(|port| port.master == Some(link.index) && port.is_nic())
}

fn routing(cx: &Context, link: &LinkInfo, routes: &[HostRoute]) -> Routing {
    let mut best = Routing::None;
    for HostRoute { route, .. } in routes.iter().filter(|found| found.link == link.index) {
        let destination = route.destination;
        if destination.prefix_len() == 0 {
            let is_wireless = link.name.parse().is_ok_and(|name| cx.kernel.hardware(&name).wireless);
            let is_ipv6 = destination.addr().is_ipv6();
            let metric = route.metric.unwrap_or(if is_ipv6 { DEFAULT_IPV6_METRIC } else { 0 });
            best = best.min(Routing::Default { lacks_gateway: route.via.is_none(), is_wireless, is_ipv6, metric });
        } else if route.via.is_some() && destination.prefix_len() == destination.max_prefix_len() {
            best = best.min(Routing::ToOneHost);
        }
    }
    best
}
