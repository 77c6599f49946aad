//! Detects common mistakes in the definition of a network.
//!
//! They are reported when the network is created, and again by `check`, because Docker and CNI cannot show warnings.

use std::net::IpAddr;

use ipnet::IpNet;
use model::view::Finding;
use model::{FindingCode, LinkName, Network, Problem, Settings, Subject, Subnet};
use plan::routed::Uplink;
use plan::{LinkInfo, ObservedKind};

use crate::Error;
use crate::context::Context;
use crate::managers::probe::conflicts;
use crate::registry::runtime_networks;

/// The observed state of a network's parent interface.
#[derive(Default)]
pub(crate) struct ParentFacts {
    pub(crate) addresses: Vec<IpNet>,
    /// The parent's addresses that were assigned by DHCP or IPv6 autoconfiguration.
    pub(crate) leased: Vec<IpAddr>,
    pub(crate) gateways: Vec<IpAddr>,
    /// Whether the parent is a bridge without a NIC, such as `docker0`.
    pub(crate) is_local_bridge: bool,
    /// A warning if the parent is down, or the existing link below a parent that has yet to be created.
    pub(crate) down: Option<String>,
    /// The parent in each address family, if the host must route for a new network.
    pub(crate) uplinks: Vec<Uplink>,
}

pub(super) fn parent_facts(cx: &Context, link: &LinkInfo) -> Result<ParentFacts, Error> {
    let failed = Error::kernel("inspect parent interface", &link.name);
    let addresses = cx.kernel.host_addresses(Some(link.index)).map_err(&failed)?;
    let leased = addresses.iter().filter(|observed| observed.leased).map(|observed| observed.address.addr()).collect();
    let addresses: Vec<IpNet> = addresses.into_iter().map(|observed| observed.address).collect();

    // Without an address of its own on the LAN the host has no gateway there.
    let routes = if addresses.iter().any(|address| address.addr().is_ipv4() || !plan::is_link_local(address)) {
        cx.kernel.host_routes(Some(link.index)).map_err(&failed)?
    } else {
        Vec::new()
    };
    let default_routes = routes.iter().filter(|found| found.route.destination.prefix_len() == 0);
    let gateways = default_routes.filter_map(|found| found.route.via).collect();

    let is_local_bridge = if link.kind == ObservedKind::Bridge {
        let links = cx.kernel.host_links().map_err(&failed)?;
        !links.iter().any(|port| port.master == Some(link.index) && port.is_nic())
    } else {
        false
    };
    Ok(ParentFacts { addresses, leased, gateways, is_local_bridge, ..ParentFacts::default() })
}

/// Returns the probable mistakes in a network that already exists.
pub(crate) fn network_warnings(cx: &Context, network: &Network) -> Vec<Finding> {
    let Network { name, settings, subnets, .. } = network;
    let (_, ignored) = model::option::normalize(settings.driver.kind(), &network.options).unwrap_or_default();
    let mut found: Vec<_> = ignored.iter().map(|text| Problem::new(FindingCode::OptionIgnored, text)).collect();

    if !settings.driver.is_overlay()
        && let Some(parent) = &network.parent
        && let Ok(Some(link)) = cx.kernel.host_link(parent)
        && let Ok(facts) = parent_facts(cx, &link)
    {
        // A responding gateway proves that the LAN has a second subnet.
        if let Some(problem) = subnet_mismatch(parent, &facts, settings, subnets)
            && conflicts::gateway_responds(cx, network) != Some(true)
        {
            found.push(problem);
        }
        // Docker does not reveal the ranges of its own IPAM driver.
        if let Some(problem) = range_on_lan(name.as_str(), &facts, settings, subnets)
            && !runtime_networks::uses_docker_ipam(network)
        {
            found.push(problem);
        }
    }

    found.into_iter().map(|problem| problem.into_finding(Subject::Network, name)).collect()
}

/// Reports that none of the parent's IPv4 addresses is in the network's subnets, which suggests a typo.
pub(super) fn subnet_mismatch(
    parent: &LinkName,
    facts: &ParentFacts,
    settings: &Settings,
    subnets: &[Subnet],
) -> Option<Problem> {
    if settings.driver.is_routed() || settings.internal || settings.dhcp {
        return None;
    }

    let requested = subnets.iter().map(|subnet| subnet.prefix).find(|prefix| prefix.addr().is_ipv4())?;
    let own: Vec<&IpNet> =
        facts.addresses.iter().filter(|address| address.addr().is_ipv4() && !plan::is_link_local(address)).collect();
    let first = own.first()?;
    if own.iter().any(|address| is_in_subnets(address.addr(), subnets)) {
        return None;
    }

    let lan = first.trunc();
    let message = format!(
        "{parent} is in subnet {lan}, not {requested}, so containers probably cannot reach the LAN; hint: recreate the \
         network with --subnet {lan}"
    );
    Some(Problem::new(FindingCode::SubnetMismatch, message))
}

fn is_in_subnets(address: IpAddr, subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.prefix.contains(&address))
}

/// Reports an allocation range that other devices also get addresses from: one that covers a whole LAN with a router,
/// or contains this host's own DHCP address. Probes find only the devices that are turned on.
pub(super) fn range_on_lan(
    name: &str,
    facts: &ParentFacts,
    settings: &Settings,
    subnets: &[Subnet],
) -> Option<Problem> {
    if settings.dhcp {
        return None;
    }

    for subnet in subnets.iter().filter(|subnet| !subnet.is_ipv6()) {
        let has_router = facts.gateways.iter().any(|router| subnet.prefix.contains(router));
        let is_whole = subnet.ranges.iter().all(|range| *range == subnet.prefix.into());
        let cause = match facts.leased.iter().find(|own| subnet.is_dynamic(**own)) {
            Some(own) => format!("this host got {own} from a DHCP server, which"),
            None if is_whole && has_router => {
                format!("containers get addresses from all of {}, so a DHCP server", subnet.prefix)
            }
            None => continue,
        };

        let message = format!(
            "{cause} may also lease container addresses to other devices; hint: choose a range outside the DHCP pool \
             with `trunkline network update --ip-range RANGE {name}` (`ip_range` in Compose), or recreate the network \
             with -o dhcp=true"
        );
        return Some(Problem::new(FindingCode::RangeOverlapsLan, message));
    }
    None
}

/// Reports an overlay that covers the subnet through which this host reaches its router or the other hosts. Its
/// containers would look for those addresses on the overlay. An internal overlay never reaches them anyway.
pub(crate) fn overlay_on_lan(cx: &Context, settings: &Settings, subnets: &[Subnet]) -> Result<Option<Problem>, Error> {
    if !settings.driver.is_overlay() || settings.internal || subnets.is_empty() {
        return Ok(None);
    }

    let failed = Error::kernel("inspect", "the host's subnets");
    let routes = cx.kernel.host_routes(None).map_err(&failed)?;
    let default_routes = routes.iter().filter(|found| found.route.destination.prefix_len() == 0);
    let routers: Vec<_> = default_routes.filter_map(|found| found.route.via).collect();

    let addresses = cx.kernel.host_addresses(None).map_err(&failed)?;
    for own in addresses {
        let is_underlay = Some(own.address.addr()) == cx.this_host.address().local;
        if !is_underlay && !routers.iter().any(|router| own.address.contains(router)) {
            continue;
        }

        let lan = own.address.trunc();
        let Some(subnet) = subnets.iter().find(|s| s.prefix.contains(&lan) || lan.contains(&s.prefix)) else {
            continue;
        };
        let Some(link) = cx.kernel.host_link_by_index(own.link).map_err(&failed)? else { continue };

        let message = format!(
            "subnet {} overlaps {lan} on {}, so containers cannot reach this host's LAN; hint: create the network \
             with another --subnet or without one, or use the macvlan driver to put containers on the LAN",
            subnet.prefix, link.name
        );
        return Ok(Some(Problem::new(FindingCode::OverlayCoversLan, message)));
    }
    Ok(None)
}
