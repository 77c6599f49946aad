//! Tests both directions between a container and its host, for each address of the container.

use std::net::IpAddr;

use engine::Outcome;
use explain::observation::Route;
use ipnet::IpNet;
use model::FindingCode;
use policy::Direction;

use super::Test;
use crate::diagnosis::doctor::confirm::Probe;
use crate::diagnosis::doctor::container::{Container, FORBIDDEN, OTHER_INTERFACE};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::Sender;

pub(super) const TEST: Test = Test::of_containers("host access", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::HostAccessUnavailable, id) else {
        return Outcome::NotApplicable;
    };

    let endpoint = container.endpoint;
    // A DHCPv6 address has no prefix of its own.
    let learned = endpoint.advertised.iter().filter_map(|own| IpNet::new(own.addr(), plan::ADVERTISED_PREFIX_LEN).ok());
    super::combine(endpoint.addresses.iter().copied().chain(learned).map(|own| probe_address(&container, own)))
}

fn probe_address(container: &Container<'_>, own: IpNet) -> Outcome {
    let Some(&host) = container.network.host_addresses.iter().find(|host| own.contains(*host)) else {
        if container.network.settings.host_access && !container.endpoint.addresses.contains(&own) {
            return Outcome::Skipped(format!("this host has no address in {}", own.trunc()));
        }
        return Outcome::NotApplicable;
    };

    let directions = [Direction::Ingress, Direction::Egress].into_iter();
    super::combine(directions.map(|direction| probe(container, direction, own.addr(), host)))
}

fn probe(container: &Container<'_>, direction: Direction, own: IpAddr, host: IpAddr) -> Outcome {
    if !container.allows_ping(direction, host) {
        return Outcome::Skipped(FORBIDDEN.into());
    }
    if !container.uses_endpoint(host) {
        return Outcome::Skipped(OTHER_INTERFACE.into());
    }
    if direction == Direction::Ingress {
        return container.ping(Sender::Host, own, &container.endpoint.name, Probe::Ping, &|| Sender::Host.reaches(own));
    }

    let sender = container.sender();
    let link = plan::host_access_name(&container.network.id);
    container.ping(sender, host, "its host", Probe::Ping, &|| !is_diverted(host, own, &link) && sender.reaches(host))
}

/// Returns whether a routing rule takes the host's replies to a container past the host-access interface `link`. A ping
/// can survive a detour that breaks connections.
fn is_diverted(host: IpAddr, container: IpAddr, link: &str) -> bool {
    let Some(Route::Via { link: index, table: Some(_), .. }) = Sender::Host.route_from(Some(host), container) else {
        return false;
    };
    Sender::Host.links().iter().any(|taken| taken.index == index && taken.name != link)
}
