//! Finds the egress rules that allow an exposed URL, although the policies close its old URL.
//!
//! A policy judges a request as it leaves its container, which is before the host translates it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use model::view::{EndpointView, Finding};
use model::{FindingCode, Forward, PortProtocol, Subject};
use plan::nft::exposed::ExposedRules;
use policy::{Direction, Packet, Verdict};

use crate::network_policy::{IPPROTO_TCP, IPPROTO_UDP};
use crate::report::step;
use crate::{Inventory, network_policy};

/// A request that is allowed only at the exposed address.
struct Gap<'a> {
    client: &'a EndpointView,
    service: &'a EndpointView,
    new: SocketAddr,
    old: SocketAddr,
    policy: &'a str,
    /// The index of the egress rule that allows it, from 0.
    rule: usize,
}

/// Returns a warning for each policy that lets a container on any host open one of this host's exposed services, but
/// not its old URL. `rules` says where the exposed addresses lead.
pub fn policy_gaps(inventory: &Inventory, rules: &ExposedRules) -> Vec<Finding> {
    let services = Vec::from_iter(inventory.endpoints().filter(|it| it.host == inventory.this && it.exposed.is_some()));
    let mut by_policy: BTreeMap<&str, Vec<Gap<'_>>> = BTreeMap::new();
    for client in inventory.endpoints().filter(|endpoint| is_limited_by_policy(inventory, rules, endpoint)) {
        // A container gains nothing from reaching itself.
        for service in services.iter().filter(|service| service.host != client.host || service.name != client.name) {
            let mut forwards = service.exposed.iter().flat_map(|target| &target.forwards);
            if let Some(gap) = forwards.find_map(|forward| find(inventory, rules, client, service, forward)) {
                by_policy.entry(gap.policy).or_default().push(gap);
            }
        }
    }
    by_policy.values().filter_map(|gaps| finding(gaps)).collect()
}

/// Returns whether egress rules are all that can keep `client` from the exposed addresses.
fn is_limited_by_policy(inventory: &Inventory, rules: &ExposedRules, client: &EndpointView) -> bool {
    let has_no_path = if inventory.is_overlay(&client.network_id) {
        inventory.network(&client.network_id).is_some_and(|network| network.internal)
    } else {
        client.ips().any(|own| rules.siblings.isolated.contains(&own))
    };
    client.exposed.is_none()
        && !has_no_path
        && inventory.policies.isolates(&network_policy::identity(client), Direction::Egress)
}

/// Returns the first port of `forward` that `client` may open only at the address of `service`.
fn find<'a>(
    inventory: &'a Inventory,
    rules: &ExposedRules,
    client: &'a EndpointView,
    service: &'a EndpointView,
    forward: &Forward,
) -> Option<Gap<'a>> {
    let subject = &network_policy::identity(client);
    let protocol = if forward.protocol == PortProtocol::Udp { IPPROTO_UDP } else { IPPROTO_TCP };
    let verdict = |to: SocketAddr| {
        let direction = Direction::Egress;
        let packet = Packet { subject, direction, address: to.ip(), peer: None, protocol, port: to.port() };
        network_policy::evaluate_port(inventory, client, &packet)
    };

    let address = service.ips().next()?;
    for port in forward.ports() {
        let new = SocketAddr::new(address, port);
        let Verdict::Allowed { policy, rule } = verdict(new) else { continue };
        let old = rules.target(forward.protocol, new)?;
        if !verdict(old).is_allowed() {
            return Some(Gap { client, service, new, old, policy: &policy.name, rule });
        }
    }
    None
}

/// Describes the first of a policy's `gaps`, and names the services of the others.
fn finding(gaps: &[Gap<'_>]) -> Option<Finding> {
    let Gap { client, service, new, old, policy, rule } = gaps.first()?;
    let mut problem = format!(
        "egress rule {} lets {} open the exposed service {} at {new}, although its old URL at {old} is closed to it",
        rule + 1,
        client.name,
        service.name
    );
    let names: BTreeSet<&str> = gaps.iter().map(|gap| gap.service.name.as_str()).collect();
    if names.len() > 1 {
        let others = names.iter().filter(|name| **name != service.name);
        problem = format!("{problem}, and the policy also opens {}", step::list(others));
    }

    let message = format!(
        "{problem}; hint: leave {} out of that rule's destinations, or run `trunkline expose --undo {}`; if the access \
         is intended, allow the old URL too",
        service.addresses.first()?.trunc(),
        Vec::from_iter(names).join(" ")
    );
    Some(Finding::new(FindingCode::PolicyAllowsExposed, Subject::Policy, policy, message))
}
