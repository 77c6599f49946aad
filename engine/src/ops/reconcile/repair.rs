//! Making the kernel what the records say. What is as declared is left alone.

use crate::context::Context;
use crate::events::Notice;
use crate::findings::{parent_down, repair_failed};
use crate::host::drift::{Drift, host_drift, repaired};
use crate::host::links::watch_and_announce;
use crate::locks::Lock;
use crate::managers::host_access::link::repair_host_access_links;
use crate::managers::overlay::links::{endpoint_plan, segment_of};
use crate::managers::set::Managers;
use crate::ops::docker::link::reconcile_handoff;
use crate::ops::endpoint::detach::detach;
use crate::ops::orphans::refresh_unknown_links;
use crate::persist::handoff_stage;
use crate::place::place;
use crate::registry::Registry;
use crate::registry::request::unsupported;
use kernel::Netns;
use model::{Endpoint, FindingCode, LinkName, Network, Problem, ProvisionedLink};
use plan::{LinkPlan, ObservedLink};
use std::collections::BTreeMap;

const NETWORK: HealthEvents = HealthEvents { degraded: Notice::NetworkDegraded, ready: Notice::NetworkReady };
const ENDPOINT: HealthEvents = HealthEvents { degraded: Notice::EndpointDegraded, ready: Notice::EndpointReady };

/// What tells of an object's health.
#[derive(Clone, Copy)]
struct HealthEvents {
    degraded: Notice,
    ready: Notice,
}

/// Everything: the host's links, then the networks' health, then the endpoints.
pub(crate) fn reconcile_all(cx: &Context, managers: &Managers) {
    refresh_unknown_links(cx);
    managers.deliver_changes(cx);
    repair_parents(cx);
    managers.iter().for_each(|manager| manager.reconcile(cx));
    let networks: Vec<Network> = ready_networks(cx);
    for network in networks {
        reconcile_network(cx, managers, &network);
    }
}

pub(crate) fn ready_networks(cx: &Context) -> Vec<Network> {
    cx.registry.lock().ready_networks().cloned().collect()
}

/// One network: its parents and shim, its health, its endpoints.
pub(super) fn reconcile_network(cx: &Context, managers: &Managers, network: &Network) {
    let mut reason = standing_trouble(cx, network);
    if unsupported(network).is_none() {
        let result = managers.run_all(|manager| manager.reconcile_network(cx, network, reason.is_none()));
        reason = reason.or(result.err().map(repair_failed));
    }
    if cx.registry.lock().networks.set_fault(&network.id, reason.clone()) {
        tell_health(cx, NETWORK, network.id.as_str(), network.name.as_str(), reason);
    }
    if unsupported(network).is_some() {
        // After a downgrade. Its endpoints stay as the later version made them: a repair would undo what it
        // requires.
        return;
    }
    let endpoints = cx.registry.lock().ready_endpoints(&network.id);
    for endpoint in endpoints {
        reconcile_endpoint(cx, managers, network, &endpoint);
    }
}

/// What is wrong with what a network stands on.
pub(super) fn standing_trouble(cx: &Context, network: &Network) -> Option<Problem> {
    unsupported(network)
        .map(|reason| Problem::new(FindingCode::NetworkUnsupported, reason))
        .or_else(|| parent_trouble(cx, network))
        .or_else(|| carrier_trouble(cx, network))
}

/// Endpoints attach to a parent without a carrier, and reach each other. Nobody else hears them.
fn carrier_trouble(cx: &Context, network: &Network) -> Option<Problem> {
    let parent = network.parent.as_ref().filter(|_| !network.has_own_dummy())?;
    let link = cx.kernel.host_link(parent).ok()??;
    let reason = || format!("parent interface {parent} has no carrier; hint: check the cable and the switch port");
    (link.up && !link.carrier).then(|| Problem::new(FindingCode::ParentNoCarrier, reason()))
}

/// What keeps endpoints from attaching, if anything.
pub(super) fn parent_trouble(cx: &Context, network: &Network) -> Option<Problem> {
    let parent = network.parent.as_ref()?;
    // A network of a shared store that this host has no endpoint of may have its parent elsewhere.
    if cx.records.provisions_on_first_use() && cx.registry.lock().endpoints.on(&network.id).is_empty() {
        return None;
    }
    match cx.kernel.host_link(parent) {
        Ok(Some(link)) if link.up => None,
        Ok(Some(_)) => Some(parent_down(parent)),
        Ok(None) => Some(Problem::new(
            FindingCode::ParentMissing,
            format!(
                "parent interface {parent} is missing; hint: create or reconnect it, and the network will recover \
                 automatically"
            ),
        )),
        Err(error) => Some(Problem::new(FindingCode::InspectionFailed, error)),
    }
}

/// An endpoint's drift, as `way_back` has it (`plan::delta`: all that is not as declared; `plan::restore`: what is
/// done about it); none if there is none.
pub(super) fn endpoint_drift(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    way_back: impl FnOnce(&LinkPlan, Option<&ObservedLink>) -> Vec<plan::Op>,
) -> Result<Option<Drift>, kernel::Error> {
    let plan = endpoint_plan(network, endpoint, segment_of(&managers.overlay, network).as_ref());
    let seen = cx.kernel.observe(&place(&endpoint.attachment), Some(&[plan.link.tag]))?;
    if let Some(link) = seen.first() {
        cx.registry.lock().endpoints.set_link(&endpoint.id, (&link.info).into());
    }
    let ops = way_back(&plan, seen.first());
    Ok((!ops.is_empty()).then_some(Drift { plan, ops }))
}

/// One endpoint: its link is made anew if it is gone from its sandbox; released if the sandbox is gone.
pub(super) fn reconcile_endpoint(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) {
    let Some(_guard) = cx.locks.try_endpoint(&endpoint.id) else { return };
    if !cx.registry.lock().endpoints.contains_key(&endpoint.id) {
        return;
    }
    if handoff_stage(cx, &endpoint.id).is_some() {
        return note_fault(cx, endpoint, reconcile_handoff(cx, managers, &endpoint.id));
    }
    if place(&endpoint.attachment) == Netns::Host {
        // A container engine's, and the note of where it has the link is gone. Made anew, the link would give this
        // host the container's address and routes.
        tracing::warn!(endpoint = %endpoint.name, "releasing endpoint that belongs to no container");
        if let Err(error) = detach(cx, managers, &endpoint.id) {
            tracing::error!(endpoint = %endpoint.name, %error, "failed to release endpoint; will retry");
        }
        return;
    }
    let reason = match endpoint_drift(cx, managers, network, endpoint, plan::restore) {
        Ok(None) => None,
        Ok(Some(drift)) => repair_endpoint(cx, network, endpoint, &drift),
        Err(error) if error.is_namespace_gone() => {
            if let Err(error) = detach(cx, managers, &endpoint.id) {
                tracing::error!(
                    endpoint = %endpoint.name, %error,
                    "failed to release orphaned endpoint; will retry"
                );
            }
            return;
        }
        Err(error) => Some(Problem::new(FindingCode::InspectionFailed, error)),
    };
    let reason = reason.or_else(|| {
        managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint)).err().map(repair_failed)
    });
    note_fault(cx, endpoint, reason);
}

/// Notes what is wrong with an endpoint, or that nothing is.
fn note_fault(cx: &Context, endpoint: &Endpoint, reason: Option<Problem>) {
    if cx.registry.lock().endpoints.set_fault(&endpoint.id, reason.clone()) {
        tell_health(cx, ENDPOINT, endpoint.id.as_str(), endpoint.name.as_str(), reason);
    }
}

fn tell_health(cx: &Context, kinds: HealthEvents, id: &str, name: &str, reason: Option<Problem>) {
    let kind = if reason.is_some() { kinds.degraded } else { kinds.ready };
    let attributes = reason.map(Problem::into_attributes).unwrap_or_default();
    cx.events.emit(kind, id, name, &attributes);
}

fn repair_endpoint(cx: &Context, network: &Network, endpoint: &Endpoint, drift: &Drift) -> Option<Problem> {
    let remade = drift.ops.iter().any(|op| matches!(op, plan::Op::AddLink(_)));
    match cx.kernel.apply(&place(&endpoint.attachment), drift.plan.link.tag, &drift.ops) {
        Ok(link) => {
            if let Some(link) = link {
                cx.registry.lock().endpoints.set_link(&endpoint.id, link.clone());
                if remade {
                    watch_and_announce(cx, network, endpoint, &link);
                }
            }
            cx.events.emit(Notice::EndpointRepaired, endpoint.id.as_str(), endpoint.name.as_str(), &[]);
            None
        }
        Err(error) => {
            if remade {
                // A link without its addresses would look whole to nobody but would be in the way.
                let _ = cx.kernel.apply(&place(&endpoint.attachment), drift.plan.link.tag, &[plan::Op::DelLink]);
            }
            Some(repair_failed(error))
        }
    }
}

/// Whether a settled network stands on a provisioned link, directly or not.
fn needed(registry: &Registry, link: &ProvisionedLink) -> bool {
    registry.ready_networks().any(|n| n.parent.as_ref() == Some(&link.name))
        || registry.parents().values().any(|upper| upper.lower() == Some(&link.name) && needed(registry, upper))
}

/// How many provisioned links lie below.
fn depth(all: &BTreeMap<LinkName, ProvisionedLink>, link: &ProvisionedLink) -> usize {
    link.lower().and_then(|lower| all.get(lower)).map_or(0, |lower| 1 + depth(all, lower))
}

/// Returns the desired state of the parent interfaces that Trunkline created, lowest first.
pub(super) fn parent_plans(cx: &Context) -> Vec<(Lock, LinkPlan)> {
    let registry = cx.registry.lock();
    let mut parents: Vec<&ProvisionedLink> = registry.parents().values().filter(|p| needed(&registry, p)).collect();
    parents.sort_by_key(|p| depth(registry.parents(), p));
    parents.into_iter().map(|p| (Lock::Parent(p.name.clone()), plan::provisioned(p))).collect()
}

fn repair_parents(cx: &Context) {
    let drifted = host_drift(cx, parent_plans(cx))
        .inspect_err(|error| tracing::error!(%error, "failed to inspect host interfaces"));
    for (lock, drift) in drifted.unwrap_or_default() {
        // Skip a parent that is being created or removed, or was removed after the inspection.
        let Some(_guard) = cx.locks.try_take(lock) else { continue };
        let tag = drift.plan.link.tag;
        if parent_plans(cx).iter().any(|(_, plan)| plan.link.tag == tag) {
            repaired(&drift, cx.kernel.apply(&Netns::Host, tag, &drift.ops));
        }
    }
}

/// Repairs the parent interfaces and the host-access interfaces on top of them.
pub(super) fn reconcile_host(cx: &Context, managers: &Managers) {
    repair_parents(cx);
    repair_host_access_links(&managers.host_access, cx);
}
