//! Removing networks.

use crate::context::Context;
use crate::events::Notice;
use crate::intent::{Intent, Subject};
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::endpoint::outbox::drain_outbox_of;
use crate::ops::endpoint::reservations::release_all_alone;
use crate::ops::network::parent::chain_locks;
use crate::ops::network::teardown::withdraw_network;
use crate::ops::view::objects::network_view;
use crate::registry::in_use;
use crate::registry::phase::Phase;
use crate::registry::runtime_networks::stands_under;
use crate::{Error, podman, schema};
use model::view::{NetworkView, Pruned};
use model::{ErrorCode, Network};

/// Removes a network that has no endpoints, and the parents that nothing else needs. One that an engine's network
/// stands on is the engine's to remove.
pub(crate) fn remove_network(cx: &Context, managers: &Managers, reference: &str) -> Result<NetworkView, Error> {
    let podmans = podman::networks();
    let (network, reason) = {
        let registry = cx.registry.lock();
        let network = registry.network(reference)?;
        let reason = stands_under(&registry, network, &podmans);
        (network.clone(), reason.map(|reason| format!("network {} {reason}", network.name)))
    };
    match reason.map_or_else(|| cx.records.remote_hold(&network), |reason| Ok(Some(reason)))? {
        Some(reason) => Err(Error::Conflict(ErrorCode::NetworkInUse, reason)),
        None => force_remove_network(cx, managers, network.id.as_str()),
    }
}

/// The same, whatever stands on it.
pub(crate) fn force_remove_network(cx: &Context, managers: &Managers, reference: &str) -> Result<NetworkView, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    await_endpoints(cx, &network);
    drain_outbox_of(cx, managers, &network.id);
    let locks = network.parent.iter().flat_map(|parent| chain_locks(cx, parent));
    let _guard = cx.locks.take(locks.chain([Lock::Network(network.id.clone())]).collect::<Vec<_>>());
    let (view, network, parents) = {
        let mut registry = cx.registry.lock();
        let network = registry.network(network.id.as_str())?.clone();
        if let Some(reason) = in_use::reason(&registry, &network) {
            return Err(Error::Conflict(ErrorCode::NetworkInUse, reason));
        }
        if registry.quarantine.contains(&format!("{}{}/", schema::ENDPOINTS, network.id)) {
            return Err(Error::Conflict(
                ErrorCode::NetworkInUse,
                format!(
                    "network {} has invalid endpoint records; hint: stop their containers and run `trunkline gc`",
                    network.name
                ),
            ));
        }
        let view = network_view(cx, managers, &registry, &network);
        let mut parents = registry.unneeded_parents(&network);
        parents.reverse();
        registry.networks.enter(&network.id, Phase::Removing);
        (view, network, parents)
    };
    if let Err(error) = cx.intents.write(&Intent::network(&network, &parents)) {
        cx.registry.lock().networks.enter(&network.id, Phase::Ready);
        return Err(error);
    }
    // Whoever asked for an address is refused when it names its endpoint.
    if let Err(error) = release_all_alone(cx, &network.id).and_then(|()| cx.records.fence_network(&network)) {
        cx.registry.lock().networks.enter(&network.id, Phase::Ready);
        cx.intents.settle(Subject::Network(network.id))?;
        return Err(error);
    }
    withdraw_network(cx, managers, &network, &parents)?;
    cx.events.emit(Notice::NetworkRemove, network.id.as_str(), network.name.as_str(), &[]);
    Ok(view)
}

/// Waits for the attaches and detaches that are under way on a network: an endpoint that nobody is shown
/// any more must not keep its network from being removed.
pub(crate) fn await_endpoints(cx: &Context, network: &Network) {
    let under_way: Vec<Lock> = {
        let registry = cx.registry.lock();
        let changing = |e: &&model::Endpoint| registry.endpoints.is_changing(&e.id);
        registry.endpoints.on(&network.id).into_iter().filter(changing).map(|e| Lock::Endpoint(e.id.clone())).collect()
    };
    drop(cx.locks.take(under_way));
}

/// Removes every network that has no endpoints, but those that an engine's networks stand on: its stopped
/// containers want them back.
pub(crate) fn prune_networks(cx: &Context, managers: &Managers) -> Result<Pruned, Error> {
    let mut pruned = Pruned::default();
    let podmans = podman::networks();
    let elsewhere = cx.records.unwatched_endpoints();
    let idle: Vec<_> = {
        let registry = cx.registry.lock();
        let empty = |n: &Network| {
            let unknown = elsewhere.iter().any(|endpoint| endpoint.network == n.id);
            registry.endpoints.on(&n.id).is_empty() && registry.remote.on(&n.id).is_empty() && !unknown
        };
        let mut idle: Vec<_> = registry.ready_networks().filter(|n| empty(n)).cloned().collect();
        idle.retain(|network| {
            let reason = stands_under(&registry, network, &podmans);
            pruned.kept.extend(reason.iter().map(|reason| format!("network {} {reason}", network.name)));
            reason.is_none()
        });
        idle
    };
    for network in idle {
        if let Some(reason) = cx.records.remote_hold(&network)? {
            pruned.kept.push(reason);
            continue;
        }
        match force_remove_network(cx, managers, network.id.as_str()) {
            Ok(view) => pruned.removed.push(view.name),
            // Somebody attached to it, or removed it, meanwhile.
            Err(Error::Conflict(..) | Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(pruned)
}
