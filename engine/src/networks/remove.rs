//! Removes and prunes networks.

use model::view::{NetworkView, Pruned};
use model::{ErrorCode, Network};

use crate::addresses::obsolete;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::managers::set::Managers;
use crate::networks::{dismantle, parent, podman};
use crate::records::intent::{Intent, Subject};
use crate::registry::phase::Phase;
use crate::registry::{Registry, in_use, runtime_networks};
use crate::views::objects;
use crate::{Error, schema};

/// Removes a network and the parents that only it uses. Fails if it has endpoints or a runtime's network depends on it.
pub(crate) fn remove_network(cx: &Context, managers: &Managers, reference: &str) -> Result<NetworkView, Error> {
    let podman_networks = podman::networks()?;
    let (network, reason) = {
        let registry = cx.registry.lock();
        let network = registry.network(reference)?;
        let reason = runtime_networks::runtime_usage(&registry, network, &podman_networks);
        (network.clone(), reason.map(|reason| format!("network {} {reason}", network.name)))
    };

    if let Some(reason) = reason {
        return Err(Error::Conflict(ErrorCode::NetworkInUse, reason));
    }
    if let Some(reason) = cx.records.remote_hold(&network)? {
        return Err(Error::Conflict(ErrorCode::NetworkInUse, reason));
    }

    let force = false;
    remove(cx, managers, network.id.as_str(), force)
}

/// Removes a network that has no endpoints. Unless `force` is set, fails if another host's runtime uses it.
pub(crate) fn remove(cx: &Context, managers: &Managers, reference: &str, force: bool) -> Result<NetworkView, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    await_endpoints(cx, &network);
    obsolete::delete_all(cx)?;

    let mut locks = match &network.parent {
        Some(parent) => parent::chain_locks(cx, parent),
        None => Vec::new(),
    };
    locks.push(Lock::Network(network.id.clone()));
    let _guard = cx.locks.take(locks);

    let (view, network, parents) = {
        let mut registry = cx.registry.lock();
        let network = registry.network(network.id.as_str())?.clone();
        check_unused(&registry, &network)?;

        let view = objects::network_view(cx, managers, &registry, &network);
        let parents = registry.unneeded_parents(&network);
        registry.networks.enter(&network.id, Phase::Removing);
        (view, network, parents)
    };

    if let Err(error) = cx.intents.write(&Intent::network(&network, &parents)) {
        cx.registry.lock().networks.enter(&network.id, Phase::Ready);
        return Err(error);
    }

    if let Err(error) = cx.records.fence_network(&network, force) {
        cx.registry.lock().networks.enter(&network.id, Phase::Ready);
        // If another host deleted the record in the meantime, the watch ignored that, so finish the removal here.
        if !was_removed_concurrently(cx, &network, &error) {
            cx.intents.clear(Subject::Network(network.id))?;
            return Err(error);
        }
        cx.registry.lock().networks.enter(&network.id, Phase::Removing);
    }

    dismantle::teardown_network(cx, managers, &network, &parents)?;
    cx.events.emit(EventKind::NETWORK_REMOVE, network.id.as_str(), network.name.as_str(), &[]);
    Ok(view)
}

/// Returns whether `error` came from a race with another host that has deleted the network's record.
fn was_removed_concurrently(cx: &Context, network: &Network, error: &Error) -> bool {
    let is_race = error.conflicting_key().is_some() || error.code() == ErrorCode::NetworkInUse;
    if !is_race {
        return false;
    }
    matches!(cx.store.get(&schema::network_key(&network.id)), Ok(None))
}

fn check_unused(registry: &Registry, network: &Network) -> Result<(), Error> {
    if let Some(reason) = in_use::reason(registry, network) {
        return Err(Error::Conflict(ErrorCode::NetworkInUse, reason));
    }
    if registry.quarantine.contains(&format!("{}{}/", schema::ENDPOINTS, network.id)) {
        return Err(Error::Conflict(
            ErrorCode::NetworkInUse,
            format!(
                "network {} has invalid container records; hint: stop their containers and run `trunkline gc`",
                network.name
            ),
        ));
    }
    Ok(())
}

/// Waits for attaches and detaches in progress on `network`, so that an endpoint that is no longer listed does not
/// block its removal.
pub(crate) fn await_endpoints(cx: &Context, network: &Network) {
    let in_progress: Vec<Lock> = {
        let registry = cx.registry.lock();
        let endpoints = registry.endpoints.on(&network.id);
        endpoints
            .into_iter()
            .filter(|endpoint| registry.endpoints.is_changing(&endpoint.id))
            .map(|endpoint| Lock::Endpoint(endpoint.id.clone()))
            .collect()
    };
    drop(cx.locks.take(in_progress));
}

/// Removes all networks without endpoints. Keeps those that a runtime's network depends on, because stopped containers
/// may still need them.
pub(crate) fn prune_networks(cx: &Context, managers: &Managers) -> Result<Pruned, Error> {
    let mut pruned = Pruned::default();
    let podman_networks = podman::networks()?;
    let unwatched = cx.records.unwatched_endpoints();

    let mut idle = Vec::new();
    let registry = cx.registry.lock();
    for network in registry.ready_networks() {
        let has_endpoints = registry.endpoints.count_on(&network.id) > 0
            || !registry.remote.on(&network.id).is_empty()
            || unwatched.iter().any(|endpoint| endpoint.network == network.id);
        if has_endpoints {
            continue;
        }
        match runtime_networks::runtime_usage(&registry, network, &podman_networks) {
            Some(reason) => pruned.kept.push(format!("network {} {reason}", network.name)),
            None => idle.push(network.clone()),
        }
    }
    drop(registry);

    for network in idle {
        if let Some(reason) = cx.records.remote_hold(&network)? {
            pruned.kept.push(reason);
            continue;
        }
        let force = false;
        match remove(cx, managers, network.id.as_str(), force) {
            Ok(view) => pruned.removed.push(view.name),
            // A concurrent request attached to the network or removed it.
            Err(Error::Conflict(..) | Error::NotFound { .. }) => {}
            Err(error) if error.code() == ErrorCode::PermissionDenied => pruned.kept.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok(pruned)
}
