//! Stops other hosts from attaching to a network that is being removed.

use model::{ErrorCode, Network};

use crate::cluster::outage::detection;
use crate::cluster::records::{ClusterRecords, holds};
use crate::registry::{in_use, networks};
use crate::schema::rewrite;
use crate::{Error, schema};

/// Marks `network` as being removed, so that concurrent attaches fail.
///
/// If the network has endpoints or, without `force`, another host's hold, clears the mark and fails with
/// `NetworkInUse`. A joining host writes its hold and then looks for the mark, so at least one of the two backs off.
pub(super) fn fence_network(cluster: &ClusterRecords, network: &Network, force: bool) -> Result<(), Error> {
    if let Some(reason) = detection::store_outage(cluster) {
        return Err(Error::StoreUnreachable { network: network.name.to_string(), reason });
    }

    let failed = |error| removal_failed(cluster, network, error);
    let key = schema::network_key(&network.id);
    let Some(mut entry) = cluster.store.get(&key).map_err(failed)? else { return Ok(()) };
    if networks::load_record(&key, &entry.value).is_err() {
        // An invalid record could not be written back if the removal is rejected.
        entry.value = rewrite::rewritten(&entry.value, network);
    }

    let marked = match cluster.store.commit(schema::mark_network(network, &entry)) {
        // A client of a managed cluster cannot mark a network that others use, so look for that reason first.
        Err(denial @ store::Error::Denied(_)) => Err(denial),
        Err(error) => return Err(failed(error)),
        Ok(commit) => Ok(commit),
    };

    let (joined, _) = cluster.store.list(&format!("{}{}/", schema::ENDPOINTS, network.id)).map_err(failed)?;
    let held = if force { None } else { holds::remote_hold(cluster, network)? };
    if joined.is_empty() && held.is_none() {
        marked.map_err(failed)?;
        return Ok(());
    }

    if let Ok(marked) = marked {
        cluster.store.commit(schema::unmark_network(&entry, marked.revision)).map_err(failed)?;
    }
    let endpoints: Vec<model::Endpoint> =
        joined.iter().filter_map(|entry| schema::read(&entry.key, &entry.value).ok()).collect();
    let registry = cluster.registry.lock();
    let reason = in_use::describe(&registry, network, &endpoints.iter().collect::<Vec<_>>())
        .or(held)
        .unwrap_or_else(|| format!("network {} has active containers ({})", network.name, joined.len()));
    Err(Error::Conflict(ErrorCode::NetworkInUse, reason))
}

/// Starts an outage if `error` indicates one, and converts it for the user.
fn removal_failed(cluster: &ClusterRecords, network: &Network, error: store::Error) -> Error {
    detection::store_failed(cluster, &error);
    let error = Error::store("remove network", &network.name)(error);
    detection::map_store_error(cluster, network.name.as_str(), error)
}
