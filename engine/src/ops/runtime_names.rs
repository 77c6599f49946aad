//! Records the names of Docker's containers and networks, which the plugin protocol does not carry.

use crate::context::Context;
use crate::events::EventKind;
use crate::locks::Lock;
use crate::managers::Manager;
use crate::managers::set::Managers;
use crate::ops::docker::network::{bound_network, write_binding};
use crate::ops::reconcile::repair::reconcile_network;
use crate::persist::rewrite_endpoint;
use crate::registry::Registry;
use crate::registry::address_space::originates_from;
use crate::registry::docker_assignments::docker_assignments;
use crate::registry::pools::PoolId;
use crate::registry::runtime_networks::{Binding, adopt_names, generated_name, label, name_label, runtime_name};
use crate::registry::updates::adopt_update;
use crate::schema::rewrite::rewritten;
use crate::{Error, reference, schema};
use model::{Container, Endpoint, Name, Network, Runtime};
use std::collections::BTreeMap;
use store::Txn;

/// One of a container runtime's networks on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundNetwork {
    /// The runtime's ID of the network.
    pub id: String,
    /// The runtime's name of the network, if it has been recorded.
    pub name: Option<Name>,
    /// Whether the name has yet to be recorded, or to replace the Trunkline network's generated name.
    pub needs_name: bool,
    /// The address pools of the Trunkline network.
    pub pools: Vec<PoolId>,
    /// Whether a container that is not attached has previous addresses on the network.
    pub has_previous_addresses: bool,
    /// The names of the containers that are attached.
    pub attached: Vec<Name>,
}

/// Lists the runtime's networks on this host.
pub(crate) fn networks_of(cx: &Context, runtime: Runtime) -> Vec<BoundNetwork> {
    let (registry, label) = (cx.registry.lock(), label(runtime));
    let describe = |id: &String, network: &Network| {
        let endpoints = registry.endpoints.on(&network.id);
        let is_own = |e: &&&Endpoint| e.owner.as_ref().is_some_and(|owner| owner.engine == runtime);
        let attached: Vec<Name> = endpoints.iter().filter(is_own).filter_map(|e| e.container.name.clone()).collect();
        let is_detached = |name: &Option<Name>| name.as_ref().is_none_or(|name| !attached.contains(name));
        let name = runtime_name(&registry, runtime, id, network);
        BoundNetwork {
            id: id.clone(),
            needs_name: name.is_none() || can_rename(&registry, runtime, id, network),
            name,
            pools: network.subnets.iter().flat_map(|subnet| PoolId::all_of(network, subnet)).collect(),
            has_previous_addresses: docker_assignments(&registry, network)
                .any(|(_, old)| is_detached(&old.container.name)),
            attached,
        }
    };
    let bindings = registry.runtimes.bindings().values().filter(|binding| binding.engine == runtime);
    let bound = bindings.filter_map(|binding| Some(describe(&binding.id, registry.networks.get(&binding.network)?)));
    // A network without subnets does not record its host.
    let is_local = |network: &&Network| network.subnets.is_empty() || originates_from(network, cx.records.origin());
    let created = registry.ready_networks().filter(is_local);
    bound.chain(created.filter_map(|network| Some(describe(network.labels.get(&label)?, network)))).collect()
}

/// Returns whether `network` has a generated name and no endpoints, whose DNS names would change with it.
fn can_rename(registry: &Registry, runtime: Runtime, id: &str, network: &Network) -> bool {
    network.name.as_str() == generated_name(runtime, id)
        && registry.endpoints.count_on(&network.id) == 0
        && registry.remote.on(&network.id).is_empty()
}

/// Records the name of the runtime's network `id`. If the Trunkline network was created for it without a name, the
/// network is renamed. Ignores unknown networks.
pub(crate) fn name_network(
    cx: &Context,
    managers: &Managers,
    runtime: Runtime,
    id: &str,
    name: &Name,
) -> Result<(), Error> {
    let _runtime_guard = cx.locks.take([Lock::EngineNetwork(runtime, id.to_owned())]);
    let Ok(network) = bound_network(cx, runtime, id) else { return Ok(()) };
    if network.labels.get(&label(runtime)).is_none_or(|created_for| created_for != id) {
        let binding = Binding { engine: runtime, id: id.to_owned(), network: network.id, name: Some(name.clone()) };
        return write_binding(cx, binding);
    }
    if let Some(reason) = cx.records.outage() {
        return Err(Error::StoreUnreachable { network: name.to_string(), reason });
    }
    let renamed = {
        let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
        let new_name = choose_name(cx, runtime, id, &network, name);
        write_names(cx, &network, new_name, (name_label(runtime), name.to_string()))?
    };
    if let Some(renamed) = renamed.filter(|renamed| renamed.name != network.name) {
        let attributes = [("previous", network.name.to_string())];
        cx.events.emit(EventKind::NetworkRename, renamed.id.as_str(), renamed.name.as_str(), &attributes);
        // Interface aliases contain the network's name.
        managers.host_access.reconcile(cx);
        reconcile_network(cx, managers, &renamed);
    }
    Ok(())
}

/// Returns `name`, or `name` with a suffix if it is taken. Returns `None` if the network must keep its name.
fn choose_name(cx: &Context, runtime: Runtime, id: &str, network: &Network, name: &Name) -> Option<Name> {
    let registry = cx.registry.lock();
    let suffixed = [cx.this_host.name.as_str(), network.id.short()].map(|suffix| format!("{name}-{suffix}"));
    let mut choices = std::iter::once(name.clone()).chain(suffixed.iter().filter_map(|text| Container::field(text)));
    let is_free = |name: &Name| {
        registry.networks.named(name.as_str()).is_none() && reference::reject_id_as_name("network", name).is_ok()
    };
    choices.find(is_free).filter(|_| can_rename(&registry, runtime, id, network))
}

/// Writes the network's new `name` and `label`. Returns the updated network, or `None` if nothing changed.
fn write_names(
    cx: &Context,
    network: &Network,
    name: Option<Name>,
    label: (String, String),
) -> Result<Option<Network>, Error> {
    let failed = || Error::store("record the name of network", &network.name);
    let key = schema::network_key(&network.id);
    let stored = cx.store.get(&key).inspect_err(|error| cx.records.report_failure(error)).map_err(failed())?;
    let Some(stored) = stored else { return Ok(None) };
    let before: Network = schema::read(&key, &stored.value)?;
    let mut after = Network { name: name.unwrap_or_else(|| before.name.clone()), ..before.clone() };
    after.labels.extend([label]);
    if before.in_delete {
        return Ok(None);
    }
    let mut revision = stored.revision;
    if after != before {
        let mut txn = Txn::new().unchanged(key.clone(), stored.revision).put(key, rewritten(&stored.value, &after));
        if after.name != before.name {
            let name_key = schema::network_name_key(&after);
            txn =
                txn.absent(name_key.clone()).put(name_key, after.id.as_str()).delete(schema::network_name_key(&before));
        }
        revision =
            cx.store.commit(txn).inspect_err(|error| cx.records.report_failure(error)).map_err(failed())?.revision;
    }
    let updated = {
        let mut registry = cx.registry.lock();
        adopt_names(&mut registry, &after)?;
        // Attaches are conditional on the revision that is confirmed below, so they must use that revision's settings.
        adopt_update(&mut registry, &after);
        registry.networks.get(&after.id).cloned()
    };
    Ok(updated.inspect(|updated| cx.records.confirm_network(updated, revision)))
}

/// Returns the containers of the runtime's endpoints on this host, by the runtime's endpoint ID.
pub(crate) fn endpoints_of(cx: &Context, runtime: Runtime) -> BTreeMap<String, Container> {
    let registry = cx.registry.lock();
    let all = registry.runtimes.handoffs().keys().filter_map(|id| registry.endpoints.get(id));
    let entry = |endpoint: &Endpoint| {
        let owner = endpoint.owner.as_ref().filter(|owner| owner.engine == runtime)?;
        Some((owner.container.clone(), endpoint.container.clone()))
    };
    all.filter_map(entry).collect()
}

/// Records the container and the DNS aliases of a runtime's endpoint. Ignores invalid aliases and unknown endpoints.
pub(crate) fn name_endpoint(
    cx: &Context,
    runtime: Runtime,
    endpoint: &str,
    container: &Container,
    aliases: &[String],
) -> Result<(), Error> {
    let mut others: Vec<Name> = aliases.iter().filter_map(|alias| Container::field(alias)).collect();
    others.sort();
    others.dedup();
    others.retain(|alias| Some(alias) != container.name.as_ref());
    // The first alias is the answer to reverse lookups.
    let aliases: Vec<Name> = container.name.iter().cloned().chain(others).take(Endpoint::MAX_ALIASES).collect();
    let known = |e: &&Endpoint| e.owner.as_ref().is_some_and(|o| o.engine == runtime && o.container == endpoint);
    let Some(id) = cx.registry.lock().endpoints.values().find(known).map(|e| e.id.clone()) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    // The endpoint may have been removed while this thread waited for the lock.
    let Some(current) = cx.registry.lock().endpoints.get(&id).cloned() else { return Ok(()) };
    if current.aliases == aliases && current.container == *container {
        return Ok(());
    }
    if let Some(reason) = cx.records.outage() {
        return Err(Error::StoreUnreachable { network: current.network.short().into(), reason });
    }
    rewrite_endpoint(cx, &Endpoint { aliases, container: container.clone(), ..current }, |txn| txn)
}
