//! Decides whether this host joins an overlay with host access.
//!
//! Joining routes the overlay's subnets to containers. Anyone who can write to the shared store can forge a network, so
//! a host joins by itself only if the subnets are private and it has no specific route into them.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{ErrorCode, Network, NetworkId, Subnet};

use crate::Error;
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::managers::host_access::consent;
use crate::registry::trust;

/// The ranges of RFC 1918, RFC 6598 and RFC 4193.
const PRIVATE: [&str; 5] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];

/// Returns the subnets of `network` that root on this host has not allowed, by listing them or by creating the network.
fn untrusted_subnets(cx: &Context, network: &Network) -> Result<Vec<IpNet>, Error> {
    if consent::is_created_locally(cx, network)? {
        return Ok(Vec::new());
    }

    let prefixes = network.subnets.iter().map(|subnet| subnet.prefix);
    Ok(prefixes.filter(|prefix| !cx.config.host_access.iter().any(|allowed| allowed.contains(prefix))).collect())
}

/// Returns whether this host stays off `network`: by its configuration, or because it is a client's and unused here.
pub(super) fn is_opted_out(cx: &Context, network: &Network) -> Result<bool, Error> {
    // Joining opens this host's services to the overlay, and a client's owner may not control the members.
    let is_client = cx.config.store_monitor.as_ref().is_some_and(|monitor| monitor.is_client());
    let is_automatic = cx.config.auto_host_access.unwrap_or(!is_client);
    let joins_by_itself = is_automatic && trust::is_accepted(&cx.registry.lock(), network);
    Ok(!joins_by_itself && !untrusted_subnets(cx, network)?.is_empty())
}

/// Fails unless this host can safely route the subnets of `network` to it.
pub(super) fn check_joinable(cx: &Context, network: &Network) -> Result<(), Error> {
    if let Some(public) = untrusted_subnets(cx, network)?.iter().find(|prefix| !is_private(prefix)) {
        return Err(Error::Conflict(
            ErrorCode::PermissionDenied,
            format!(
                "subnet {public} is not private, and another host enabled host_access; hint: to route this host's \
                 traffic for it to containers, start the daemon with --host-access {public}"
            ),
        ));
    }
    check_routes(cx, &network.id, &network.subnets)
}

fn is_private(prefix: &IpNet) -> bool {
    PRIVATE.iter().filter_map(|range| range.parse::<IpNet>().ok()).any(|range| range.contains(prefix))
}

/// Fails if routing `subnets` to an overlay would conflict with this host's addresses, routes or services. A broader
/// route, such as the default route, is no conflict.
pub(crate) fn check_routes(cx: &Context, network: &NetworkId, subnets: &[Subnet]) -> Result<(), Error> {
    let failed = Error::kernel("inspect", "the host's routes");
    let links = cx.kernel.host_links().map_err(&failed)?;
    let addresses = cx.kernel.host_addresses(None).map_err(&failed)?;
    let routes = cx.kernel.host_routes(None).map_err(&failed)?;

    // Interfaces are found by tag, so an unrelated one that has the network's tag could be modified or deleted.
    let tag = plan::host_access_tag(network);
    let name = plan::host_access_name(network);
    if let Some(link) = links.iter().find(|link| link.has_tag(tag) != (link.name == name)) {
        let message =
            format!("host interface {} has this network's name or group; hint: recreate the network", link.name);
        return Err(Error::Conflict(ErrorCode::InterfaceConflict, message));
    }

    let other_link = |index: u32| links.iter().find(|link| link.index == index && !link.has_tag(tag));
    let needed: Vec<IpAddr> = host_ip::needed_addresses(cx);
    for subnet in subnets.iter().map(|subnet| subnet.prefix) {
        for own in &addresses {
            let prefix = own.address.trunc();
            let overlaps = prefix.contains(&subnet) || subnet.contains(&prefix);
            if overlaps && let Some(link) = other_link(own.link) {
                return Err(overlap_error(subnet, &format!("{prefix} on {}", link.name)));
            }
        }

        for host in &routes {
            let route = &host.route;
            let overlaps = subnet.contains(&route.destination) || route.via.is_some_and(|via| subnet.contains(&via));
            // The routes to local containers through the egress bridge are replaced.
            if overlaps
                && let Some(link) = other_link(host.link)
                && !link.has_tag(plan::overlay::GATEWAY_TAG)
            {
                let conflict = format!("the route to {} through {}", route.destination, link.name);
                return Err(overlap_error(subnet, &conflict));
            }
        }

        if let Some(address) = needed.iter().find(|address| subnet.contains(*address)) {
            return Err(overlap_error(subnet, &format!("{address}, which this host needs")));
        }
    }
    Ok(())
}

fn overlap_error(subnet: IpNet, conflict: &str) -> Error {
    let message = format!(
        "host_access cannot route subnet {subnet} to the overlay, because it overlaps {conflict}; hint: use another \
         subnet, or remove the conflicting address or route"
    );
    Error::Conflict(ErrorCode::SubnetOverlap, message)
}

#[cfg(test)]
mod tests {
    use super::is_private;

    #[test]
    fn subnet_is_private_only_if_all_of_it_is() {
        for (subnet, expected) in [
            ("10.244.0.0/16", true),
            ("172.31.0.0/16", true),
            ("100.64.0.0/10", true),
            ("fd00:9::/64", true),
            ("10.0.0.0/7", false),
            ("8.8.8.0/24", false),
            ("169.254.0.0/16", false),
            ("2001:db8::/64", false),
        ] {
            assert_eq!(is_private(&subnet.parse().unwrap()), expected, "{subnet}");
        }
    }
}
