//! Tests that a container still has its address, and a route to everything that its network routes.
//!
//! Only the lookups count, because another plugin or a VPN may have replaced the routes or moved them to another table.

use std::net::Ipv4Addr;
use std::thread;

use engine::{Outcome, test_names};
use explain::Family;
use explain::observation::Route;
use model::view::{EndpointView, Finding};
use model::{EndpointRoute, FindingCode, Runtime, Subject};

use super::{Test, every};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender;
use crate::diagnosis::doctor::sender::{Sender, WAIT};

pub(super) const TEST: Test = Test { retry: every(5), ..Test::of_containers(test_names::ROUTES, run) };

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some((_, endpoint)) = cx.endpoint(id) else { return Outcome::NotApplicable };
    // An interface that is down or missing has no routes either.
    if cx.diagnosis().explains(TEST.name, FindingCode::GatewayUnreachable, Subject::Endpoint, &endpoint.name)
        && cx.diagnosis().faults_of(TEST.name, id).is_empty()
    {
        return Outcome::NotApplicable;
    }
    if missing_part(endpoint).is_none() {
        return Outcome::Passed;
    }

    // The runtime may be configuring the interface, or the DHCP server may have moved the container.
    thread::sleep(WAIT);
    let networks = cx.app.engine.local_view().networks();
    let current = networks.iter().flat_map(|network| &network.endpoints).find(|other| other.id == endpoint.id);
    let Some(part) = current.and_then(missing_part) else { return Outcome::Passed };

    let message =
        format!("{part} is missing; hint: to undo changes made inside the container, disconnect and reconnect it");
    let finding = Finding::new(FindingCode::InterfaceModified, Subject::Endpoint, &endpoint.name, message);
    if cx.diagnosis().is_known(TEST.name, &finding) {
        Outcome::NotApplicable
    } else {
        Outcome::Confirmed(finding.into())
    }
}

/// Describes the first address or route that the container lacks, if it has the endpoint's interface.
fn missing_part(endpoint: &EndpointView) -> Option<String> {
    let links = Sender::Container(endpoint).links();
    let link = links.iter().find(|link| Some(&link.name) == endpoint.link.as_ref())?;
    let first = endpoint.addresses.first()?;
    if !links.iter().flat_map(|link| &link.addresses).any(|own| own.addr() == first.addr()) {
        return Some(format!("address {first} of {}", link.name));
    }

    let egress = endpoint.egress.iter().flat_map(|egress| &egress.routes);
    let route = endpoint.routes.iter().chain(egress).find(|route| is_missing(endpoint, route))?;
    Some(format!("route {}", route.destination))
}

fn is_missing(endpoint: &EndpointView, route: &EndpointRoute) -> bool {
    let destination = route.destination;
    let family = Family::of(destination.addr());
    // Docker before version 28 takes both default routes from one network, which may lack IPv6.
    let is_docker = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Docker);
    let is_for_everyone = destination.addr().is_multicast() || destination.addr() == Ipv4Addr::BROADCAST;
    if route.settings.table.is_some() || is_for_everyone || (is_docker && family == Family::Ipv6) {
        return false;
    }

    let target = if destination.prefix_len() == 0 { sender::distant_address(family) } else { destination.addr() };
    let sources = endpoint.ips().filter(|own| Family::of(*own) == family).map(Some);
    let container = Sender::Container(endpoint);
    [None].into_iter().chain(sources).all(|source| container.route_from(source, target) == Some(Route::Missing))
}
