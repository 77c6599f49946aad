//! Repairs kernel state that differs from the records. Interfaces that already match are not touched.

use kernel::{LinkRef, Netns};
use ledger::Keep;
use model::{Endpoint, EndpointId, FindingCode, Network, NetworkId, Problem, ProvisionedLink, Subject};
use plan::{LinkPlan, ObservedLink};

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::docker::{handoff_link, recreate_link};
use crate::endpoints::{detach, orphans, sysctls};
use crate::interfaces::drift::Drift;
use crate::interfaces::{drift, links, namespaces};
use crate::managers::set::Managers;
use crate::managers::{overlay, routes, sandbox_setup};
use crate::networks::update::rollout;
use crate::networks::{bridge_vlan, local_parent, parent};
use crate::nftables::Owner;
use crate::port_filter::Readiness;
use crate::reconcile::{merged_networks, moves};
use crate::registry::Registry;
use crate::registry::host_gateway::{self, HostGateway};
use crate::{Error, endpoints, findings, persist, request};

const NETWORK: HealthEvents = HealthEvents { degraded: EventKind::NETWORK_DEGRADED, ready: EventKind::NETWORK_READY };
const ENDPOINT: HealthEvents =
    HealthEvents { degraded: EventKind::ENDPOINT_DEGRADED, ready: EventKind::ENDPOINT_READY };

/// The events to emit when an object's health changes.
#[derive(Clone, Copy)]
struct HealthEvents {
    degraded: EventKind,
    ready: EventKind,
}

/// Reconciles the parent interfaces, each manager's resources, and then every network and its endpoints.
pub(crate) fn reconcile_all(cx: &Context, managers: &Managers) {
    reconcile_selected(cx, managers, |registry| registry.ready_networks().cloned().collect());
}

/// Works like [`reconcile_all`], but only for the networks that `select` returns.
pub(super) fn reconcile_selected(cx: &Context, managers: &Managers, select: impl FnOnce(&Registry) -> Vec<Network>) {
    // Without the store and without a cached snapshot, the policies are unknown rather than absent.
    let knows_policies = !cx.registry.lock().sync.first_pending();
    if let Err(error) = merged_networks::remove_old_interfaces(cx) {
        tracing::error!(%error, "failed to replace the interfaces of a merged network; will retry");
    }
    orphans::refresh_unknown_links(cx);
    managers.deliver_changes(cx);
    repair_parents(cx);
    track_parents(cx);
    for network in ready_networks(cx) {
        local_parent::follow_lan(cx, &network);
    }
    moves::resume(cx);
    rollout::apply_pending_updates(cx, managers);

    cx.nftables.repair(&Owner::Host);
    for manager in managers.iter() {
        manager.reconcile(cx);
    }

    let networks = select(&cx.registry.lock());
    for network in networks {
        reconcile_network(cx, managers, &network);
    }
    cx.filters.take_over(if knows_policies { Readiness::All } else { Readiness::New });
}

/// Follows the renaming of parent interfaces that networks specify by an alternative name.
pub(super) fn track_parents(cx: &Context) {
    let networks: Vec<Network> =
        cx.registry.lock().ready_networks().filter(|n| parent::parent_altname(n).is_some()).cloned().collect();
    for network in networks {
        parent::track_parent_altname(cx, network);
    }
}

pub(crate) fn ready_networks(cx: &Context) -> Vec<Network> {
    cx.registry.lock().ready_networks().cloned().collect()
}

/// Reconciles a network's resources and endpoints, and updates its health.
pub(crate) fn reconcile_network(cx: &Context, managers: &Managers, network: &Network) {
    let mut reason = dependency_problem(cx, network);
    if request::unsupported(network).is_none() {
        cx.nftables.repair(&Owner::Overlay(network.id.clone()));
        let result = managers.run_all(|manager| manager.reconcile_network(cx, network, reason.is_none()));
        reason = reason.or(result.err().map(findings::repair_failed));
    }

    if cx.registry.lock().networks.set_problem(&network.id, reason.clone()) {
        emit_health_event(cx, NETWORK, network.id.as_str(), network.name.as_str(), reason);
    }
    if request::unsupported(network).is_some() {
        // A newer version created this network. Repairing its endpoints could undo settings that this version does not
        // understand.
        return;
    }

    let endpoints = cx.registry.lock().ready_endpoints(&network.id);
    for endpoint in endpoints {
        reconcile_endpoint(cx, managers, network, &endpoint);
    }
}

/// Returns a problem if the network needs an unsupported feature or its parent is missing, down or without carrier.
pub(crate) fn dependency_problem(cx: &Context, network: &Network) -> Option<Problem> {
    request::unsupported(network)
        .map(|reason| Problem::new(FindingCode::NetworkUnsupported, reason))
        .or_else(|| parent_problem(cx, network))
        .or_else(|| carrier_problem(cx, network))
}

/// Reports a parent without carrier. Endpoints can still attach and reach each other, but not the LAN.
fn carrier_problem(cx: &Context, network: &Network) -> Option<Problem> {
    if network.has_own_dummy() {
        return None;
    }
    let parent = network.parent.as_ref()?;
    let link = cx.kernel.host_link(parent).ok()??;
    if !link.up || link.carrier {
        return None;
    }

    let reason = format!("parent interface {parent} has no carrier; hint: {}", findings::carrier_hint(&link));
    Some(Problem::new(FindingCode::ParentNoCarrier, reason))
}

/// Returns whether this host has running or stopped containers on `network`.
fn has_containers(cx: &Context, network: &Network) -> bool {
    let registry = cx.registry.lock();
    registry.endpoints.count_on(&network.id) > 0
        || registry.ledger().unattached(&network.id).any(|slot| slot.keep() != Keep::No)
}

/// Reports a missing or down parent interface, which prevents endpoints from attaching.
pub(super) fn parent_problem(cx: &Context, network: &Network) -> Option<Problem> {
    let parent = network.parent.as_ref()?;

    // In a cluster, the parent only needs to exist on hosts that have containers on the network. Stopped ones count,
    // because the missing parent may be why they have not started.
    if cx.records.provisions_on_first_use() && !has_containers(cx, network) {
        return None;
    }

    match cx.kernel.host_link(parent) {
        Ok(Some(link)) if link.up => None,
        Ok(Some(link)) => Some(findings::parent_down(parent, &links::bring_up_hint(cx, &link))),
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

/// Compares an endpoint's interface with its desired state, and returns `None` if they match. As `diff`, pass
/// `plan::delta` to get all differences or `plan::restore` to get only those that the daemon repairs.
pub(crate) fn endpoint_drift(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    diff: impl FnOnce(&LinkPlan, Option<&ObservedLink>) -> Vec<plan::Op>,
) -> Result<Option<Drift>, kernel::Error> {
    let plan =
        overlay::endpoint_links::endpoint_plan(cx, network, endpoint, managers.overlay.segment_of(network).as_ref());
    let observed = cx.kernel.observe(&namespaces::netns_of(&endpoint.attachment), Some(&[plan.link.tag]))?;
    if let Some(link) = observed.first() {
        cx.registry.lock().endpoints.set_link(&endpoint.id, (&link.info).into());
    }

    let ops = diff(&plan, observed.first());
    Ok((!ops.is_empty()).then_some(Drift { plan, ops }))
}

/// Recreates an endpoint's interface if it is missing, or detaches the endpoint if its namespace no longer exists.
pub(super) fn reconcile_endpoint(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) {
    let Some(_guard) = cx.locks.try_endpoint(&endpoint.id) else {
        // The holder may only be renewing a lease, and the event that asked for this repair will not come again.
        cx.postponed_repairs.lock().insert(endpoint.id.clone());
        return;
    };
    reconcile_locked_endpoint(cx, managers, network, endpoint);
}

/// Reconciles the endpoints of a network, and waits for those that are locked instead of postponing their repair.
pub(super) fn reconcile_endpoints_when_free(cx: &Context, managers: &Managers, network: &NetworkId) {
    let endpoints = cx.registry.lock().ready_endpoints(network);
    for Endpoint { id, .. } in &endpoints {
        let _guard = cx.locks.endpoint(id);
        let found = cx.registry.lock().committed_endpoint(id);
        if let Some((network, endpoint)) = &found {
            reconcile_locked_endpoint(cx, managers, network, endpoint);
        }
    }
}

/// Does the work of [`reconcile_endpoint`]. The caller holds the endpoint's lock.
fn reconcile_locked_endpoint(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) {
    // A repair must not undo the container's own sysctls, so it cannot go on without them.
    if let Err(error) = sysctls::follow(cx, managers, &endpoint.id) {
        update_endpoint_health(cx, endpoint, Some(findings::repair_failed(error)));
        return;
    }
    let Some(current) = cx.registry.lock().endpoints.get(&endpoint.id).cloned() else { return };
    let endpoint = &current;

    cx.nftables.repair(&Owner::Endpoint(endpoint.id.clone()));
    if persist::handoff_stage(cx, &endpoint.id).is_some() {
        let problem = repair_handoff(cx, managers, network, &endpoint.id);
        update_endpoint_health(cx, endpoint, problem);
        return;
    }
    if namespaces::netns_of(&endpoint.attachment) == Netns::Host {
        // This container runtime endpoint has lost its handoff record. Recreating the interface would give the host the
        // container's addresses and routes.
        tracing::warn!(endpoint = %endpoint.display_name(), "releasing endpoint that belongs to no container");
        if let Err(error) = detach::detach(cx, managers, &endpoint.id) {
            tracing::error!(endpoint = %endpoint.display_name(), %error, "failed to release endpoint; will retry");
        }
        return;
    }

    let mut reason = match endpoint_drift(cx, managers, network, endpoint, plan::restore) {
        Ok(None) => None,
        // A user who has moved the interface elsewhere must not get a second one.
        Ok(Some(drift)) if endpoint.container.rootless && drift.creates_link() => {
            release_orphan(cx, managers, endpoint);
            return;
        }
        Ok(Some(drift)) => repair_endpoint(cx, managers, network, endpoint, drift),
        Err(error) if error.is_namespace_gone() => {
            release_orphan(cx, managers, endpoint);
            return;
        }
        Err(error) => Some(Problem::new(FindingCode::InspectionFailed, error)),
    };

    if reason.is_none()
        && let Err(error) = reconcile_resources(cx, managers, network, endpoint)
    {
        reason = Some(findings::repair_failed(error));
    }
    update_endpoint_health(cx, endpoint, reason);
}

fn release_orphan(cx: &Context, managers: &Managers, endpoint: &Endpoint) {
    if let Err(error) = detach::detach(cx, managers, &endpoint.id) {
        let endpoint = endpoint.display_name();
        tracing::error!(%endpoint, %error, "failed to release orphaned endpoint; will retry");
    }
}

/// Reconciles both the managers' resources for an endpoint and its sandbox, and returns the first error.
fn reconcile_resources(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let repaired = managers.run_all(|manager| manager.reconcile_endpoint(cx, network, endpoint));
    let configured = sandbox_setup::configure_sandbox(cx, managers, network, endpoint);
    repaired.and(configured)
}

/// Reconciles a Docker endpoint, and recreates its interface if it is missing. Returns any problem that remains.
fn repair_handoff(cx: &Context, managers: &Managers, network: &Network, id: &EndpointId) -> Option<Problem> {
    let problem = handoff_link::reconcile_handoff(cx, managers, id)?;
    if problem.code != FindingCode::InterfaceMissing || parent_problem(cx, network).is_some() {
        return Some(problem);
    }

    match recreate_link::lost_interface(cx, id) {
        Ok(Some((endpoint, drift))) => repair_endpoint(cx, managers, network, &endpoint, drift)
            .or_else(|| handoff_link::reconcile_handoff(cx, managers, id)),
        Ok(None) => Some(problem),
        Err(error) => Some(findings::repair_failed(error)),
    }
}

/// Sets or clears an endpoint's problem, and emits an event if its health changed.
fn update_endpoint_health(cx: &Context, endpoint: &Endpoint, reason: Option<Problem>) {
    if cx.registry.lock().endpoints.set_problem(&endpoint.id, reason.clone()) {
        emit_health_event(cx, ENDPOINT, endpoint.id.as_str(), &endpoint.display_name(), reason);
    }
}

fn emit_health_event(cx: &Context, kinds: HealthEvents, id: &str, name: &str, reason: Option<Problem>) {
    let kind = if reason.is_some() { kinds.degraded } else { kinds.ready };
    let attributes = reason.map(Problem::into_attributes).unwrap_or_default();
    cx.events.emit(kind, id, name, &attributes);
}

fn repair_endpoint(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    mut drift: Drift,
) -> Option<Problem> {
    endpoints::driver_links::restore_link_name(cx, network, endpoint, &mut drift.ops);
    let recreated = drift.creates_link();

    match apply_drift(cx, managers, network, endpoint, &drift) {
        Ok(link) => {
            if let Some(link) = link {
                cx.registry.lock().endpoints.set_link(&endpoint.id, link.clone());
                if recreated {
                    links::watch_and_announce(cx, network, endpoint, &link);
                    routes::restore_namespace_routes(cx, endpoint);
                }
            }
            cx.repairs.record(Subject::Endpoint, &endpoint.display_name());
            cx.events.emit(EventKind::ENDPOINT_REPAIRED, endpoint.id.as_str(), &endpoint.display_name(), &[]);
            None
        }
        Err(problem) => {
            if recreated {
                // Delete the partly configured interface, so that it does not block the next repair.
                let _ = cx.kernel.apply(
                    &namespaces::netns_of(&endpoint.attachment),
                    drift.plan.link.tag,
                    &[plan::Op::DelLink],
                );
            }
            Some(problem)
        }
    }
}

/// Applies the operations of `drift`, pausing to configure the sandbox if they depend on that.
fn apply_drift(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    drift: &Drift,
) -> Result<Option<LinkRef>, Problem> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    let apply = |ops: &[plan::Op]| cx.kernel.apply(&netns, drift.plan.link.tag, ops).map_err(findings::repair_failed);
    let Some(pause) = sandbox_setup::ops_before_configuration(cx, managers, network, endpoint, &drift.ops) else {
        return apply(&drift.ops);
    };

    apply(&drift.ops[..pause])?;
    sandbox_setup::configure_sandbox(cx, managers, network, endpoint).map_err(findings::repair_failed)?;
    apply(&drift.ops[pause..])
}

/// Returns whether a ready network depends on `link`, directly or through other managed parents.
fn is_in_use(registry: &Registry, link: &ProvisionedLink) -> bool {
    registry.ready_networks().any(|n| n.parent.as_ref() == Some(&link.name))
        || registry.parents().values().any(|upper| upper.lower() == Some(&link.name) && is_in_use(registry, upper))
}

/// Returns the desired state of the parent interfaces that Trunkline created, lowest first.
pub(crate) fn parent_plans(cx: &Context) -> Vec<(Lock, LinkPlan)> {
    let registry = cx.registry.lock();
    let mut parents: Vec<&ProvisionedLink> = registry.parents().values().filter(|p| is_in_use(&registry, p)).collect();
    parents.sort_by_key(|p| registry.parent_chain(p.lower()).count());
    parents.into_iter().map(|p| (Lock::Parent(p.name.clone()), plan::provisioned(p))).collect()
}

fn repair_parents(cx: &Context) {
    bridge_vlan::repair(cx);

    let drifted = match drift::host_drift(cx, parent_plans(cx)) {
        Ok(drifted) => drifted,
        Err(error) => {
            tracing::error!(%error, "failed to inspect host interfaces");
            return;
        }
    };

    for (lock, drift) in drifted {
        // Skip a parent that is being created or removed, or was removed after the inspection.
        let Some(_guard) = cx.locks.try_take(lock) else { continue };
        let tag = drift.plan.link.tag;
        if parent_plans(cx).iter().any(|(_, plan)| plan.link.tag == tag) {
            drift::log_repair(cx, &drift, cx.kernel.apply(&Netns::Host, tag, &drift.ops));
        }
    }
}

/// Repairs the parent interfaces and the host-access interfaces on top of them.
pub(super) fn reconcile_host(cx: &Context, managers: &Managers) {
    repair_parents(cx);
    managers.host_access.repair_links(cx);
}

/// Records Docker's settings, and applies a change to the running containers.
pub(crate) fn set_host_gateway(cx: &Context, managers: &Managers, gateway: &HostGateway) {
    let previous = std::mem::replace(&mut cx.registry.lock().runtimes.host_gateway, gateway.clone());
    if previous == *gateway {
        return;
    }

    for network in ready_networks(cx).iter().filter(|network| host_gateway::leads_to_host(network)) {
        reconcile_network(cx, managers, network);
    }
}

#[cfg(test)]
mod tests {
    use testkit::until;

    use crate::testing::test_host::TestHost;

    #[test]
    fn endpoint_that_is_locked_when_its_parent_returns_is_repaired_afterward() {
        let host = TestHost::with_threads();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let mut endpoints = [host.attach(&network, "one"), host.attach(&network, "two")];
        // Endpoints are repaired in the order of their IDs.
        endpoints.sort_by_key(|endpoint| endpoint.id.clone());
        let [locked, free] = &endpoints;

        let guard = host.engine.cx.locks.endpoint(&locked.id);
        host.kernel.remove_host_link("eth0");
        until!(host.engine.cx.registry.lock().networks.problem(&network.id).is_some());
        host.kernel.add_physical("eth0");
        until!(!host.addresses(free).is_empty());
        assert!(host.addresses(locked).is_empty());

        drop(guard);
        until!(!host.addresses(locked).is_empty());
    }
}
