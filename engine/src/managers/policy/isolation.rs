//! Reports which endpoints are isolated, and those that policies cannot identify.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::view::{EndpointPolicy, Finding};
use model::{Endpoint, EndpointId, FindingCode, Labels, Network, Subject};
use policy::{Compiled, Direction, Identity, Packet};

use crate::context::Context;
use crate::findings;
use crate::managers::policy::impact::Member;
use crate::managers::policy::{PolicyManager, identity, impact, suggestions};
use crate::registry::Registry;

const IPPROTO_UDP: u8 = 17;

impl PolicyManager {
    /// Updates the cached views and the DNS restrictions of the local endpoints among `changed`, or of all of them.
    pub(super) fn refresh_views(&self, cx: &Context, compiled: &Compiled, changed: Option<&BTreeSet<EndpointId>>) {
        let identities: Vec<(EndpointId, Identity, Vec<IpAddr>)> = {
            let registry = cx.registry.lock();
            let endpoints: Vec<&Endpoint> = match changed {
                Some(ids) => ids.iter().filter_map(|id| registry.endpoints.get(id)).collect(),
                None => registry.endpoints.values().collect(),
            };
            endpoints
                .into_iter()
                .filter(|endpoint| identity::is_selectable(endpoint))
                .filter_map(|endpoint| {
                    let network = registry.networks.get(&endpoint.network)?;
                    let identity = identity::identity(network, endpoint);
                    let mut closed = self.dns.lease_of(endpoint).servers;
                    closed.retain(|server| !allows_query(compiled, &registry, network, &identity, *server));
                    Some((endpoint.id.clone(), identity, closed))
                })
                .collect()
        };

        for (id, identity, closed) in &identities {
            self.dns.close_servers(cx, id, closed);
            self.dns.restrict(cx, id, compiled.dns_servers(identity));
        }

        let mut new = Vec::new();
        for (id, identity, _) in identities {
            if let Some(view) = describe(compiled, &identity) {
                new.push((id, view));
            }
        }

        let mut views = self.views.lock();
        match changed {
            Some(ids) => {
                for id in ids {
                    views.remove(id);
                }
            }
            None => views.clear(),
        }
        views.extend(new);
    }

    /// Reports a network that is isolated because a policy might refer to it by its name in Docker.
    pub(super) fn check_network_name(&self, network: &Network) -> Option<Finding> {
        if !self.source.is_in_doubt(network.name.as_str()) {
            return None;
        }

        let problem = "Docker has not reported the network's name, and a policy lists a network that does not exist, \
                       so its containers are isolated; hint: check that the daemon can reach Docker's API, or recreate \
                       the network with -o name=NAME";
        Some(Finding::new(FindingCode::PolicyIdentityUnknown, Subject::Network, &network.name, problem))
    }

    /// Reports the endpoints that are isolated because it is unknown whether a policy selects them.
    pub(super) fn check_identities(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
        let compiled = self.source.compiled(cx);
        if !compiled.needs_identity(network.name.as_str()) {
            return Vec::new();
        }

        let mut found = Vec::new();
        for endpoint in endpoints.iter().filter(|endpoint| identity::is_selectable(endpoint)) {
            let identity = identity::identity(network, endpoint);
            let is_in_doubt = identity.container.is_none()
                || compiled.policies().iter().any(|policy| policy.may_select(&identity) && !policy.selects(&identity));
            if is_in_doubt {
                let problem = format!("network policies deny its traffic, because {}", doubt(&compiled, endpoint));
                found.push(findings::endpoint_finding(FindingCode::PolicyIdentityUnknown, endpoint, problem));
            }
        }
        found
    }

    /// Reports unguarded containers, selectors that match nothing, and local containers that a peer only might match.
    pub(crate) fn warnings(&self, cx: &Context) -> Vec<Finding> {
        let compiled = self.source.compiled(cx);
        let mut found = Vec::new();
        if compiled.is_empty() || cx.records.outage().is_some() {
            return found;
        }

        let members = impact::known_members(cx);
        for policy in compiled.policies() {
            let covered: Vec<&Member> =
                members.iter().filter(|member| policy.covers(&member.identity.network)).collect();
            if let Some(problem) = impact::unguarded(policy, &members) {
                found.push(Finding::new(FindingCode::PolicyUnguarded, Subject::Policy, &policy.name, problem));
            }

            let missing = impact::missing_networks(cx, policy);
            for problem in &missing {
                found.push(Finding::new(FindingCode::PolicySelectorUnmatched, Subject::Policy, &policy.name, problem));
            }
            if covered.is_empty() && !missing.is_empty() {
                continue;
            }

            let peers = policy.peer_selectors();
            let selectors: BTreeSet<_> = peers.iter().copied().chain([&policy.selector]).collect();
            for selector in selectors {
                if !selector.is_empty() && !covered.iter().any(|member| selector.matches(&member.identity)) {
                    let hint = suggestions::for_selector(selector, covered.iter().map(|member| &member.identity));
                    let problem = format!("the selector {selector} matches no running container; hint: {hint}");
                    found.push(Finding::new(
                        FindingCode::PolicySelectorUnmatched,
                        Subject::Policy,
                        &policy.name,
                        problem,
                    ));
                }
            }

            for Member { id, identity, .. } in covered {
                if identity.container.is_none() {
                    continue;
                }
                let Some(peer) = peers.iter().find(|peer| peer.may_match(identity) && !peer.matches(identity)) else {
                    continue;
                };
                if let Some(endpoint) = cx.registry.lock().endpoints.get(id) {
                    let problem = format!(
                        "policy {} does not count it as {peer}, because {}",
                        policy.name,
                        doubt(&compiled, endpoint)
                    );
                    found.push(findings::endpoint_finding(FindingCode::PolicyPeerUnverified, endpoint, problem));
                }
            }
        }
        found
    }
}

/// Explains why a selector cannot decide about an endpoint.
fn doubt(compiled: &Compiled, endpoint: &Endpoint) -> String {
    let labels = endpoint.secret_labels.for_selectors(&endpoint.options.labels);
    let mut omitted = labels.iter().filter(|(_, value)| value.ends_with(Labels::OMITTED));
    if let Some((key, _)) = omitted.find(|(key, _)| compiled.needs_secret(key)) {
        return format!("its label {key} was not recorded; hint: restart the container, or select by another label");
    }

    let has_unknown_labels = endpoint.options.labels.contains_key(Labels::UNKNOWN);
    let reason = if !endpoint.is_identified() || (has_unknown_labels && endpoint.is_docker()) {
        "its name and labels are unknown; hint: check that the daemon can reach Docker's API, and that the \
         container has at most 8 KiB of labels"
    } else if !has_unknown_labels {
        "its image has the same label; hint: remove the label from the image, or set it with the network \
         option label.KEY=VALUE"
    } else if endpoint.container.namespace.is_some() {
        "its labels are unknown; hint: declare them in the pod's network annotation, under cni-args"
    } else {
        "its labels are unknown; hint: check that podman.socket is running, and that Podman responds"
    };
    reason.to_owned()
}

fn describe(compiled: &Compiled, identity: &Identity) -> Option<EndpointPolicy> {
    let ingress = compiled.isolates(identity, Direction::Ingress);
    let egress = compiled.isolates(identity, Direction::Egress);
    if !ingress && !egress {
        return None;
    }

    let selecting = compiled.policies().iter().filter(|policy| policy.selects(identity));
    let policies = selecting.map(|policy| policy.name.to_string()).collect();
    Some(EndpointPolicy { policies, ingress, egress, unprotected: Vec::new() })
}

/// Returns whether the egress policies of `client` let it send a DNS query to `server`, which may be a container.
fn allows_query(
    compiled: &Compiled,
    registry: &Registry,
    network: &Network,
    client: &Identity,
    server: IpAddr,
) -> bool {
    let peer = registry.holders(network, server).first().map(|holder| identity::identity(network, holder));
    let packet = Packet {
        subject: client,
        direction: Direction::Egress,
        address: server,
        peer: peer.as_ref(),
        protocol: IPPROTO_UDP,
        port: plan::dns::PORT,
    };
    policy::evaluate(compiled.policies(), compiled.subnets(), &packet).is_allowed()
}
