//! Applies a network's updates to this host's interfaces.
//!
//! Ordinary reconciliation preserves changes made inside a container, so it cannot tell an outdated route from a custom
//! one. An update therefore compares the plans of the old and new versions. The old versions stay in the local store
//! (`updating/<nid>/`) until every interface has followed, so a failure or crash only delays the update.

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, MIN_IPV6_MTU, Network, NetworkId, Problem, Stage, Subject};
use plan::Op;
use store::Txn;

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::interfaces::{links, namespaces};
use crate::managers::set::Managers;
use crate::managers::{overlay, sandbox_setup};
use crate::networks::parent;
use crate::registry::pending_updates::PendingUpdate;
use crate::schema::access;
use crate::{Error, persist, request, schema};

/// How long Docker may take to configure an interface after moving it into a container, in milliseconds.
const HANDOFF_SETUP_MS: u64 = 5000;

fn key(network: &NetworkId) -> String {
    format!("{}{network}/", schema::PENDING_UPDATES)
}

/// Loads the updates that were pending when the daemon stopped.
pub(crate) fn load_pending_updates(cx: &Context) -> Result<(), Error> {
    let all: Vec<Vec<Network>> = schema::list(cx.local.as_ref(), schema::PENDING_UPDATES)?;
    let mut registry = cx.registry.lock();
    for previous in all.into_iter().flatten() {
        registry.updates.add(previous).is_retry = true;
    }
    Ok(())
}

/// Writes a network's pending update to the local store.
pub(crate) fn save_pending_update(cx: &Context, network: &NetworkId) -> Result<(), Error> {
    let Some(record) = cx.registry.lock().updates.get(network).map(|pending| schema::json(&pending.previous)) else {
        return Ok(());
    };
    access::commit_to(&*cx.local, "record the update of network", network.short(), Txn::new().put(key(network), record))
}

/// Leaves a network's pending update to the next reconciliation.
pub(crate) fn defer_update(cx: &Context, network: &NetworkId) {
    if let Err(error) = save_pending_update(cx, network) {
        tracing::warn!(%error, "failed to record a pending network update");
    }
}

/// Applies all pending updates.
pub(crate) fn apply_pending_updates(cx: &Context, managers: &Managers) {
    let networks: Vec<NetworkId> = cx.registry.lock().updates.iter().map(|(id, _)| id.clone()).collect();
    for network in &networks {
        apply_pending_update(cx, managers, network);
    }
}

/// Applies a network's pending update, if it has one.
pub(crate) fn apply_pending_update(cx: &Context, managers: &Managers, network: &NetworkId) {
    if cx.registry.lock().updates.get(network).is_some() {
        let _guard = cx.locks.take([Lock::Network(network.clone())]);
        apply_locked_update(cx, managers, network);
    }
}

/// Applies a network's pending update, and returns the problem if it must be retried. The caller holds the network's
/// lock.
pub(crate) fn apply_locked_update(cx: &Context, managers: &Managers, network: &NetworkId) -> Option<Problem> {
    let problem = match try_apply(cx, managers, network) {
        Ok(()) => None,
        Err(error) => {
            tracing::warn!(network = network.short(), %error, "failed to apply a network update; will retry");
            Some(Problem::new(FindingCode::UpdateIncomplete, format!("the update is incomplete on this host: {error}")))
        }
    };
    cx.registry.lock().updates.set_problem(network, problem.clone());
    problem
}

/// Reports the updates that failed to apply.
pub(crate) fn check_updates(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    let mut found = Vec::new();
    for (id, pending) in registry.updates.iter() {
        if let Some(problem) = &pending.problem
            && let Some(network) = registry.networks.get(id)
        {
            found.push(problem.clone().into_finding(Subject::Network, &network.name));
        }
    }
    found
}

fn try_apply(cx: &Context, managers: &Managers, id: &NetworkId) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let Some(mut pending) = registry.updates.get(id).cloned() else { return Ok(()) };
    let network = registry.networks.get(id).cloned();
    drop(registry);

    let generation = |network: &Network| network.history.generation;
    if let Some(network) = &network {
        // An update that was never committed leaves the current version in the list.
        pending.previous.retain(|previous| generation(previous) != generation(network));
        if !pending.previous.is_empty() {
            save_pending_update(cx, id)?;
            if request::unsupported(network).is_some() {
                return Ok(());
            }
            let is_complete = update_interfaces(cx, managers, &pending, network)?;
            if !is_complete {
                return Ok(());
            }
        }
    }

    access::commit_to(&*cx.local, "complete the update of network", id.short(), Txn::new().delete(key(id)))?;
    let mut registry = cx.registry.lock();
    // If the watch has adopted another update in the meantime, it applies that next.
    if registry.networks.get(id).map(generation) == network.as_ref().map(generation) {
        registry.updates.remove(id);
    }
    Ok(())
}

/// Updates the parent, the managers' interfaces and the endpoints. Returns `false` if an endpoint needs another pass.
fn update_interfaces(
    cx: &Context,
    managers: &Managers,
    pending: &PendingUpdate,
    network: &Network,
) -> Result<bool, Error> {
    let endpoints: Vec<EndpointId> =
        cx.registry.lock().endpoints.on(&network.id).iter().map(|e| e.id.clone()).collect();
    // Wait for attaches in progress, which use the old settings.
    for id in &endpoints {
        drop(cx.locks.endpoint(id));
    }

    let mut result = Ok(());
    if !endpoints.is_empty() || !cx.records.provisions_on_first_use() {
        result = parent::raise_parent_mtus(cx, network);
        managers.probe.schedule_probes(cx, network);
    }
    for previous in &pending.previous {
        result = managers.run_all(|manager| manager.update_network(cx, previous, network)).and(result);
    }

    let mut is_complete = true;
    for id in &endpoints {
        match update_endpoint(cx, managers, pending, network, id) {
            Ok(is_final) => is_complete &= is_final,
            Err(error) => result = result.and(Err(error)),
        }
    }
    result?;
    Ok(is_complete)
}

/// Updates one endpoint. Returns `false` if Docker may still be applying the old settings to it.
fn update_endpoint(
    cx: &Context,
    managers: &Managers,
    pending: &PendingUpdate,
    network: &Network,
    id: &EndpointId,
) -> Result<bool, Error> {
    let _guard = cx.locks.endpoint(id);
    let mut is_final = true;
    if let Some((_, _, handoff)) = persist::find_handoff(cx, id) {
        match handoff.stage {
            // The next `Join` call reads the new settings, and corrects the MTU of an existing link.
            Stage::Reserved | Stage::Returned => return Ok(true),
            Stage::Staged => return Ok(false),
            Stage::Live => is_final = cx.config.clock.now().0.abs_diff(handoff.since.0) > HANDOFF_SETUP_MS,
        }
    }

    let registry = cx.registry.lock();
    if registry.endpoints.is_changing(id) {
        return Ok(true);
    }
    let Some(endpoint) = registry.endpoints.get(id).cloned() else { return Ok(true) };
    drop(registry);
    if namespaces::netns_of(&endpoint.attachment) == Netns::Host {
        return Ok(true);
    }

    for previous in &pending.previous {
        match update_link(cx, managers, previous, network, &endpoint, pending.is_retry) {
            Err(error) if error.is_namespace_gone() => return Ok(true),
            result => result.map_err(Error::kernel("update the interface of container", endpoint.display_name()))?,
        }
    }

    if network.settings.driver.is_overlay() || endpoint.is_guarded(network) {
        managers.run_all(|manager| manager.reconcile_endpoint(cx, network, &endpoint))?;
    }
    sandbox_setup::configure_sandbox(cx, managers, network, &endpoint)?;
    Ok(is_final)
}

/// Changes the routes and the MTU of an endpoint's interface. A missing interface is left to reconciliation.
fn update_link(
    cx: &Context,
    managers: &Managers,
    previous: &Network,
    network: &Network,
    endpoint: &Endpoint,
    is_retry: bool,
) -> Result<(), kernel::Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    let segment = managers.overlay.segment_of(network);
    let from = overlay::endpoint_links::endpoint_plan(cx, previous, endpoint, segment.as_ref());
    let to = overlay::endpoint_links::endpoint_plan(cx, network, endpoint, segment.as_ref());
    let changes_mtu = previous.settings.mtu != network.settings.mtu;
    if from.routes == to.routes && !changes_mtu {
        return Ok(());
    }

    let tag = to.link.tag;
    let Some(observed) = cx.kernel.observe(&netns, Some(&[tag]))?.pop() else { return Ok(()) };
    let mut ops = plan::readdress(&from, &to, &observed, is_retry);
    if changes_mtu {
        let parent_mtu = match &network.parent {
            Some(parent) => cx.kernel.host_link(parent)?.map(|link| link.mtu),
            None => None,
        };
        if let Some(mtu) = to.link.mtu.or(parent_mtu)
            && mtu != observed.info.mtu
        {
            ops.push(Op::SetMtu(mtu));
            // Below this MTU, the kernel discards the interface's IPv6 settings, including that IPv6 is off.
            if observed.info.mtu < MIN_IPV6_MTU && mtu >= MIN_IPV6_MTU {
                ops.extend(to.sysctls.iter().cloned().map(Op::SetSysctl));
            }
        }
    }
    if ops.is_empty() {
        return Ok(());
    }

    links::apply_skipping_existing_routes(cx, &netns, tag, ops)?;
    if let Some(link) = cx.kernel.observe(&netns, Some(&[tag]))?.pop() {
        cx.registry.lock().endpoints.set_link(&endpoint.id, (&link.info).into());
    }

    let attributes = [("network", network.name.to_string())];
    cx.events.emit(EventKind::ENDPOINT_UPDATE, endpoint.id.as_str(), &endpoint.display_name(), &attributes);
    Ok(())
}
