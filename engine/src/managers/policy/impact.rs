//! Determines which endpoints, on all hosts, a set of policies affects.

use std::collections::BTreeSet;

use model::{Driver, Endpoint, EndpointId, ErrorCode, IpvlanMode};
use policy::view::{AffectedEndpoint, PolicySubject, PolicyView};
use policy::{Compiled, Direction, Identity, Policy};

use crate::Error;
use crate::context::Context;
use crate::managers::policy::{docker_names, identity, suggestions};
use crate::registry::in_use;

/// The maximum number of endpoints that a message lists.
const MAX_LISTED: usize = 5;

/// An endpoint on any host.
pub(super) struct Member {
    pub(super) id: EndpointId,
    subject: PolicySubject,
    pub(super) identity: Identity,
    /// Whether the network is in ipvlan L3S mode, in which no policy can be enforced.
    is_l3s: bool,
    /// Whether the filter is on the container's own interface, where a packet socket can skip it.
    is_unguarded: bool,
}

/// Describes the local endpoints and those of `others` that are on other hosts.
pub(super) fn members(cx: &Context, others: Vec<Endpoint>) -> Vec<Member> {
    let registry = cx.registry.lock();
    let remote = others.iter().filter(|endpoint| endpoint.host != cx.this_host.id);

    let mut members = Vec::new();
    for endpoint in registry.endpoints.values().chain(remote).filter(|endpoint| identity::is_selectable(endpoint)) {
        let Some(network) = registry.networks.get(&endpoint.network) else { continue };
        let is_local = endpoint.host == cx.this_host.id;
        let host =
            if is_local { Some(cx.this_host.name.clone()) } else { in_use::host_name(&registry, &endpoint.host) };
        let host = host.unwrap_or_else(|| endpoint.host.short().to_owned());
        let subject = PolicySubject { container: endpoint.display_name(), network: network.name.to_string(), host };
        let is_l3s = matches!(network.settings.driver, Driver::Ipvlan { mode: IpvlanMode::L3s, .. });
        members.push(Member {
            id: endpoint.id.clone(),
            subject,
            identity: identity::identity(network, endpoint),
            is_l3s,
            is_unguarded: !network.settings.driver.is_overlay() && !endpoint.is_guarded(network),
        });
    }

    members.sort_by(|a, b| a.subject.cmp(&b.subject));
    members
}

/// Describes the endpoints of all hosts, as far as this host knows them.
pub(super) fn known_members(cx: &Context) -> Vec<Member> {
    let mut remote = cx.records.unwatched_endpoints();
    remote.extend(cx.registry.lock().remote.values().cloned());
    members(cx, remote)
}

pub(super) fn describe(policy: &Policy, members: &[Member]) -> PolicyView {
    let selected = members.iter().filter(|member| policy.may_select(&member.identity));
    PolicyView {
        name: policy.name.clone(),
        networks: policy.networks.as_ref().map(|networks| networks.iter().cloned().collect()),
        selector: if policy.declares.is_some() { policy.summary().join(", ") } else { policy.selector.to_string() },
        ingress: describe_rules(policy, Direction::Ingress),
        egress: describe_rules(policy, Direction::Egress),
        endpoints: selected.map(|member| member.subject.clone()).collect(),
        source: policy.source.clone(),
    }
}

fn describe_rules(policy: &Policy, direction: Direction) -> Option<Vec<String>> {
    let rules = policy.rules(direction)?;
    Some(rules.iter().map(|rule| rule.describe(direction)).collect())
}

/// Lists the endpoints whose rules differ between two sets of policies.
pub(super) fn affected(old: &[Policy], new: &[Policy], members: &[Member]) -> Vec<AffectedEndpoint> {
    let old = Compiled::new(old.to_vec(), Default::default());
    let new = Compiled::new(new.to_vec(), Default::default());

    let mut affected = Vec::new();
    for member in members {
        for direction in Direction::BOTH {
            let before = old.rules(&member.identity, direction);
            let after = new.rules(&member.identity, direction);
            if before != after {
                affected.push(AffectedEndpoint {
                    subject: member.subject.clone(),
                    direction,
                    rules_before: before.as_ref().map(Vec::len),
                    rules_after: after.as_ref().map(Vec::len),
                });
            }
        }
    }
    affected
}

/// Fails if one of `policies` could select an endpoint on which it cannot be enforced.
pub(super) fn check_enforceable(policies: &[&Policy], members: &[Member]) -> Result<(), Error> {
    for policy in policies {
        let unenforceable = members.iter().filter(|member| member.is_l3s && policy.may_select(&member.identity));
        if let Some(list) = list(unenforceable) {
            let message = format!(
                "policy {} could select containers in ipvlan L3S mode, which bypasses their firewall: {list}; hint: \
                 use L3 mode, stop the containers, or limit the policy with spec.networks",
                policy.name
            );
            return Err(Error::Conflict(ErrorCode::PolicyUnenforceable, message));
        }
    }
    Ok(())
}

/// Returns the reasons why a policy might not do what its author expects.
pub(super) fn warnings(cx: &Context, policy: &Policy, members: &[Member]) -> Vec<String> {
    let name = &policy.name;
    let mut warnings: Vec<String> =
        missing_networks(cx, policy).iter().map(|problem| format!("policy {name} {problem}")).collect();
    warnings.extend(unguarded(policy, members).map(|problem| format!("policy {name} {problem}")));

    let selected: Vec<&Member> = members.iter().filter(|member| policy.may_select(&member.identity)).collect();
    if selected.is_empty() && members.iter().any(|member| policy.covers(&member.identity.network)) {
        let hint = suggestions::for_selector(&policy.selector, members.iter().map(|member| &member.identity));
        warnings.push(format!("policy {name} selects none of the running containers; hint: {hint}"));
    }
    if let Some(list) = list(selected.iter().copied().filter(|member| !policy.selects(&member.identity))) {
        warnings.push(format!(
            "policy {name} isolates containers whose labels are unknown, are hidden as secrets or come from their \
             image: {list}; hint: run `trunkline check` on their hosts"
        ));
    }

    for selector in policy.peer_selectors().into_iter().filter(|selector| selector.lacks_namespace()) {
        let hint = "apply the output of `kubectl get namespaces -o yaml`";
        warnings.push(format!("in policy {name}, the peer {selector} matches no declared namespace; hint: {hint}"));
    }

    let networks: BTreeSet<&String> = selected.iter().map(|member| &member.identity.network).collect();
    if networks.is_empty() {
        return warnings;
    }
    for selector in policy.peer_selectors() {
        let matching = members.iter().filter(|member| selector.matches(&member.identity));
        let shares_network = matching.clone().any(|member| networks.contains(&member.identity.network));
        if !shares_network && let Some(list) = list(matching) {
            warnings.push(format!(
                "in policy {name}, the peer {selector} matches only containers on other networks, which it does not \
                 allow: {list}; hint: use a network or ipBlock peer"
            ));
        }
    }
    warnings
}

/// Describes the containers that can send past the egress rules of `policy`, with `PACKET_QDISC_BYPASS`.
///
/// Ingress rules need no warning, because they protect a container instead of confining it.
pub(super) fn unguarded(policy: &Policy, members: &[Member]) -> Option<String> {
    policy.rules(Direction::Egress)?;
    let list = list(members.iter().filter(|member| member.is_unguarded && policy.may_select(&member.identity)))?;
    Some(format!(
        "limits the egress of containers without a guard, which can bypass it if they have NET_RAW, a Docker default: \
         {list}; hint: move untrusted containers to an overlay, or to a macvlan network with -o guard=true"
    ))
}

/// Describes each network that `policy` names but that does not exist.
pub(super) fn missing_networks(cx: &Context, policy: &Policy) -> Vec<String> {
    let named: BTreeSet<&String> = policy.networks.iter().flatten().chain(policy.peer_networks()).collect();
    let mut problems = Vec::new();
    for network in named.into_iter().filter(|network| is_missing(cx, policy, network)) {
        let problem = format!("refers to network {network}, which does not exist yet");
        problems.push(model::join_hint(&problem, suggestions::for_network(cx, network).as_deref()));
    }
    problems
}

/// Returns whether a network that `policy` names does not exist. A peer cannot use Docker's name for a network.
fn is_missing(cx: &Context, policy: &Policy, name: &str) -> bool {
    let registry = cx.registry.lock();
    let is_peer = policy.peer_networks().any(|peer| peer == name);
    let is_alias = registry.networks.values().filter_map(docker_names::docker_name).any(|alias| alias == name);
    registry.networks.named(name).is_none() && (is_peer || !is_alias)
}

/// Names the first few `members`, or returns `None` if there are none.
fn list<'a>(members: impl Iterator<Item = &'a Member>) -> Option<String> {
    let mut names: Vec<String> =
        members.map(|member| format!("{} on {}", member.subject.container, member.subject.host)).collect();
    if names.is_empty() {
        return None;
    }

    if names.len() > MAX_LISTED {
        let omitted = names.len() - MAX_LISTED;
        names.truncate(MAX_LISTED);
        names.push(format!("and {omitted} more"));
    }
    Some(names.join(", "))
}
