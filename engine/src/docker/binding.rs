//! Records which Trunkline network each of Docker's networks uses.
//!
//! A network that was created for a Docker network has that network's ID in the label `docker.network`. Every other
//! Docker network has a *binding* in the local store (`runtime-network/<runtime>/<id>/`) and a hold in the shared one.

use std::fs::File;
use std::path::Path;

use model::view::Finding;
use model::{FindingCode, Network, Runtime, Subject};
use store::{Entry, Txn};

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::registry::addresses::address_space;
use crate::registry::runtimes::Binding;
use crate::registry::{pending_updates, runtime_networks};
use crate::schema::{access, rewrite};
use crate::{Error, ObjectKind, schema};

pub(crate) const PREFIX: &str = "runtime-network/";

pub(crate) fn key(id: &str) -> String {
    format!("{PREFIX}docker/{id}/")
}

pub(super) fn find_binding(cx: &Context, id: &str) -> Option<Binding> {
    cx.registry.lock().runtimes.bindings.get(id).cloned()
}

/// Returns the Trunkline network that the runtime's network `id` maps to.
pub(crate) fn bound_network(cx: &Context, id: &str) -> Result<Network, Error> {
    let registry = cx.registry.lock();
    let found = match registry.runtimes.bindings.get(id) {
        Some(binding) => registry.networks.get(&binding.network).filter(|n| registry.networks.is_ready(&n.id)),
        None => runtime_networks::created_for(&registry, id),
    };
    let hint = "; hint: the underlying Trunkline network was removed, so remove the Docker network with `docker \
                network rm NETWORK` and create it again";
    found.cloned().ok_or_else(|| Error::NotFound { object: ObjectKind::Network, name: id.to_owned(), hint })
}

/// Returns whether the runtime's network `id` is known to have no Trunkline network.
pub(crate) fn is_unbound(cx: &Context, id: &str) -> bool {
    let is_pending = cx.registry.lock().sync.first_pending();
    !is_pending && cx.records.outage().is_none() && bound_network(cx, id).is_err()
}

/// Saves `binding` in the local store and the registry.
pub(super) fn write(cx: &Context, binding: Binding) -> Result<(), Error> {
    let txn = Txn::new().put(key(&binding.id), schema::json(&binding));
    access::commit_to(&*cx.local, "save the Docker mapping of network", binding.network.short(), txn)?;
    cx.registry.lock().runtimes.bind(binding);
    Ok(())
}

/// Deletes a binding and its hold.
pub(super) fn delete_binding(cx: &Context, Binding { id, .. }: &Binding) -> Result<(), Error> {
    access::commit_to(&*cx.local, "delete the Docker mapping of network", id, Txn::new().delete(key(id)))?;
    cx.registry.lock().runtimes.bindings.remove(id);
    publish_holds(cx);
    Ok(())
}

/// Saves a new binding to `network` and publishes its hold. Returns `false`, with nothing saved, if the network is
/// being removed.
pub(super) fn join_network(cx: &Context, network: &Network, binding: &Binding) -> Result<bool, Error> {
    let _guard = cx.locks.take([Lock::Definition(network.name.to_string())]);
    write(cx, binding.clone())?;
    publish_holds(cx);

    // A host that removes the network marks its record and then looks for holds, so one of the two notices the other.
    let is_ready = cx.registry.lock().networks.is_ready(&network.id);
    if !is_ready || (cx.records.outage().is_none() && is_marked_for_removal(cx, network)) {
        delete_binding(cx, binding)?;
        return Ok(false);
    }

    let attributes = [("runtime", binding.runtime.to_string()), ("runtime_network", binding.id.clone())];
    cx.events.emit(EventKind::NETWORK_BIND, network.id.as_str(), network.name.as_str(), &attributes);
    Ok(true)
}

fn is_marked_for_removal(cx: &Context, network: &Network) -> bool {
    read_record(cx, network).is_ok_and(|found| found.is_none_or(|(stored, _)| stored.in_delete))
}

pub(crate) fn publish_holds(cx: &Context) {
    if let Err(error) = cx.records.publish_holds() {
        tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
    }
}

/// Reads the current record of `network`, which the registry may not have received yet.
pub(super) fn read_record(cx: &Context, network: &Network) -> Result<Option<(Network, Entry)>, Error> {
    cx.records.require_store(&network.name)?;
    let key = schema::network_key(&network.id);
    let stored = cx.store.get(&key).map_err(cx.records.failed("read network", &network.name))?;
    let Some(entry) = stored else { return Ok(None) };
    Ok(Some((schema::validate::network(&key, &entry.value)?, entry)))
}

/// Changes the name or the Docker labels of `network` with `edit`. Returns the updated network, or `None` if it was
/// removed. Fails with a store conflict if another host changes the record or takes the name first.
pub(super) fn rewrite_network(
    cx: &Context,
    network: &Network,
    edit: impl FnOnce(&mut Network),
) -> Result<Option<Network>, Error> {
    let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
    let Some((before, stored)) = read_record(cx, network)?.filter(|(stored, _)| !stored.in_delete) else {
        return Ok(None);
    };

    let mut after = before.clone();
    let mut revision = stored.revision;
    edit(&mut after);
    if after != before {
        let record = rewrite::rewritten(&stored.value, &after);
        let mut txn = Txn::new().unchanged(stored.key.clone(), stored.revision).put(stored.key, record);
        if after.name != before.name {
            let old = schema::network_name_key(&before);
            let new = schema::network_name_key(&after);
            txn = txn.absent(new.clone()).put(new, after.id.as_str()).delete(old);
        }
        revision = cx.store.commit(txn).map_err(cx.records.failed("update network", &network.name))?.revision;
    }

    let updated = {
        let mut registry = cx.registry.lock();
        runtime_networks::adopt_names(&mut registry, &after)?;
        // Attaches are conditional on the revision that is set below, so they must use that revision's settings.
        pending_updates::adopt_update(&mut registry, &after);
        registry.networks.get(&after.id).cloned()
    };
    if let Some(updated) = &updated {
        cx.records.confirm_network(updated, revision);
    }
    Ok(updated)
}

/// Returns whether a relay for Docker's plugin API holds the file `lock`.
pub fn is_relay_running(lock: &Path) -> bool {
    File::open(lock).is_ok_and(|file| file.try_lock().is_err())
}

/// Reports networks that Docker uses while the plugin is disabled, because their containers cannot start.
pub(crate) fn check_plugin(cx: &Context) -> Vec<Finding> {
    if cx.config.docker_relay_lock.as_deref().is_none_or(is_relay_running) {
        return Vec::new();
    }

    let registry = cx.registry.lock();
    let problem = "Docker uses this network, but the Docker plugin is not running; hint: run `trunkline install \
                   --docker`, or remove the Docker network";
    let mut findings = Vec::new();
    for network in registry.ready_networks() {
        let is_created_locally = network.labels.contains_key(&Runtime::Docker.network_label())
            && address_space::originates_from(network, cx.records.origin());
        let is_bound = registry.runtimes.bindings.values().any(|binding| binding.network == network.id);
        if is_created_locally || is_bound {
            findings.push(Finding::new(FindingCode::DockerPluginDisabled, Subject::Network, &network.name, problem));
        }
    }
    findings
}

pub(crate) fn load_bindings(cx: &Context) -> Result<(), Error> {
    let all: Vec<Binding> = schema::list(cx.local.as_ref(), PREFIX)?;
    for binding in all {
        cx.registry.lock().runtimes.bind(binding);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_host::TestHost;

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
        assert_eq!(check_plugin(&host.engine.cx)[0].code, FindingCode::DockerPluginDisabled);
    }
}
