//! Per-network operations for container runtimes: checking readiness, verifying an endpoint and removing stale
//! endpoints.

use model::request::{CheckRequest, CollectRequest};
use model::view::{Collected, Finding, NetworkCheck};
use model::{Endpoint, EndpointId, FindingCode, Network, NetworkSpec, Parent, Subject};

use crate::context::Context;
use crate::endpoints::{detach, target};
use crate::interfaces::{links, namespaces};
use crate::managers::overlay::endpoint_links;
use crate::managers::set::Managers;
use crate::networks::define::Action;
use crate::networks::{create, define, local_parent};
use crate::reconcile::repair;
use crate::registry::addresses::pools;
use crate::registry::{reference, runtime_networks};
use crate::views::objects;
use crate::{Error, ObjectKind, findings};

/// Compares a network, and optionally one of its endpoints, with the kernel.
pub(crate) fn check_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    request: &CheckRequest,
) -> Result<NetworkCheck, Error> {
    let id = match &request.target {
        Some(target) => Some(target::find_endpoint(cx, reference, target)?),
        None => None,
    };
    let network = if let Some(definition) = &request.define {
        match define::plan_definition(cx, definition)? {
            Action::Create(spec) => return Ok(only_findings(check_definition(cx, managers, &spec))),
            Action::Replace(_, spec) => return Ok(only_findings(check_defined_parent(cx, &spec))),
            Action::Use(network) | Action::UseOutdated(network) => network,
            Action::Update(network, definition) => define::preview_definition(cx, managers, &network, &definition)?,
        }
    } else if let Some(id) = &id {
        let (network, _) = cx.registry.lock().endpoint_with_network(id).ok_or_else(|| missing(id))?;
        network
    } else {
        cx.registry.lock().network(reference)?.clone()
    };

    let network = local_parent::with_local_parent(cx, network)?;
    let mut findings = check_attachable(cx, &network);
    let Some(id) = id else { return Ok(only_findings(findings)) };

    // Wait for any attach, detach or repair in progress, which would otherwise be reported as drift.
    let _guard = cx.locks.endpoint(&id);
    let found = cx.registry.lock().endpoints.get(&id).cloned();
    let endpoint = found.ok_or_else(|| missing(&id))?;
    findings.extend(check_endpoint(cx, managers, &network, &endpoint)?);
    Ok(NetworkCheck { endpoint: Some(objects::endpoint_view(cx, managers, &id)?), findings })
}

fn only_findings(findings: Vec<Finding>) -> NetworkCheck {
    NetworkCheck { endpoint: None, findings }
}

/// Reports the problems that would prevent creating a network from `definition`.
fn check_definition(cx: &Context, managers: &Managers, definition: &NetworkSpec) -> Vec<Finding> {
    match create::plan_network(cx, managers, definition) {
        Err(Error::Plan(error)) if define::can_free_parent(cx, &error) => {}
        Err(error) => {
            return vec![Finding::new(
                FindingCode::NetworkDefinitionRejected,
                Subject::Network,
                &definition.name,
                error,
            )];
        }
        Ok(_) => {}
    }
    check_defined_parent(cx, definition)
}

/// Reports a problem if the parent interface in `definition` is down.
fn check_defined_parent(cx: &Context, definition: &NetworkSpec) -> Vec<Finding> {
    let Ok(resolved) = definition.resolve() else { return Vec::new() };
    let parent = match resolved.parent {
        Parent::Named { name, .. } => name,
        Parent::Vlan(step) => step.lower,
        Parent::None => return Vec::new(),
    };

    match cx.kernel.host_link(&parent) {
        Ok(Some(link)) if !link.up => {
            vec![
                findings::parent_down(&parent, &links::bring_up_hint(cx, &link)).into_finding(Subject::Parent, &parent),
            ]
        }
        Ok(_) => Vec::new(),
        Err(error) => vec![Finding::new(FindingCode::InspectionFailed, Subject::Parent, &parent, error)],
    }
}

/// Reports the problems that prevent endpoints from attaching to `network`.
pub(crate) fn check_attachable(cx: &Context, network: &Network) -> Vec<Finding> {
    let mut found = Vec::new();
    if network.in_delete {
        found.push(Finding::new(
            FindingCode::NetworkRemoving,
            Subject::Network,
            &network.name,
            "network is being removed",
        ));
    }
    if let Some(outage) = cx.records.outage() {
        found.push(outage.finding(&cx.config.store_name, ""));
    }
    if let Some(problem) = repair::parent_problem(cx, network) {
        let parent = reference::display_or_empty(network.parent.as_ref());
        found.push(problem.into_finding(Subject::Parent, &parent));
    }

    // Use a copy, because `network` may have ranges that the next attach will apply.
    let mut allocator = cx.registry.lock().addresses.allocator.clone();
    let _ = allocator.update_network(&network.name, &pools::pools(network));
    for (ipv6, family) in [(false, "IPv4"), (true, "IPv6")] {
        let subnets: Vec<_> = network.subnets.iter().filter(|subnet| subnet.is_ipv6() == ipv6).collect();
        let has_free_address = subnets.iter().any(|subnet| {
            allocator.counts(&network.name, &subnet.prefix).is_ok_and(|counts| counts.dynamic_available > 0)
        });
        if !subnets.is_empty() && !has_free_address {
            let name = &network.name;
            let prefixes: Vec<_> = subnets.iter().map(|subnet| subnet.prefix).collect();
            let ranges = allocator.dynamic_ranges(name, |prefix| prefixes.contains(prefix));
            let hint = ipam::exhaustion_hint(name.as_str(), &ranges, &prefixes);
            let message = format!("network {name} has no free {family} addresses; hint: {hint}");
            found.push(Finding::new(FindingCode::PoolExhausted, Subject::Pool, name, message));
        }
    }
    found
}

/// Reports the differences between an endpoint's interface and its record.
fn check_endpoint(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<Vec<Finding>, Error> {
    let plan = endpoint_links::endpoint_plan(cx, network, endpoint, managers.overlay.segment_of(network).as_ref());
    let netns = namespaces::netns_of(&endpoint.attachment);
    let observed = match cx.kernel.observe(&netns, Some(&[plan.link.tag])) {
        Ok(observed) => observed,
        Err(error) => return Ok(vec![findings::endpoint_finding(FindingCode::InspectionFailed, endpoint, error)]),
    };
    let observed = observed.first();

    let mut found = Vec::new();
    let mut ops = plan::delta(&plan, observed);
    // Later plugins in a CNI chain may change the MTU and MAC address, so the caller verifies those against the chain's
    // result.
    ops.retain(|op| !matches!(op, plan::Op::SetMtu(_)));
    if !ops.is_empty() {
        found.push(
            findings::container_drift_problem(network, endpoint, &ops)
                .into_finding(Subject::Endpoint, endpoint.display_name()),
        );
    }

    if let Some(link) = observed.map(|observed| &observed.info) {
        if let Some(name) = plan.link.name.exact().filter(|name| name.as_str() != link.name) {
            let problem = format!("interface {name} was renamed to {}", link.name);
            found.push(findings::endpoint_finding(FindingCode::InterfaceModified, endpoint, problem));
        }
        cx.registry.lock().endpoints.set_link(&endpoint.id, link.into());
    }

    found.extend(managers.overlay.check_segment(cx, network, std::slice::from_ref(endpoint))?);
    Ok(found)
}

/// Detaches a container runtime's local endpoints on a network, except for those in `request.keep`. Continues after a
/// failure and reports it in the result.
pub(crate) fn collect_endpoints(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    request: &CollectRequest,
) -> Result<Collected, Error> {
    let stale: Vec<EndpointId> = {
        let registry = cx.registry.lock();
        let networks = runtime_networks::with_cni_siblings(&registry, reference)?;
        networks
            .iter()
            .flat_map(|network| registry.endpoints.on(&network.id))
            .filter(|endpoint| is_stale(endpoint, request) && !registry.endpoints.is_changing(&endpoint.id))
            .map(|endpoint| endpoint.id.clone())
            .collect()
    };

    let mut gone = Vec::new();
    let mut failed = Vec::new();
    for id in stale {
        let _guard = cx.locks.endpoint(&id);
        // The endpoint may have been detached concurrently.
        let Ok(view) = objects::endpoint_view(cx, managers, &id) else { continue };
        match detach::detach(cx, managers, &id) {
            Ok(()) => gone.push(view),
            Err(error) => failed.push(Finding::new(FindingCode::RepairFailed, Subject::Endpoint, &view.name, error)),
        }
    }
    Ok(Collected { gone, failed })
}

fn is_stale(endpoint: &Endpoint, request: &CollectRequest) -> bool {
    endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == request.runtime && !request.keep.contains(owner))
}

fn missing(id: &EndpointId) -> Error {
    Error::NotFound { object: ObjectKind::Endpoint, name: id.short().into(), hint: "" }
}
