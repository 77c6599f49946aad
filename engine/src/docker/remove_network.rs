//! Handles the removal of Docker's networks.
//!
//! A network that Docker created lives as long as any host's runtime has it, or any container is attached. When the
//! Docker network that it was created for is removed first, the label `docker.auto_remove` replaces `docker.network`,
//! and the last user removes it. The same happens if the creator's host is no longer in the same cluster. Other
//! networks never have these labels, so Docker never removes them.

use model::{EndpointId, ErrorCode, Network, Runtime};

use crate::context::Context;
use crate::context::locks::Lock;
use crate::docker::binding;
use crate::endpoints::detach;
use crate::managers::set::Managers;
use crate::networks::{podman, remove};
use crate::registry::addresses::address_space;
use crate::registry::runtime_networks;
use crate::registry::runtime_networks::AUTO_REMOVE_LABEL;
use crate::registry::runtimes::{Binding, BindingState};
use crate::{Error, schema};

/// Removes the mapping of a runtime's network, and the Trunkline network if Docker created it and it is now unused.
/// Ignores unknown networks.
pub(crate) fn unbind_network(cx: &Context, managers: &Managers, id: &str) -> Result<(), Error> {
    let _network_guard = cx.locks.take([Lock::DockerNetwork(id.to_owned())]);

    // A runtime only removes empty networks, so any remaining endpoints are stale.
    let stale: Vec<EndpointId> = {
        let registry = cx.registry.lock();
        registry.runtimes.handoffs.values().filter(|h| h.network == id).map(|h| h.endpoint.clone()).collect()
    };
    for endpoint in stale {
        detach::lock_and_detach(cx, managers, &endpoint)?;
    }

    if let Some(binding) = binding::find_binding(cx, id) {
        leave_binding(cx, managers, &binding)?;
    }

    let Some(network) = runtime_networks::created_for(&cx.registry.lock(), id).cloned() else { return Ok(()) };
    if let Err(error) = release_created(cx, managers, &network) {
        // Docker ignores the error and does not ask again.
        let removed = Binding { state: BindingState::Removed, ..Binding::new(Runtime::Docker, id, &network.id) };
        binding::write(cx, removed)?;
        return Err(error);
    }
    Ok(())
}

/// Deletes `binding`, and its network if that was only waiting for its last user to leave.
pub(super) fn leave_binding(cx: &Context, managers: &Managers, binding: &Binding) -> Result<(), Error> {
    binding::delete_binding(cx, binding)?;
    let network = cx.registry.lock().networks.get(&binding.network).cloned();
    if let Some(network) = &network {
        collect_network(cx, managers, network);
    }
    Ok(())
}

/// Removes `network`, whose creator no longer needs it, or leaves that to its last user.
pub(super) fn release_created(cx: &Context, managers: &Managers, network: &Network) -> Result<(), Error> {
    if remove_if_unused(cx, managers, network)? {
        return Ok(());
    }

    let released = binding::rewrite_network(cx, network, runtime_networks::mark_for_auto_removal)?;

    // The last user may have left before it could see the label.
    if let Some(network) = &released {
        collect_network(cx, managers, network);
    }
    Ok(())
}

/// Removes `network` if it has outlived its creator and is unused. Leaves a failure to an audit's sweep.
fn collect_network(cx: &Context, managers: &Managers, network: &Network) {
    let collect = || {
        if has_outlived_creator(cx, network)? { remove_if_unused(cx, managers, network) } else { Ok(false) }
    };
    if let Err(error) = collect() {
        tracing::info!(network = %network.name, %error, "failed to check whether the network is unused; will retry");
        // The regular sweep can be an hour away, and the network keeps its subnet and addresses until then.
        if error.is_store_outage() {
            cx.registry.lock().sweeps.request();
        }
    }
}

/// Returns whether the Docker network that `network` was created for is gone, or has left the cluster with its host.
fn has_outlived_creator(cx: &Context, network: &Network) -> Result<bool, Error> {
    let Some((stored, _)) = binding::read_record(cx, network)? else { return Ok(false) };
    if !stored.labels.contains_key(&Runtime::Docker.network_label()) {
        return Ok(stored.labels.contains_key(AUTO_REMOVE_LABEL));
    }

    let Some(creator) = address_space::origin_of(&stored) else { return Ok(false) };
    let removal = cx.store.get(&schema::removed_key(&creator));
    Ok(removal.map_err(cx.records.failed("read the creator of network", &network.name))?.is_some())
}

/// Removes `network` unless a runtime on any host or an endpoint uses it. Returns whether it is gone.
fn remove_if_unused(cx: &Context, managers: &Managers, network: &Network) -> Result<bool, Error> {
    let _guard = cx.locks.take([Lock::Definition(network.name.to_string())]);
    remove::await_endpoints(cx, network);
    let is_bound = cx.registry.lock().runtimes.bindings.values().any(|binding| binding.network == network.id);
    if is_bound || podman::networks()?.contains_key(network.name.as_str()) {
        return Ok(false);
    }

    // The removal checks these too, but it makes attaches on other hosts fail while it does.
    if cx.records.remote_hold(network)?.is_some() || has_remote_endpoints(cx, network)? {
        return Ok(false);
    }

    match remove::remove(cx, managers, network.id.as_str(), false) {
        Ok(_) | Err(Error::NotFound { .. }) => Ok(true),
        // After a conflict, another host is removing or changing the network.
        Err(error) if error.code() == ErrorCode::NetworkInUse || error.conflicting_key().is_some() => Ok(false),
        Err(error) => Err(error),
    }
}

fn has_remote_endpoints(cx: &Context, network: &Network) -> Result<bool, Error> {
    if cx.records.outage().is_some() {
        return Ok(false);
    }

    let listed = cx.store.list(&format!("{}{}/", schema::ENDPOINTS, network.id));
    let (entries, _) = listed.map_err(cx.records.failed("list the containers of network", &network.name))?;
    let mut endpoints = entries.iter().filter_map(|entry| schema::validate::endpoint(&entry.key, &entry.value).ok());
    Ok(endpoints.any(|endpoint| endpoint.host != cx.this_host.id))
}

/// Completes what a failure or a crash interrupted: the removal of a Docker network, or of a provisional network
/// whose Docker network has joined another one.
pub(crate) fn finish_removals(cx: &Context, managers: &Managers) {
    if cx.records.outage().is_some() {
        return;
    }

    let bindings: Vec<Binding> = cx.registry.lock().runtimes.bindings.values().cloned().collect();
    for Binding { id, state, .. } in bindings {
        let finished = if state == BindingState::Removed {
            unbind_network(cx, managers, &id)
        } else {
            release_superseded(cx, managers, &id)
        };
        if let Err(error) = finished {
            tracing::warn!(network = id, %error, "failed to release a Docker network; will retry");
        }
    }
}

/// Releases the provisional network of Docker's network `id`, if that has joined another one.
fn release_superseded(cx: &Context, managers: &Managers, id: &str) -> Result<(), Error> {
    let provisional = || runtime_networks::created_for(&cx.registry.lock(), id).cloned();
    if provisional().is_none() {
        return Ok(());
    }

    let _guard = cx.locks.take([Lock::DockerNetwork(id.to_owned())]);
    if let Some(network) = provisional()
        && binding::find_binding(cx, id).is_some()
    {
        release_created(cx, managers, &network)?;
    }
    Ok(())
}

/// Removes the networks whose last user left without removing them: a Podman network, an endpoint or a removed host.
pub(crate) fn collect_networks(cx: &Context, managers: &Managers) {
    let released: Vec<Network> = {
        let registry = cx.registry.lock();
        registry
            .ready_networks()
            .filter(|network| network.labels.contains_key(AUTO_REMOVE_LABEL))
            .filter(|network| !registry.runtimes.bindings.values().any(|binding| binding.network == network.id))
            .cloned()
            .collect()
    };
    for network in &released {
        collect_network(cx, managers, network);
    }
}
