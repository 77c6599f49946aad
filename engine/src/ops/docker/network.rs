//! Maps a container runtime's networks to Trunkline networks.
//!
//! A network that is created for the runtime carries a label and is removed with the runtime's network. An existing
//! network is mapped by a binding in the local store (`engine-network/<runtime>/<id>/`) and outlives that binding.

use crate::context::Context;
use crate::events::EventKind;
use crate::locks::Lock;
use crate::managers::dhcp::acquire::ipam_driver_error;
use crate::managers::set::Managers;
use crate::ops::docker::pending_pools::{
    delete_network_pool_records, delete_pool_records, merge_repeated_subnets, restore_pools, take_pools,
};
use crate::ops::endpoint::detach::detach;
use crate::ops::network::create::create_network;
use crate::ops::network::default_subnet::{reject_default_pool, without_parent_subnet};
use crate::ops::network::remove::force_remove_network;
use crate::registry::address_space::originates_from;
use crate::registry::runtime_networks::{Binding, generated_name, label};
use crate::schema::access::commit_to;
use crate::{Error, ObjectKind, schema};
use model::view::{Finding, NetworkCreated};
use model::{EndpointId, ErrorCode, FindingCode, Network, NetworkSpec, Runtime, option};
use store::Txn;

pub(crate) const PREFIX: &str = "engine-network/";

/// A container runtime's description of one of its networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeNetwork {
    /// The runtime's ID for the network.
    pub id: String,
    /// The existing Trunkline network to bind to. If `None`, a network is created from `spec`.
    pub existing: Option<String>,
    /// The requested configuration. IP ranges are taken from the pools that the runtime requested earlier.
    pub spec: NetworkSpec,
}

fn key(runtime: Runtime, id: &str) -> String {
    format!("{PREFIX}{runtime}/{id}/")
}

/// Maps a runtime's network to an existing Trunkline network, or creates one for it. Idempotent.
pub(crate) fn bind_network(
    cx: &Context,
    managers: &Managers,
    runtime: Runtime,
    request: &RuntimeNetwork,
) -> Result<NetworkCreated, Error> {
    let _network_guard = cx.locks.take([Lock::EngineNetwork(runtime, request.id.clone())]);
    if let Ok(network) = bound_network(cx, runtime, &request.id) {
        // An earlier attempt may have created the network without deleting its pending pools.
        delete_network_pool_records(cx, &network)?;
        return Ok(NetworkCreated { id: network.id, warnings: Vec::new() });
    }
    match &request.existing {
        Some(name) => bind_existing(cx, runtime, request, name),
        None => create_bound(cx, managers, runtime, request),
    }
}

fn bind_existing(
    cx: &Context,
    runtime: Runtime,
    request: &RuntimeNetwork,
    name: &str,
) -> Result<NetworkCreated, Error> {
    let network = cx.registry.lock().network(name)?.clone();
    let (kind, requested) = (network.settings.driver.kind(), &request.spec.driver);
    if kind.to_string() != *requested {
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {name} uses the {kind} driver, not {requested}; hint: use -d trunkline-{kind}"),
        ));
    }
    if network.settings.dhcp && !request.spec.subnets.is_empty() {
        return Err(ipam_driver_error(name));
    }
    check_options(&network, &request.spec)?;
    for subnet in &request.spec.subnets {
        let known = |s: &model::Subnet| s.prefix.to_string() == *subnet;
        if !network.subnets.iter().any(known) {
            let available: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
            return Err(Error::Invalid(
                ErrorCode::NetworkMismatch,
                format!(
                    "Docker chose subnet {subnet}, but network {name} uses {}; hint: add --ipam-driver trunkline \
                     --ipam-opt network={name}, and either omit --subnet or specify one of the network's subnets",
                    available.join(", ")
                ),
            ));
        }
    }
    if request.spec.internal && !network.settings.internal {
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {name} is not internal; hint: omit --internal"),
        ));
    }
    save_binding(cx, runtime, &request.id, &network)?;
    Ok(NetworkCreated { id: network.id, warnings: Vec::new() })
}

/// Rejects driver options that differ from those of the existing `network`, because they would have no effect.
fn check_options(network: &Network, spec: &NetworkSpec) -> Result<(), Error> {
    let kind = network.settings.driver.kind();
    let (requested, _) = option::normalize(kind, &spec.options)?;
    let (configured, _) = option::normalize(kind, &option::from_stored(&network.options))?;
    let differs = |known: &&option::DriverOption| {
        let current = configured.get(known.key).map(String::as_str).or(known.default);
        requested.get(known.key).is_some_and(|value| !current.is_some_and(|current| known.values_match(value, current)))
    };
    let Some(option::DriverOption { key, .. }) = option::TABLE.iter().find(differs) else { return Ok(()) };
    Err(Error::Invalid(
        ErrorCode::NetworkMismatch,
        format!("option {key} differs from the setting of the existing network {}; hint: omit -o {key}", network.name),
    ))
}

/// Saves `binding` in the local store and the registry.
pub(crate) fn write_binding(cx: &Context, binding: Binding) -> Result<(), Error> {
    let txn = Txn::new().put(key(binding.engine, &binding.id), schema::json(&binding));
    commit_to(&*cx.local, "save the Docker mapping of network", binding.network.short(), txn)?;
    cx.registry.lock().runtimes.bind(binding);
    Ok(())
}

fn save_binding(cx: &Context, runtime: Runtime, id: &str, network: &Network) -> Result<(), Error> {
    write_binding(cx, Binding { engine: runtime, id: id.to_owned(), network: network.id.clone(), name: None })?;
    publish_holds(cx);
    let attributes = [("engine", runtime.to_string()), ("engine_network", id.to_owned())];
    cx.events.emit(EventKind::NetworkBind, network.id.as_str(), network.name.as_str(), &attributes);
    Ok(())
}

/// Reports networks that Docker uses while the plugin is disabled, because their containers cannot start.
pub(crate) fn check_plugin(cx: &Context) -> Vec<Finding> {
    if cx.this_host.serves_docker {
        return Vec::new();
    }
    let registry = cx.registry.lock();
    let created_locally = |network: &Network| {
        network.labels.contains_key(&label(Runtime::Docker)) && originates_from(network, cx.records.origin())
    };
    let is_bound =
        |network: &Network| registry.runtimes.bindings().values().any(|binding| binding.network == network.id);
    let problem = "Docker uses this network, but the Docker plugin is not enabled; hint: run `trunkline install \
                   --docker`, or remove the Docker network";
    registry
        .ready_networks()
        .filter(|n| created_locally(n) || is_bound(n))
        .map(|n| Finding::new(FindingCode::DockerPluginDisabled, "network", &n.name, problem))
        .collect()
}

fn publish_holds(cx: &Context) {
    if let Err(error) = cx.records.publish_holds() {
        tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
    }
}

fn create_bound(
    cx: &Context,
    managers: &Managers,
    runtime: Runtime,
    request: &RuntimeNetwork,
) -> Result<NetworkCreated, Error> {
    let mut spec = request.spec.clone();
    spec.labels.insert(label(runtime), request.id.clone());
    if spec.name.is_empty() {
        spec.name = generated_name(runtime, &request.id);
    }
    if !spec.subnets.is_empty() && merge_repeated_subnets(&spec).resolve()?.settings.dhcp {
        return Err(ipam_driver_error(&spec.name));
    }
    // The LAN's router may have been listed as an auxiliary address before it was chosen as the gateway.
    spec.aux_addresses.retain(|_, address| !spec.gateways.contains(address));
    let pools = take_pools(cx, &mut spec)?;
    let spec = without_parent_subnet(spec);
    match reject_default_pool(cx, &spec, &pools).and_then(|()| create_network(cx, managers, &spec)) {
        Ok(created) => {
            for warning in &created.warnings {
                tracing::warn!(network = spec.name, "{warning}");
            }
            delete_pool_records(cx, pools.iter().map(|pool| pool.id))?;
            Ok(created)
        }
        Err(error) => {
            restore_pools(cx, pools);
            Err(error)
        }
    }
}

/// Returns the Trunkline network that the runtime's network `id` maps to.
pub(crate) fn bound_network(cx: &Context, runtime: Runtime, id: &str) -> Result<Network, Error> {
    let (registry, label) = (cx.registry.lock(), label(runtime));
    let has_label = |n: &&Network| n.labels.get(&label).is_some_and(|l| l == id);
    let found = match registry.runtimes.bindings().get(&(runtime, id.to_owned())) {
        Some(binding) => registry.networks.get(&binding.network),
        None => registry.networks.values().find(has_label),
    };
    let ready = found.filter(|n| registry.networks.is_ready(&n.id));
    let hint = "; hint: the underlying Trunkline network was removed, so remove the Docker network with `docker \
                network rm` and create it again";
    ready.cloned().ok_or_else(|| Error::NotFound { object: ObjectKind::Network, name: id.to_owned(), hint })
}

/// Removes the mapping of a runtime's network, and the Trunkline network if it was created for the runtime. Ignores
/// unknown networks.
pub(crate) fn unbind_network(cx: &Context, managers: &Managers, runtime: Runtime, id: &str) -> Result<(), Error> {
    let _network_guard = cx.locks.take([Lock::EngineNetwork(runtime, id.to_owned())]);
    // A runtime only removes empty networks, so any remaining endpoints are stale.
    let stale: Vec<EndpointId> = {
        let registry = cx.registry.lock();
        registry.runtimes.handoffs().values().filter(|h| h.network == id).map(|h| h.endpoint.clone()).collect()
    };
    for endpoint in stale {
        let _guard = cx.locks.endpoint(&endpoint);
        detach(cx, managers, &endpoint)?;
    }
    let bound = cx.registry.lock().runtimes.bindings().contains_key(&(runtime, id.to_owned()));
    if bound {
        commit_to(&*cx.local, "delete the Docker mapping of network", id, Txn::new().delete(key(runtime, id)))?;
        cx.registry.lock().runtimes.unbind(runtime, id);
        publish_holds(cx);
        return Ok(());
    }
    match bound_network(cx, runtime, id) {
        Ok(network) => force_remove_network(cx, managers, network.id.as_str()).map(drop),
        Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn load_bindings(cx: &Context) -> Result<(), Error> {
    let mut all: Vec<Binding> = schema::list(cx.local.as_ref(), PREFIX)?;
    // Earlier versions also saved Podman bindings. Skip them, because Podman does not report network removal.
    all.retain(|binding| binding.engine == Runtime::Docker);
    all.into_iter().for_each(|binding| cx.registry.lock().runtimes.bind(binding));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    #[test]
    fn check_reports_docker_networks_when_plugin_is_disabled() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        host.attach_docker(&network);
        host.network("macvlan", "ours", &[("parent", "eth0"), ("vlan", "5")]);
        assert_eq!(check_plugin(&host.engine.cx), []);
        host.serves_docker = false;
        host.restart();
        let reported: Vec<String> = check_plugin(&host.engine.cx).into_iter().map(|found| found.name).collect();
        assert_eq!(reported, ["n"]);
    }
}
