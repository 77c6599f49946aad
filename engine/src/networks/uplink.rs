//! Inspects whether the host can route for an ipvlan L3 network. It never configures the host to do so.

use model::view::Finding;
use model::{FindingCode, LinkName, Network, Subject, Subnet};
use plan::routed::{TableRoute, Uplink};
use plan::{LinkInfo, ObservedKind};

use crate::Error;
use crate::context::Context;

/// Returns whether `link` is a dummy interface or a VLAN on one, so that it leads nowhere on purpose.
pub(crate) fn rests_on_dummy(cx: &Context, link: &LinkInfo) -> Result<bool, Error> {
    let is_local_vlan = matches!(link.kind, ObservedKind::Vlan(_)) && !link.lower_elsewhere;
    if is_local_vlan
        && let Some(index) = link.lower
        && let Some(lower) = cx.kernel.host_link_by_index(index).map_err(Error::kernel("inspect", &link.name))?
    {
        return rests_on_dummy(cx, &lower);
    }
    Ok(link.kind == ObservedKind::Dummy)
}

/// Reads the IPv4 and the IPv6 uplink on `parent`. Its `index` is `None` if it has yet to be created.
pub(super) fn read(cx: &Context, parent: &LinkName, index: Option<u32>) -> Result<Vec<Uplink>, Error> {
    let failed = Error::kernel("inspect parent interface", parent);
    let mut addresses = Vec::new();
    if index.is_some() {
        addresses.extend(cx.kernel.host_addresses(index).map_err(&failed)?.iter().map(|own| own.address));
    }
    let routes = cx.kernel.routes_of_all_tables().map_err(&failed)?;

    let ipv4 = Uplink { name: parent.to_string(), index, ipv6: false, addresses, routes };
    let ipv6 = Uplink { ipv6: true, ..ipv4.clone() };
    Ok(vec![ipv4, ipv6])
}

/// Returns an uplink for each address family of `network`, or none unless it is routed and meant to leave the host.
pub(crate) fn of_network(cx: &Context, network: &Network) -> Result<Vec<Uplink>, Error> {
    let Some(parent) = &network.parent else { return Ok(Vec::new()) };
    if !network.settings.driver.is_routed() || network.settings.internal {
        return Ok(Vec::new());
    }

    // A parent that is missing or down has a finding of its own.
    let link = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    let Some(link) = link.filter(|link| link.up) else { return Ok(Vec::new()) };
    if rests_on_dummy(cx, &link)? {
        return Ok(Vec::new());
    }

    let mut uplinks = read(cx, parent, Some(link.index))?;
    uplinks.retain(|uplink| network.subnets.iter().any(|subnet| subnet.is_ipv6() == uplink.ipv6));
    Ok(uplinks)
}

/// Describes what `uplink` lacks in order to serve `subnets`, with a hint.
pub(super) fn describe_lack(uplink: &Uplink, subnets: &[Subnet]) -> Option<String> {
    let lack = uplink.lack()?;
    let served = subnets.iter().filter(|subnet| subnet.is_ipv6() == uplink.ipv6);
    let routes: Vec<String> = served.map(|subnet| uplink.return_route(subnet.prefix)).collect();
    if routes.is_empty() {
        return None;
    }

    Some(format!(
        "this host has {}, which ipvlan L3 needs to route for its containers; hint: run `{}`, make that permanent in \
         the host's network configuration, and give the router {}",
        lack.what,
        lack.command,
        routes.join(" and ")
    ))
}

/// Reports what the host lacks for `network`. That is only a warning unless the network has containers on this host.
pub(crate) fn findings(cx: &Context, network: &Network) -> Result<Vec<Finding>, Error> {
    let uplinks = of_network(cx, network)?;
    let is_used = cx.registry.lock().endpoints.count_on(&network.id) > 0;

    let mut found = Vec::new();
    for uplink in &uplinks {
        let Some(message) = describe_lack(uplink, &network.subnets) else { continue };

        // A site may have no router at all, or use a network's second family only among the containers.
        let is_online = uplink.routes.iter().any(TableRoute::is_default);
        let is_needed = uplink.host_has_default_route() || (is_online && uplinks.len() == 1);
        let code = if is_used && is_needed { FindingCode::ParentCannotRoute } else { FindingCode::ParentNotConfigured };
        found.push(Finding::new(code, Subject::Network, &network.name, message));
    }
    Ok(found)
}
