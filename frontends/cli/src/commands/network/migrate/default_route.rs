//! Finds the containers to which Docker would give another default route after a migration.
//!
//! Docker takes that route from the container's first network. A built-in network without a gateway counts, and leaves
//! the container without the route. A plugin's network cannot, so the container's next network would provide it.

use std::cmp::Reverse;

use ::daemon::NetworkSummary;
use model::ErrorCode;

use super::definition::Definition;
use super::failure;
use crate::docker::{Container, Docker};
use crate::error::Error;

/// Fails if the `container` called `name` would get a default route from another of Docker's `networks`.
pub(super) fn check(
    docker: &Docker,
    own: &Definition,
    networks: &[NetworkSummary],
    container: &Container,
    name: &str,
) -> Result<(), Error> {
    for subnet in own.subnets_without_gateway(docker.version) {
        let ipv6 = subnet.addr().is_ipv6();
        let address = container.endpoint_field(&own.name, if ipv6 { "GlobalIPv6Address" } else { "IPAddress" });
        if address.parse::<std::net::IpAddr>().is_ok_and(|address| !subnet.contains(&address)) {
            continue;
        }

        let ranked = ranked_networks(docker, networks, container, ipv6)?;
        if let [first, second, ..] = &ranked[..]
            && first.name == own.name
            && second.has_gateway(docker.version, ipv6)
        {
            let other = &second.name;
            let priority = container.gateway_priority(&own.name).saturating_add(1);
            let message = format!(
                "cannot migrate container {name}, because Docker would give it a default route through network \
                 {other}, and it has none now; hint: run `docker network disconnect {other} {name}` first; if it may \
                 have that route, connect it again with --gw-priority {priority}, which is gw_priority in Compose"
            );
            return Err(failure(ErrorCode::Unsupported, message));
        }
    }
    Ok(())
}

/// Returns the networks from which Docker chooses a container's default route, best first (`Endpoint.Less` in moby).
fn ranked_networks(
    docker: &Docker,
    networks: &[NetworkSummary],
    container: &Container,
    ipv6: bool,
) -> Result<Vec<Definition>, Error> {
    let mut ranked = Vec::new();
    for network in networks.iter().filter(|network| container.has_network(&network.name)) {
        let definition = Definition::inspect(docker, network)?;
        if definition.offers_default_route(ipv6) && !(ipv6 && lacks_ipv6(container, &network.name)) {
            ranked.push(definition);
        }
    }

    ranked.sort_by_key(|network| {
        let is_dual_stack = network.offers_default_route(!ipv6) && !lacks_ipv6(container, &network.name);
        (Reverse(container.gateway_priority(&network.name)), !is_dual_stack, network.name.clone())
    });
    Ok(ranked)
}

/// Returns whether a running container has only IPv4 on `network`, as when it has disabled IPv6.
fn lacks_ipv6(container: &Container, network: &str) -> bool {
    let has = |field| !container.endpoint_field(network, field).is_empty();
    has("IPAddress") && !has("GlobalIPv6Address")
}
