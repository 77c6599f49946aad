//! What an engine wants to know of one network: whether it could attach to it now, whether an endpoint is as it was
//! told, and that what the engine no longer has is gone.

use crate::context::Context;
use crate::findings::{changes_inside, parent_down};
use crate::managers::overlay::check::check_overlay;
use crate::managers::overlay::links::{endpoint_plan, segment_of};
use crate::managers::set::Managers;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::target::find_endpoint;
use crate::ops::network::create::plan_network;
use crate::ops::network::define::{is_as_defined, may_give_way, may_make_room};
use crate::ops::network::inspect::with_real_parent;
use crate::ops::reconcile::repair::parent_trouble;
use crate::ops::view::objects::endpoint_view;
use crate::{Error, ObjectKind, place, reference};
use ipnet::IpNet;
use model::request::{CheckRequest, CollectRequest};
use model::view::{Collected, Finding, NetworkCheck};
use model::{Endpoint, EndpointId, FindingCode, Network, NetworkSpec, Parent};

/// Compares a network, and one endpoint of it if asked for, with the kernel.
pub(crate) fn check_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    request: &CheckRequest,
) -> Result<NetworkCheck, Error> {
    let definition = request.define.as_ref().map(|definition| with_real_parent(cx, definition)).transpose()?;
    if let Some(definition) = &definition {
        let found = match is_as_defined(cx, &definition.resolve()?) {
            Ok(true) => None,
            Ok(false) => Some(check_definition(cx, managers, definition)),
            Err(Error::DefinedOtherwise { .. }) if may_give_way(cx, |n| n.name.as_str() == definition.name) => {
                Some(check_defined_parent(cx, definition))
            }
            Err(error) => return Err(error),
        };
        if let Some(findings) = found {
            return Ok(NetworkCheck { endpoint: None, findings });
        }
    }
    let network = cx.registry.lock().network(reference)?.clone();
    let mut findings = check_attachable(cx, &network);
    let Some(target) = &request.target else { return Ok(NetworkCheck { endpoint: None, findings }) };
    let id = find_endpoint(cx, reference, target)?;
    // An attach, a detach or a repair that is under way would look like a fault.
    let _guard = cx.locks.endpoint(&id);
    let found = cx.registry.lock().endpoints.get(&id).cloned();
    let endpoint = found.ok_or_else(|| missing(&id))?;
    findings.extend(check_endpoint(cx, managers, &network, &endpoint)?);
    Ok(NetworkCheck { endpoint: Some(endpoint_view(cx, managers, &id)?), findings })
}

/// Whether a network that is not there could be made.
fn check_definition(cx: &Context, managers: &Managers, definition: &NetworkSpec) -> Vec<Finding> {
    match plan_network(cx, managers, definition) {
        Err(Error::Plan(refused)) if may_make_room(cx, &refused) => {}
        Err(error) => {
            return vec![Finding::new(FindingCode::NetworkDefinitionRejected, "network", &definition.name, error)];
        }
        Ok(_) => {}
    }
    check_defined_parent(cx, definition)
}

/// Whether the parent of a definition is up.
fn check_defined_parent(cx: &Context, definition: &NetworkSpec) -> Vec<Finding> {
    let parent = definition.resolve().ok().and_then(|resolved| match resolved.parent {
        Parent::Named { name, .. } => Some(name),
        Parent::Vlan(step) => Some(step.lower),
        Parent::None => None,
    });
    let Some(parent) = parent else { return Vec::new() };
    match cx.kernel.host_link(&parent) {
        Ok(Some(link)) if !link.up => {
            vec![parent_down(&parent).into_finding("parent", &parent)]
        }
        Ok(_) => Vec::new(),
        Err(error) => vec![Finding::new(FindingCode::InspectionFailed, "parent", &parent, error)],
    }
}

/// What keeps endpoints from attaching to a network.
fn check_attachable(cx: &Context, network: &Network) -> Vec<Finding> {
    let mut found = Vec::new();
    if network.in_delete {
        found.push(Finding::new(FindingCode::NetworkRemoving, "network", &network.name, "network is being removed"));
    }
    if let Some(reason) = cx.records.outage() {
        found.push(Finding::new(
            FindingCode::StoreUnreachable,
            "store",
            &cx.this_host.store_name,
            format!("store is unreachable: {reason}"),
        ));
    }
    let parent = reference::words(network.parent.as_ref());
    found.extend(parent_trouble(cx, network).map(|reason| reason.into_finding("parent", &parent)));
    let registry = cx.registry.lock();
    for (ipv6, word) in [(false, "IPv4"), (true, "IPv6")] {
        let pools = network.subnets.iter().filter(|s| s.is_ipv6() == ipv6);
        let left = |prefix: &IpNet| {
            registry.addresses.plan().counts(&network.name, prefix).map_or(0, |counts| counts.dynamic_available)
        };
        let mut pools = pools.map(|s| left(&s.prefix)).peekable();
        if pools.peek().is_some() && pools.all(|left| left == 0) {
            found.push(Finding::new(
                FindingCode::PoolExhausted,
                "pool",
                &network.name,
                format!("network {} has no free {word} addresses", network.name),
            ));
        }
    }
    found
}

/// How an endpoint differs from its record.
fn check_endpoint(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<Vec<Finding>, Error> {
    let about = |code, problem: String| Finding::new(code, "endpoint", &endpoint.name, problem);
    let plan = endpoint_plan(network, endpoint, segment_of(&managers.overlay, network).as_ref());
    let here = place::place(&endpoint.attachment);
    let seen = match cx.kernel.observe(&here, Some(&[plan.link.tag])) {
        Ok(seen) => seen,
        Err(error) => return Ok(vec![about(FindingCode::InspectionFailed, error.to_string())]),
    };
    let seen = seen.first();
    let mut found = Vec::new();
    let mut ops = plan::delta(&plan, seen);
    // Plugins that come after ours in a chain set MTU and MAC address: the engine compares them with its own
    // result.
    ops.retain(|op| !matches!(op, plan::Op::SetMtu(_)));
    if !ops.is_empty() {
        found.push(changes_inside(&ops).into_finding("endpoint", &endpoint.name));
    }
    if let Some(link) = seen.map(|seen| &seen.info) {
        if let Some(name) = plan.link.title.exact().filter(|name| name.as_str() != link.name) {
            found.push(about(FindingCode::InterfaceRenamed, format!("interface {name} was renamed to {}", link.name)));
        }
        cx.registry.lock().endpoints.set_link(&endpoint.id, link.into());
    }
    found.extend(check_overlay(&managers.overlay, cx, network, std::slice::from_ref(endpoint))?);
    Ok(found)
}

/// Detaches the endpoints of an engine on a network of this host that it does not name. One that can't be
/// detached keeps none of the others; what went, and what is still to go with the reason.
pub(crate) fn collect_endpoints(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    request: &CollectRequest,
) -> Result<Collected, Error> {
    let stray: Vec<EndpointId> = {
        let registry = cx.registry.lock();
        let network = registry.network(reference)?;
        let stray = |e: &&&Endpoint| {
            let of = e.owner.as_ref().filter(|owner| owner.engine == request.engine);
            of.is_some_and(|owner| !request.keep.contains(owner)) && !registry.endpoints.is_changing(&e.id)
        };
        registry.endpoints.on(&network.id).iter().filter(stray).map(|e| e.id.clone()).collect()
    };
    let (mut gone, mut failed) = (Vec::new(), Vec::new());
    for id in stray {
        let _guard = cx.locks.endpoint(&id);
        // It may have gone in the meantime.
        let Ok(view) = endpoint_view(cx, managers, &id) else { continue };
        match detach(cx, managers, &id) {
            Ok(()) => gone.push(view),
            Err(error) => failed.push(Finding::new(FindingCode::CleanupFailed, "endpoint", &view.name, error)),
        }
    }
    Ok(Collected { gone, failed })
}

fn missing(id: &EndpointId) -> Error {
    Error::NotFound { object: ObjectKind::Endpoint, name: id.short().into(), hint: "" }
}
