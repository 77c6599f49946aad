//! Records which hosts have a Docker or Podman network that uses a Trunkline network (`network-hold/<nid>/<hid>/`).
//!
//! Stopped containers have no endpoint records, so without a hold another host could remove a network that they need.

use std::collections::BTreeMap;

use model::{HostId, Network, NetworkId, Runtime};
use store::{Entry, Txn};

use crate::cluster::outage::detection;
use crate::cluster::records::ClusterRecords;
use crate::networks::podman;
use crate::registry::runtimes::Binding;
use crate::schema::{NETWORK_HOLDS, access};
use crate::{Error, schema};

fn key(network: &NetworkId, host: &HostId) -> String {
    format!("{NETWORK_HOLDS}{network}/{host}/")
}

/// Parses the host ID from the key of a hold.
fn host(key: &str) -> Option<HostId> {
    key.trim_end_matches('/').rsplit('/').next()?.parse().ok()
}

fn list_holds(cluster: &ClusterRecords, prefix: &str) -> Result<Vec<Entry>, Error> {
    cluster.store.list(prefix).map(|(entries, _)| entries).map_err(Error::store("list", prefix))
}

/// Updates this host's holds to match its runtimes' networks. During a store outage, leaves that to the next audit.
pub(super) fn sync(cluster: &ClusterRecords) -> Result<(), Error> {
    if detection::store_outage(cluster).is_some() {
        return Ok(());
    }

    let desired = desired_holds(cluster)?;
    // The listing includes the holds of all hosts, so read it only if this host's holds may have changed.
    let keys = Some(desired.keys().cloned().collect());
    if cluster.registry.lock().sync.published_holds == keys {
        return Ok(());
    }
    cluster.registry.lock().sync.published_holds = None;

    let stored = list_holds(cluster, NETWORK_HOLDS)?;
    for entry in &stored {
        let is_local = host(&entry.key).as_ref() == Some(&cluster.this_host.id);
        if is_local && !desired.contains_key(&entry.key) {
            write_hold(cluster, Txn::new().delete(entry.key.clone()))?;
        }
    }
    for (key, binding) in &desired {
        if !stored.iter().any(|entry| entry.key == *key) {
            let txn = Txn::new().exists(schema::network_key(&binding.network)).put(key.clone(), schema::json(binding));
            write_hold(cluster, txn)?;
        }
    }

    cluster.registry.lock().sync.published_holds = keys;
    Ok(())
}

/// Returns the holds that this host's runtimes need, by key.
fn desired_holds(cluster: &ClusterRecords) -> Result<BTreeMap<String, Binding>, Error> {
    let podman_networks = podman::networks()?;
    let registry = cluster.registry.lock();
    let host = &cluster.this_host.id;

    let mut holds = BTreeMap::new();
    for (name, id) in &podman_networks {
        if let Some(network) = registry.networks.named(name) {
            holds.insert(key(&network.id, host), Binding::new(Runtime::Podman, id, &network.id));
        }
    }
    for bound in registry.runtimes.bindings.values() {
        if registry.networks.contains_key(&bound.network) {
            holds.insert(key(&bound.network, host), Binding::new(bound.runtime, &bound.id, &bound.network));
        }
    }
    Ok(holds)
}

fn write_hold(cluster: &ClusterRecords, txn: Txn) -> Result<(), Error> {
    // A conflict means that the network was removed.
    if let Err(error) = access::unless_conflict(cluster.store.commit(txn)) {
        detection::store_failed(cluster, &error);
        return Err(Error::store("record", "the networks used by container runtimes")(error));
    }
    Ok(())
}

/// Returns an error message if a container runtime on another host uses `network`.
pub(super) fn remote_hold(cluster: &ClusterRecords, network: &Network) -> Result<Option<String>, Error> {
    if detection::store_outage(cluster).is_some() {
        return Ok(None);
    }

    let holds = list_holds(cluster, &format!("{NETWORK_HOLDS}{}/", network.id))?;
    let registry = cluster.registry.lock();
    for entry in &holds {
        let Ok(binding) = schema::read::<Binding>(&entry.key, &entry.value) else { continue };
        let Some(host) = host(&entry.key).filter(|host| *host != cluster.this_host.id) else { continue };

        let name = registry.hosts.get(&host).map_or_else(|| host.short().to_owned(), |known| known.host.name.clone());
        let network = &network.name;
        let runtime = binding.runtime.product_name();
        return Ok(Some(format!(
            "network {network} is in use by a {runtime} network on host {name}; hint: remove that network first, or \
             run `trunkline network rm --force {network}` if it no longer exists"
        )));
    }
    Ok(None)
}
