//! Finds the containers to which Docker would give other default routes after a migration.
//!
//! Docker ranks a container's networks, and takes each family's default route from the first one that offers it. A
//! built-in network offers one even for a subnet without a gateway, and then leaves the container without the route. A
//! plugin's network cannot do that. After the migration, the next network would provide the missing route, and a
//! network that offers only one family's route drops in the ranking, so it can lose the route that it does provide.

use std::cmp::Reverse;
use std::net::IpAddr;

use ::daemon::NetworkSummary;
use model::ErrorCode;

use super::definition::Definition;
use super::failure;
use crate::docker::{self, Container, Docker};
use crate::error::Error;

/// One of a container's networks, as Docker ranks it. The arrays have IPv4 first.
#[derive(Debug, Clone)]
struct Candidate {
    name: String,
    priority: i64,
    /// Whether Docker can choose the network for the default route.
    offers: [bool; 2],
    /// Whether the container then really gets one.
    provides: [bool; 2],
}

/// A default route that the migration would change, with the network that would provide it afterward.
#[derive(Debug, PartialEq, Eq)]
enum Change<'a> {
    /// The container has no such route now.
    Added(&'a str),
    /// The route leads through the migrated network now.
    Moved(&'a str),
}

/// Fails if Docker would change a default route of the `container` called `name`, which may be on other `networks`.
pub(super) fn check(
    docker: &Docker,
    own: &Definition,
    networks: &[NetworkSummary],
    container: &Container,
    name: &str,
) -> Result<(), Error> {
    if own.subnets_without_gateway(docker.version).is_empty() {
        return Ok(());
    }

    let mut candidates = Vec::new();
    for network in networks.iter().filter(|network| container.has_network(&network.name)) {
        candidates.push(Candidate::new(&Definition::inspect(docker, network)?, container, docker.version));
    }

    let message = match find_change(&candidates, &own.name) {
        None => return Ok(()),
        Some(Change::Added(other)) => {
            let priority = container.gateway_priority(&own.name).saturating_add(1);
            format!(
                "cannot migrate container {name}, because Docker would give it a default route through network \
                 {other}, and it has none now; hint: run `docker network disconnect {other} {name}` first; if it may \
                 have that route, connect it again with --gw-priority {priority}, which is gw_priority in Compose"
            )
        }
        Some(Change::Moved(other)) => {
            let network = &own.name;
            let priority = container.gateway_priority(other).saturating_add(1);
            let flags =
                container.connect_flags(network).map_err(docker::failed(&format!("inspect container {name}")))?;
            format!(
                "cannot migrate container {name}, because Docker would move its default route from network {network} \
                 to network {other}; hint: give {network} a higher priority first. In Compose, set gw_priority: \
                 {priority} on that network, and recreate the container. Otherwise run `docker network disconnect \
                 {network} {name}` and `docker network connect --gw-priority {priority}{flags} {network} {name}`"
            )
        }
    };
    Err(failure(ErrorCode::Unsupported, message))
}

impl Candidate {
    fn new(network: &Definition, container: &Container, version: u32) -> Self {
        let name = network.name.clone();
        let without_gateway = network.subnets_without_gateway(version);
        let mut offers = [false; 2];
        let mut provides = [false; 2];
        for (family, field) in ["IPAddress", "GlobalIPv6Address"].into_iter().enumerate() {
            let ipv6 = family == 1;
            offers[family] = network.offers_default_route(ipv6) && !(ipv6 && lacks_ipv6(container, &name));

            // A stopped container has no address, and may get one in any subnet.
            let address = container.endpoint_field(&name, field).parse::<IpAddr>().ok();
            let mut subnets = without_gateway.iter().filter(|subnet| subnet.addr().is_ipv6() == ipv6);
            let lacks_gateway = subnets.any(|subnet| address.is_none_or(|address| subnet.contains(&address)));
            provides[family] = offers[family] && !lacks_gateway;
        }
        Self { priority: container.gateway_priority(&name), name, offers, provides }
    }
}

/// Compares a container's default routes before and after the migration of the network `own`.
fn find_change<'a>(before: &'a [Candidate], own: &str) -> Option<Change<'a>> {
    let mut after = before.to_vec();
    for candidate in after.iter_mut().filter(|candidate| candidate.name == own) {
        candidate.offers = candidate.provides;
    }

    let mut moved = None;
    for family in 0..2 {
        let old = provider(before, family);
        let Some(new) = provider(&after, family).filter(|new| Some(*new) != old) else { continue };
        let other = &before[new].name;
        if old.is_none() {
            // This comes first, because a higher priority for `own` would not prevent it.
            return Some(Change::Added(other));
        }
        moved = Some(Change::Moved(other));
    }
    moved
}

/// Returns the position of the network that gives the container its default route (`Endpoint.Less` in moby).
fn provider(candidates: &[Candidate], family: usize) -> Option<usize> {
    let offering = candidates.iter().enumerate().filter(|(_, candidate)| candidate.offers[family]);
    let (position, first) = offering.min_by_key(|(_, it)| (Reverse(it.priority), it.offers != [true; 2], &it.name))?;
    first.provides[family].then_some(position)
}

/// Returns whether a running container has only IPv4 on `network`, as when it has disabled IPv6.
fn lacks_ipv6(container: &Container, network: &str) -> bool {
    let has = |field| !container.endpoint_field(network, field).is_empty();
    has("IPAddress") && !has("GlobalIPv6Address")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a letter per family: `g` has a gateway, `n` has a subnet without one, and `-` has no subnet.
    fn network(name: &str, families: &str, priority: i64) -> Candidate {
        let letters: [u8; 2] = families.as_bytes().try_into().unwrap();
        Candidate {
            name: name.into(),
            priority,
            offers: letters.map(|it| it != b'-'),
            provides: letters.map(|it| it == b'g'),
        }
    }

    #[test]
    fn change_in_either_family_is_found() {
        for (own, priority, other, families, expected) in [
            ("gg", 0, "app", "g-", None),
            ("gn", 0, "app", "g-", Some(Change::Moved("app"))),
            ("gn", 1, "app", "g-", None),
            ("gn", 0, "web", "g-", None),
            ("ng", 0, "app", "-g", Some(Change::Moved("app"))),
            ("gn", 0, "web", "gg", Some(Change::Added("web"))),
            ("gn", 0, "app", "gg", None),
            ("n-", 0, "web", "g-", Some(Change::Added("web"))),
            ("n-", 0, "app", "g-", None),
        ] {
            let networks = [network("old", own, priority), network(other, families, 0)];
            assert_eq!(find_change(&networks, "old"), expected, "{networks:?}");
        }
    }
}
