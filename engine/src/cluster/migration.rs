//! Loads this host's own records, and migrates them when the host joins or leaves a cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kernel::Netns;
use model::{Attachment, Endpoint, EndpointId, ErrorCode, NetworkId};
use plan::LinkTag;
use store::{Entry, MAX_OPERATIONS, Txn};

use crate::cluster::epoch::epoch_keys;
use crate::cluster::outage::local_copies;
use crate::cluster::outage::local_copies::{COMPLETE, SNAPSHOT_REVISION};
use crate::cluster::records::ClusterRecords;
use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::host_access::addresses;
use crate::networks::dismantle;
use crate::schema::{SNAPSHOT, access, host_addresses, validate};
use crate::{Error, persist, schema};

/// Returns the cached snapshot's entries and its revision in the shared store, which is 0 if there is no snapshot.
pub(super) fn load_snapshot(cx: &Context) -> Result<(Vec<Entry>, u64), Error> {
    let revision = cx.local.get(SNAPSHOT_REVISION).map_err(Error::store("read", SNAPSHOT_REVISION))?;
    let revision = revision.and_then(|e| String::from_utf8(e.value).ok()).and_then(|text| text.parse().ok());

    let (entries, _) = cx.local.list(SNAPSHOT).map_err(Error::store("list", SNAPSHOT))?;
    // Clear the embedded store's revisions, which are unrelated to those of the shared store.
    let entries =
        entries.into_iter().map(|entry| Entry { key: entry.key[SNAPSHOT.len()..].to_owned(), revision: 0, ..entry });
    Ok((entries.collect(), revision.unwrap_or_default()))
}

/// The records in the cached snapshot that belong to this host.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnRecords {
    pub(crate) endpoints: BTreeMap<EndpointId, Endpoint>,
    /// This host's addresses on networks with `host_access`.
    pub(crate) host_access: BTreeMap<NetworkId, Vec<IpAddr>>,
}

/// Extracts this host's records from the cached snapshot, and migrates them on the first start in a cluster.
pub(super) fn load_own_records(
    cx: &Context,
    cluster: &ClusterRecords,
    snapshot: &[Entry],
) -> Result<OwnRecords, Error> {
    let mut own = OwnRecords::default();
    for entry in snapshot {
        if let Some((network, host)) = host_addresses::parse_key(&entry.key)
            && host == cx.this_host.id
            && let Ok(addresses) = host_addresses::addresses(&entry.key, &entry.value)
        {
            own.host_access.insert(network, addresses);
        }
    }
    own.endpoints = local_endpoints(cx, snapshot);

    let complete = cx.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_some();
    if !complete {
        migrate_records(cx, cluster, &mut own)?;
    }
    own.endpoints.retain(|id, _| !cx.registry.lock().quarantine.has_handoff(id));
    Ok(own)
}

fn local_endpoints(cx: &Context, entries: &[Entry]) -> BTreeMap<EndpointId, Endpoint> {
    entries
        .iter()
        .filter(|entry| entry.key.starts_with(schema::ENDPOINTS))
        .filter(|entry| validate::endpoint(&entry.key, &entry.value).is_ok())
        .filter_map(|entry| schema::read::<Endpoint>(&entry.key, &entry.value).ok())
        .filter(|endpoint| endpoint.host == cx.this_host.id)
        .map(|endpoint| (endpoint.id.clone(), endpoint))
        .collect()
}

/// Adopts the records of a standalone host. They are verified against the kernel first, so that migration never creates
/// an interface.
fn migrate_records(cx: &Context, cluster: &ClusterRecords, own: &mut OwnRecords) -> Result<(), Error> {
    let (standalone, _) = cx.local.list(schema::ENDPOINTS).map_err(Error::store("list", schema::ENDPOINTS))?;
    let (running, missing): (Vec<_>, Vec<_>) =
        local_endpoints(cx, &standalone).into_values().partition(|endpoint| has_link(cx, endpoint));
    ensure_endpoints_stored(cx, running.iter().collect())?;

    for endpoint in missing {
        tracing::warn!(endpoint = %endpoint.display_name(), "not migrating endpoint because its interface is missing");
    }
    for endpoint in running {
        local_copies::save_local_copy(cluster, &endpoint)
            .wait()
            .map_err(Error::store("save", "the local containers"))?;
        own.endpoints.insert(endpoint.id.clone(), endpoint);
    }

    for entry in cx.local.list(schema::HOST_ACCESS).map_err(Error::store("list", schema::HOST_ACCESS))?.0 {
        let Some((id, host)) = host_addresses::parse_key(&entry.key) else { continue };
        let Ok(addresses) = host_addresses::addresses(&entry.key, &entry.value) else { continue };
        if host == cx.this_host.id && has_host_access_addresses(cx, &id, &addresses)? {
            addresses::cache_host_addresses(cx, &id, Some(&addresses))?;
            own.host_access.insert(id, addresses);
        }
    }

    access::commit_to(
        &*cx.local,
        "save",
        "the local containers",
        Txn::new().put(COMPLETE, cx.config.clock.now().0.to_string()),
    )
}

/// Fails if the store lacks any of the `running` endpoints, because their addresses could then be allocated twice.
fn ensure_endpoints_stored(cx: &Context, running: Vec<&Endpoint>) -> Result<(), Error> {
    if running.is_empty() {
        return Ok(());
    }

    let (stored, _) = cx.store.list(schema::ENDPOINTS).map_err(Error::store("list", "the local containers"))?;
    let unknown: Vec<String> = running
        .iter()
        .filter(|endpoint| !stored.iter().any(|entry| entry.key == schema::endpoint_key(endpoint)))
        .map(|endpoint| endpoint.display_name())
        .collect();
    if unknown.is_empty() {
        return Ok(());
    }

    let has_exposed = running.iter().any(|endpoint| endpoint.exposed.is_some());
    let undo = if has_exposed { " and run `trunkline expose --undo --all`" } else { "" };
    Err(Error::Conflict(
        ErrorCode::StoreConflict,
        format!(
            "{} has no record of containers that are attached on this host ({}); hint: restart the daemon with its \
             previous store, then either migrate the records with `trunkline store export` and `trunkline store \
             import`, or stop those containers{undo}",
            cx.config.store_name,
            unknown.join(", ")
        ),
    ))
}

/// Migrates a host from a shared store back to its embedded store.
///
/// Shared records omit the endpoint's namespace, so imported records are completed from the cached snapshot. Fails if
/// an attached endpoint was not imported.
pub(crate) fn migrate_to_standalone(cx: &Context) -> Result<(), Error> {
    if cx.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_none() {
        return Ok(());
    }

    let attached = local_endpoints(cx, &load_snapshot(cx)?.0);
    ensure_endpoints_stored(cx, attached.values().filter(|endpoint| has_link(cx, endpoint)).collect())?;

    for endpoint in attached.values() {
        let key = schema::endpoint_key(endpoint);
        let Some(imported) = cx.local.get(&key).map_err(Error::store("read", &key))? else { continue };
        let imported = schema::read::<Endpoint>(&key, &imported.value).ok();
        if imported.is_none_or(|imported| imported.attachment == Attachment::remote()) {
            let txn = Txn::new().put(key.clone(), access::merged_record(&*cx.local, &key, endpoint));
            access::commit_to(&*cx.local, "save container", endpoint.display_name(), txn)?;
        }
    }
    Ok(())
}

/// Returns `false` only if the kernel confirms that an endpoint's interface is not in its recorded namespace.
fn has_link(cx: &Context, endpoint: &Endpoint) -> bool {
    if persist::handoff_stage(cx, &endpoint.id).is_some() {
        // Docker endpoints have a local handoff record, which is trusted because no other host can write it.
        return true;
    }

    match namespaces::netns_of(&endpoint.attachment) {
        Netns::Sandbox(sandbox) if sandbox.id != cx.this_host.namespace => {
            let tag = LinkTag::of(endpoint.id.as_str());
            !cx.kernel.observe(&Netns::Sandbox(sandbox), Some(&[tag])).is_ok_and(|observed| observed.is_empty())
        }
        _ => false,
    }
}

fn has_host_access_addresses(cx: &Context, network: &NetworkId, addresses: &[IpAddr]) -> Result<bool, Error> {
    let observed = cx.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(network)]));
    let observed = observed.map_err(Error::kernel("inspect", "host interfaces"))?;
    if observed.is_empty() {
        // On a LAN without containers, the host keeps its addresses without an interface.
        let key = schema::network_key(network);
        let Some(entry) = cx.local.get(&key).map_err(Error::store("read", &key))? else { return Ok(false) };
        return Ok(validate::network(&key, &entry.value).is_ok_and(|network| !network.settings.driver.is_overlay()));
    }

    let assigned: Vec<IpAddr> = observed.iter().flat_map(|link| &link.addresses).map(|own| own.addr()).collect();
    Ok(addresses.iter().all(|address| assigned.contains(address)))
}

/// Deletes the cached snapshot on a standalone host. If the host later joined a cluster, a stale snapshot would make
/// the shared store appear restored and bring deleted networks back.
pub(crate) fn delete_snapshot(cx: &Context) -> Result<(), Error> {
    let exists = |key: &str| cx.local.get(key).map(|found| found.is_some()).map_err(Error::store("read", key));
    if !exists(COMPLETE)? && !exists(SNAPSHOT_REVISION)? && !exists(epoch_keys::KNOWN)? {
        return Ok(());
    }

    for entry in load_snapshot(cx)?.0.iter().filter(|entry| entry.key.starts_with(schema::NETWORKS)) {
        if !exists(&entry.key)?
            && let Ok(network) = validate::network(&entry.key, &entry.value)
        {
            dismantle::remove_host_access_link(cx, &network)?;
        }
    }

    let (snapshot, _) = cx.local.list(SNAPSHOT).map_err(Error::store("list", SNAPSHOT))?;
    for part in snapshot.chunks(MAX_OPERATIONS) {
        let txn = part.iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key.clone()));
        access::commit_to(&*cx.local, "delete", "the cached snapshot of the shared store", txn)?;
    }

    // Delete the markers last, so that the next startup resumes an interrupted cleanup.
    let txn = Txn::new().delete(COMPLETE).delete(SNAPSHOT_REVISION).delete(epoch_keys::KNOWN);
    access::commit_to(&*cx.local, "delete", "the cached snapshot of the shared store", txn)
}
