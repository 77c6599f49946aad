//! Switches this host's records and interfaces to the ID of a merged network.
//!
//! That takes many transactions, so the first one writes `merged/<old ID>/` with the new ID. Until an engine has
//! deleted that record, every start repeats the steps, even if the join has failed in the meantime.

use model::{Endpoint, Network, NetworkId, Runtime};
use plan::{LinkTag, Neighbor, Op};
use store::{Entry, Store, Txn};

use crate::cluster::merge::Merge;
use crate::cluster::migration;
use crate::context::Context;
use crate::docker::binding;
use crate::docker::runtime_networks::{self, Binding, DEFAULT_POOLS_LABEL, DOCKER_NAME_LABEL};
use crate::endpoints::sandbox;
use crate::interfaces::namespaces;
use crate::networks::local_parent;
use crate::schema::{MERGED, access, keys};
use crate::{Error, schema};

/// Records the switch, and saves what only this host's record of the network says. [`rename_records`] must follow.
pub(in crate::cluster) fn begin(local: &dyn Store, Merge { own, merged }: &Merge) -> Result<(), Error> {
    let mut txn = Txn::new().put(key(&own.id), merged.id.as_str());
    txn = local_parent::pin(local, txn, own)?;

    if let Some(id) = own.labels.get(&Runtime::Docker.network_label())
        && local.get(&binding::key(id)).map_err(Error::store("read", binding::PREFIX))?.is_none()
    {
        let bound = Binding {
            name: own.labels.get(DOCKER_NAME_LABEL).and_then(|name| model::Container::field(name)),
            placeholders: runtime_networks::listed_pools(own, DEFAULT_POOLS_LABEL),
            ..Binding::new(Runtime::Docker, id, &own.id)
        };
        txn = txn.put(binding::key(id), schema::json(&bound));
    }
    access::commit_to(local, "merge network", &own.name, txn)
}

fn key(old: &NetworkId) -> String {
    format!("{MERGED}{old}/")
}

/// Returns the old and new IDs of the unfinished switches.
fn pending(local: &dyn Store) -> Result<Vec<(NetworkId, NetworkId)>, Error> {
    let mut found = Vec::new();
    for entry in local.list(MERGED).map_err(Error::store("list", MERGED))?.0 {
        if let Ok(old) = keys::parts(&entry.key, MERGED).concat().parse()
            && let Ok(new) = String::from_utf8_lossy(&entry.value).parse()
        {
            found.push((old, new));
        }
    }
    Ok(found)
}

/// Returns `entry` with the ID `new` in place of `old`.
///
/// An ID is too long to occur by chance, so replacing its text covers every kind of record, including future ones.
pub(in crate::cluster) fn renamed(entry: &Entry, old: &NetworkId, new: &NetworkId) -> Entry {
    let value = match str::from_utf8(&entry.value) {
        Ok(text) => text.replace(old.as_str(), new.as_str()).into_bytes(),
        Err(_) => entry.value.clone(),
    };
    Entry { key: entry.key.replace(old.as_str(), new.as_str()), value, revision: entry.revision }
}

/// Replaces the old IDs in the embedded store. Call this before reading any other record.
pub(crate) fn rename_records(local: &dyn Store) -> Result<(), Error> {
    for (old, new) in pending(local)? {
        for before in local.list("").map_err(Error::store("list", "the records"))?.0 {
            let after = renamed(&before, &old, &new);
            if after == before || before.key.starts_with(MERGED) {
                continue;
            }

            let mut txn = Txn::new().put(&after.key, after.value);
            if after.key != before.key {
                txn = txn.delete(&before.key);
            }
            access::commit_to(local, "update", &before.key, txn)?;
        }
    }
    Ok(())
}

/// Deletes the interfaces that derive from the old IDs. Call this just before the reconciliation that creates new ones.
pub(crate) fn remove_old_interfaces(cx: &Context) -> Result<(), Error> {
    for (old, new) in pending(&*cx.local)? {
        // The shared store may not have been read yet, and the old interfaces work until it has.
        let Some(network) = cx.registry.lock().networks.get(&new).cloned() else { continue };
        let network = Network { id: old, ..network };

        migration::remove_host_access_link(cx, &network)?;
        let removed = cx.kernel.remove_namespace(&namespaces::namespace_path(cx, &network));
        removed.map_err(Error::kernel("replace the DNS interface of network", &network.name))?;

        let endpoints = cx.registry.lock().ready_endpoints(&new);
        let mut result = Ok(());
        for endpoint in &endpoints {
            result = result.and(forget_neighbors(cx, &network, endpoint));
        }
        result?;
        access::commit_to(&*cx.local, "merge network", &network.name, Txn::new().delete(key(&network.id)))?;
    }
    Ok(())
}

/// Deletes a container's entries for the MAC addresses of the host-access and DNS interfaces of the `old` network.
fn forget_neighbors(cx: &Context, old: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else { return Ok(()) };
    let failed = Error::kernel("update the neighbors of container", endpoint.display_name());

    let mac = plan::lan_access_mac(&old.id, &cx.this_host.id);
    let mut stale = cx.kernel.permanent_neighbors(&links.netns, links.link.index).map_err(&failed)?;
    stale.retain(|entry| entry.mac == mac);
    // ARP would take most of a minute to correct these. A deletion ignores the MAC address.
    stale.extend(plan::dns::listen_addresses(old).into_iter().map(|address| Neighbor { address, mac }));

    let ops: Vec<Op> = stale.into_iter().map(Op::DelNeighbor).collect();
    cx.kernel.apply(&links.netns, LinkTag::of(endpoint.id.as_str()), &ops).map_err(&failed)?;
    Ok(())
}
