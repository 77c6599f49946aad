//! Tests that a container on an ipvlan L3 network gets replies from the host's router on the parent interface.
//!
//! Such a container has no gateway and sends no ARP. The usual fault is a router without a route back to its subnet,
//! so the same probe from the host is the control.

use std::net::IpAddr;

use engine::{Culprit, Fault, Outcome};
use ipnet::IpNet;
use model::FindingCode;
use plan::routed::Uplink;
use policy::Direction;

use super::{Test, every};
use crate::diagnosis::doctor::container::{Container, FORBIDDEN, OTHER_INTERFACE};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::coverage::Outlet;
use crate::diagnosis::doctor::sender::{Sender, WAIT};

pub(super) const TEST: Test =
    Test { name: "router", scope: Scope::Check, interval: every(20), retry: every(5), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    cx.diagnosis().routed_endpoints().iter().map(ToString::to_string).collect()
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::GatewayUnreachable, id) else {
        return Outcome::NotApplicable;
    };
    if container.network.settings.export_routes && container.endpoint.not_ready {
        return Outcome::Skipped("the container's route is withdrawn until it is ready".into());
    }
    let uplinks = match cx.diagnosis().uplinks(&container.network.id) {
        Ok(uplinks) => uplinks,
        Err(error) => return Outcome::Unknown(error.to_string()),
    };

    super::combine(uplinks.iter().map(|uplink| container.through_network(Outlet::Parent, probe(&container, uplink))))
}

fn probe(container: &Container<'_>, uplink: &Uplink) -> Outcome {
    let Some(&own) = container.endpoint.addresses.iter().find(|own| own.addr().is_ipv6() == uplink.ipv6) else {
        return Outcome::NotApplicable;
    };
    // The host's audit reports what is missing.
    if uplink.lack().is_some() {
        return Outcome::NotApplicable;
    }
    let Some(router) = uplink.router().filter(|router| router.is_ipv6() == uplink.ipv6) else {
        return Outcome::Unknown(format!("this host has no router for {} on {}", own.trunc(), uplink.name));
    };
    if !container.allows_ping(Direction::Egress, router) {
        return Outcome::Skipped(FORBIDDEN.into());
    }
    if !plan::is_link_local(&router.into()) && !container.uses_endpoint(router) {
        return Outcome::Skipped(OTHER_INTERFACE.into());
    }

    let sender = container.sender();
    let gets_reply = || sender.reaches_on(container.link, Some(own.addr()), router);
    if gets_reply() {
        return Outcome::Passed;
    }
    if sender.is_blocked_from(router) || sender.is_locked_down() {
        return Outcome::Skipped("the container's firewall blocks the probe".into());
    }

    match compare_with_host(container, uplink, own, router) {
        _ if gets_reply() || reaches_dns_server(container, uplink) => Outcome::Passed,
        _ if container.has_stopped() => Outcome::NotApplicable,
        Outcome::Failed(fault) if !container.cx.is_background() => {
            container.cx.conclude(TEST.name, &container.network.name);
            Outcome::Confirmed(fault)
        }
        outcome => outcome,
    }
}

/// Judges a `router` that does not respond to the container's address `own`.
fn compare_with_host(container: &Container<'_>, uplink: &Uplink, own: IpNet, router: IpAddr) -> Outcome {
    let Some(index) = uplink.index else { return Outcome::NotApplicable };
    let parent = &uplink.name;
    let name = &container.endpoint.name;

    if Sender::Host.reaches_on(index, None, router) {
        let route = uplink.return_route(own);
        let problem = format!("router {router} responds to this host on {parent}, but not to {name} at {}", own.addr());
        // A router may refuse to answer from its link-local address beyond that link (RFC 4007 section 9).
        if plan::is_link_local(&router.into()) {
            return Outcome::Unknown(format!("{problem}, so check that it has {route}"));
        }

        let fix = if container.network.settings.export_routes {
            "check that the routing daemon announces that address".to_owned()
        } else {
            format!("give the router {route}")
        };
        let message =
            format!("{problem}; hint: {fix}; to look for a firewall, run `trunkline explain {name} {router}`");
        return Outcome::Failed(container.finding(container.code, &message).into());
    }
    if Sender::Host.finds(index, router, WAIT) {
        return Outcome::Unknown(format!("router {router} ignores the pings of this host too"));
    }

    let message = format!(
        "router {router} responds neither to {name} nor to this host on {parent}; hint: check that the router is \
         running and has this address, then the VLANs of the switch port"
    );
    Outcome::Failed(Fault::of(Culprit::Machine(router), container.finding(container.code, &message)))
}

/// Returns whether the host's DNS server responds to the container through the parent. If so, the router is not at
/// fault: it forwards the container's packets, but accepts pings only from its own subnets.
fn reaches_dns_server(container: &Container<'_>, uplink: &Uplink) -> bool {
    let resolver = Sender::Host.resolver();
    for server in resolver.servers.into_iter().chain(resolver.behind_stub) {
        let is_sibling = container.network.subnets.iter().any(|used| used.subnet.prefix.contains(&server));
        if server.is_ipv6() == uplink.ipv6 && !is_sibling && container.uses_endpoint(server) {
            return container.sender().dns_responds(server);
        }
    }
    false
}
