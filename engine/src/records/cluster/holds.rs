//! Which hosts of a shared store have engines' networks that stand on one of ours (`network-hold/<nid>/<hid>/`). An
//! engine's stopped containers are in no record: without this, another host would remove the network under them.

use crate::records::cluster::ClusterRecords;
use crate::records::cluster::outage::{store_failed, store_outage};
use crate::registry::runtime_networks::Binding;
use crate::schema::NETWORK_HOLDS;
use crate::{Error, podman, schema};
use model::{HostId, Network, NetworkId, Runtime};
use std::collections::BTreeMap;
use store::{Entry, Txn};

fn key(network: &NetworkId, host: &HostId) -> String {
    format!("{NETWORK_HOLDS}{network}/{host}/")
}

/// The host that a record's key names.
fn host(key: &str) -> Option<HostId> {
    key.trim_end_matches('/').rsplit('/').next()?.parse().ok()
}

fn listed_holds(cluster: &ClusterRecords, prefix: &str) -> Result<Vec<Entry>, Error> {
    cluster.store.list(prefix).map(|(entries, _)| entries).map_err(Error::store("list", prefix))
}

/// Makes this host's records those of the networks that its engines have. Where the store is away, or answers no
/// more, the next audit does it.
pub(super) fn sync_holds(cluster: &ClusterRecords) -> Result<(), Error> {
    if store_outage(cluster).is_some() {
        return Ok(());
    }
    let podmans = podman::networks();
    let wanted: BTreeMap<String, Binding> = {
        let registry = cluster.registry.lock();
        let noted = registry.runtimes.bindings().iter().map(|((engine, id), network)| (*engine, id, network));
        let noted = noted.filter(|(_, _, network)| registry.networks.contains_key(network));
        let defined =
            podmans.iter().filter_map(|(ours, id)| Some((Runtime::Podman, id, &registry.networks.named(ours)?.id)));
        let binding = |(engine, id, network): (Runtime, &String, &NetworkId)| {
            let binding = Binding { engine, id: id.clone(), network: network.clone() };
            (key(network, &cluster.this_host.id), binding)
        };
        defined.chain(noted).map(binding).collect()
    };
    let there = listed_holds(cluster, NETWORK_HOLDS)?;
    let mine = there.iter().filter(|entry| host(&entry.key).as_ref() == Some(&cluster.this_host.id));
    let over = mine.filter(|entry| !wanted.contains_key(&entry.key));
    let over = over.map(|entry| Txn::new().delete(entry.key.clone()));
    let missing = wanted.iter().filter(|(key, _)| !there.iter().any(|entry| entry.key == **key));
    let missing = missing.map(|(key, binding)| {
        let exists = Txn::new().exists(schema::network_key(&binding.network));
        exists.put(key.clone(), schema::json(binding))
    });
    over.chain(missing).try_for_each(|txn| write_hold(cluster, txn))
}

fn write_hold(cluster: &ClusterRecords, txn: Txn) -> Result<(), Error> {
    match cluster.store.commit(txn) {
        Err(error) if !error.is_conflict() => {
            store_failed(cluster, &error);
            Err(Error::store("record", "the networks used by container runtimes")(error))
        }
        // The network is gone.
        _ => Ok(()),
    }
}

/// Why another host's engine wants a network to stay, if one does.
pub(super) fn held_elsewhere(cluster: &ClusterRecords, network: &Network) -> Result<Option<String>, Error> {
    if store_outage(cluster).is_some() {
        return Ok(None);
    }
    let holds = listed_holds(cluster, &format!("{NETWORK_HOLDS}{}/", network.id))?;
    let registry = cluster.registry.lock();
    let other = |entry: &Entry| {
        let binding = schema::read::<Binding>(&entry.key, &entry.value).ok()?;
        let host = host(&entry.key).filter(|host| *host != cluster.this_host.id)?;
        let name = registry.hosts().get(&host).map_or_else(|| host.short().to_owned(), |known| known.host.name.clone());
        let (network, engine) = (&network.name, binding.engine);
        Some(format!(
            "network {network} is in use by a {engine} network on host {name}; hint: remove that network first, or \
             run `trunkline network rm --force {network}` if it no longer exists"
        ))
    };
    Ok(holds.iter().find_map(other))
}
