//! An engine's networks: each stands for one of ours. One that was made for the engine says so by a label, and goes
//! with the engine's; one that existed already is bound by a note in this host's own store
//! (`engine-network/<engine>/<id>/`), and stays.

use crate::context::Context;
use crate::events::Notice;
use crate::locks::Lock;
use crate::managers::dhcp::acquire::not_by_plan;
use crate::managers::set::Managers;
use crate::ops::docker::pending_pools::{forget_pools, forget_pools_of, restore_pools, take_pools};
use crate::ops::endpoint::detach::detach;
use crate::ops::network::create::create_network;
use crate::ops::network::remove::force_remove_network;
use crate::registry::address_space::originates_from;
use crate::registry::runtime_networks::{Binding, label};
use crate::schema::access::commit_to;
use crate::{Error, ObjectKind, schema};
use model::view::{Finding, NetworkCreated};
use model::{EndpointId, ErrorCode, FindingCode, Network, NetworkSpec, Runtime};
use store::Txn;

pub(crate) const PREFIX: &str = "engine-network/";

/// What an engine says of a network of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineNetwork {
    /// The engine's identifier.
    pub id: String,
    /// The network that it stands for, if that exists already; none: one is made.
    pub existing: Option<String>,
    /// The network as it would be made. Its ranges are those that the engine asked pools for.
    pub spec: NetworkSpec,
}

fn key(engine: Runtime, id: &str) -> String {
    format!("{PREFIX}{engine}/{id}/")
}

/// Has an engine's network stand for one of ours, which is made unless it is to exist.
pub(crate) fn bind_network(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    asked: &EngineNetwork,
) -> Result<NetworkCreated, Error> {
    let _turn = cx.locks.take([Lock::EngineNetwork(engine, asked.id.clone())]);
    if let Ok(network) = bound_network(cx, engine, &asked.id) {
        // A first try may have made the network and no more.
        forget_pools_of(cx, &network)?;
        return Ok(NetworkCreated { id: network.id, warnings: Vec::new() });
    }
    match &asked.existing {
        Some(name) => bind_existing(cx, engine, asked, name),
        None => make_bound(cx, managers, engine, asked),
    }
}

fn bind_existing(cx: &Context, engine: Runtime, asked: &EngineNetwork, name: &str) -> Result<NetworkCreated, Error> {
    let network = cx.registry.lock().network(name)?.clone();
    let (kind, wanted) = (network.settings.driver.kind(), &asked.spec.driver);
    if kind.to_string() != *wanted {
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {name} uses the {kind} driver, not {wanted}; hint: use -d trunkline-{kind}"),
        ));
    }
    for text in &asked.spec.subnets {
        let known = |s: &model::Subnet| s.prefix.to_string() == *text;
        if !network.subnets.iter().any(known) {
            let own: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
            return Err(Error::Invalid(
                ErrorCode::NetworkMismatch,
                format!(
                    "Docker chose subnet {text}, but network {name} uses {}; hint: add --ipam-driver trunkline \
                     --ipam-opt network={name}, and either omit --subnet or specify one of the network's subnets",
                    own.join(", ")
                ),
            ));
        }
    }
    if asked.spec.internal && !network.settings.internal {
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {name} is not internal; hint: omit --internal"),
        ));
    }
    note_binding(cx, engine, &asked.id, &network)?;
    Ok(NetworkCreated { id: network.id, warnings: Vec::new() })
}

fn note_binding(cx: &Context, engine: Runtime, id: &str, network: &Network) -> Result<(), Error> {
    let binding = Binding { engine, id: id.to_owned(), network: network.id.clone() };
    let txn = Txn::new().put(key(engine, id), schema::json(&binding));
    commit_to(&*cx.local, "save the Docker mapping of network", &network.name, txn)?;
    cx.registry.lock().runtimes.bind(engine, id, network.id.clone());
    tell_holds(cx);
    let attributes = [("engine", engine.to_string()), ("engine_network", id.to_owned())];
    cx.events.emit(Notice::NetworkBind, network.id.as_str(), network.name.as_str(), &attributes);
    Ok(())
}

/// The networks that Docker has here while it can't ask this daemon: none of their containers would start.
pub(crate) fn check_plugin(cx: &Context) -> Vec<Finding> {
    if cx.this_host.serves_docker {
        return Vec::new();
    }
    let registry = cx.registry.lock();
    let made_here = |network: &Network| {
        network.labels.contains_key(&label(Runtime::Docker)) && originates_from(network, cx.records.origin())
    };
    let is_bound = |network: &Network| registry.runtimes.bindings().values().any(|id| *id == network.id);
    let problem = "Docker uses this network, but the Docker plugin is not enabled; hint: run `trunkline install \
                   --docker`, or remove the Docker network";
    registry
        .ready_networks()
        .filter(|n| made_here(n) || is_bound(n))
        .map(|n| Finding::new(FindingCode::DockerPluginDisabled, "network", &n.name, problem))
        .collect()
}

fn tell_holds(cx: &Context) {
    if let Err(error) = cx.records.publish_holds() {
        tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
    }
}

fn make_bound(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    asked: &EngineNetwork,
) -> Result<NetworkCreated, Error> {
    let mut spec = asked.spec.clone();
    spec.labels.insert(label(engine), asked.id.clone());
    if spec.name.is_empty() {
        spec.name = format!("{engine}-{}", asked.id.get(..12).unwrap_or(&asked.id));
    }
    if !spec.subnets.is_empty() && spec.resolve()?.settings.dhcp {
        return Err(not_by_plan(&spec.name));
    }
    // The LAN's router may have been named as one to be left out, before it was known that it is the gateway.
    spec.aux_addresses.retain(|_, address| !spec.gateways.contains(address));
    let pools = take_pools(cx, &mut spec)?;
    match create_network(cx, managers, &spec) {
        Ok(created) => {
            for warning in &created.warnings {
                tracing::warn!(network = spec.name, "{warning}");
            }
            forget_pools(cx, pools.iter().map(|pool| pool.id))?;
            Ok(created)
        }
        Err(error) => {
            restore_pools(cx, pools);
            Err(error)
        }
    }
}

/// The network that stands for one of an engine's.
pub(super) fn bound_network(cx: &Context, engine: Runtime, id: &str) -> Result<Network, Error> {
    let (registry, label) = (cx.registry.lock(), label(engine));
    let made = |n: &&Network| n.labels.get(&label).is_some_and(|l| l == id);
    let found = match registry.runtimes.bindings().get(&(engine, id.to_owned())) {
        Some(network) => registry.networks.get(network),
        None => registry.networks.values().find(made),
    };
    let settled = found.filter(|n| registry.networks.is_ready(&n.id));
    let hint = "; hint: the underlying Trunkline network was removed, so remove the Docker network with `docker \
                network rm` and create it again";
    settled.cloned().ok_or_else(|| Error::NotFound { object: ObjectKind::Network, name: id.to_owned(), hint })
}

/// An engine removes a network. What was made for it goes; one that is not known was gone before.
pub(crate) fn unbind_network(cx: &Context, managers: &Managers, engine: Runtime, id: &str) -> Result<(), Error> {
    let _turn = cx.locks.take([Lock::EngineNetwork(engine, id.to_owned())]);
    // The engine has no endpoints on it any more, whatever we remember.
    let left: Vec<EndpointId> = {
        let registry = cx.registry.lock();
        registry.runtimes.handoffs().values().filter(|h| h.network == id).map(|h| h.endpoint.clone()).collect()
    };
    for endpoint in left {
        let _guard = cx.locks.endpoint(&endpoint);
        detach(cx, managers, &endpoint)?;
    }
    let bound = cx.registry.lock().runtimes.bindings().contains_key(&(engine, id.to_owned()));
    if bound {
        commit_to(&*cx.local, "delete the Docker mapping of network", id, Txn::new().delete(key(engine, id)))?;
        cx.registry.lock().runtimes.unbind(engine, id);
        tell_holds(cx);
        return Ok(());
    }
    match bound_network(cx, engine, id) {
        Ok(network) => force_remove_network(cx, managers, network.id.as_str()).map(drop),
        Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn load_bindings(cx: &Context) -> Result<(), Error> {
    let mut all: Vec<Binding> = schema::list(cx.local.as_ref(), PREFIX)?;
    // An earlier version noted Podman's, too, and heard of no end of theirs.
    all.retain(|binding| binding.engine == Runtime::Docker);
    all.into_iter().for_each(|binding| cx.registry.lock().runtimes.bind(binding.engine, &binding.id, binding.network));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    #[test]
    fn networks_of_docker_without_its_plugin_are_told() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        host.attach_docker(&network);
        host.network("macvlan", "ours", &[("parent", "eth0"), ("vlan", "5")]);
        assert_eq!(check_plugin(&host.engine.cx), []);
        host.serves_docker = false;
        host.restart();
        let told: Vec<String> = check_plugin(&host.engine.cx).into_iter().map(|found| found.name).collect();
        assert_eq!(told, ["n"]);
    }
}
