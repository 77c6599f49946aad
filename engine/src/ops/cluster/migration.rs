//! Loads this host's own records, and migrates them when the host joins or leaves a cluster.

use crate::context::Context;
use crate::managers::host_access::addresses::keep_own_shim;
use crate::persist::handoff_stage;
use crate::place::place;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::{COMPLETE, VIEW_REVISION, forget_own, keep_own};
use crate::schema::access::{commit_to, merged_record};
use crate::schema::{VIEW, host_addresses, validate};
use crate::system::now;
use crate::{Error, schema};
use kernel::Netns;
use model::{Attachment, Endpoint, EndpointId, ErrorCode, Network, NetworkId};
use plan::LinkTag;
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::{Entry, MAX_OPERATIONS, Txn};

/// The entries of the last view, and the shared store's revision at that time; 0 if there is none.
pub(super) fn last_view(cx: &Context) -> Result<(Vec<Entry>, u64), Error> {
    let kept = cx.local.get(VIEW_REVISION).map_err(Error::store("read", VIEW_REVISION))?;
    let kept = kept.and_then(|e| String::from_utf8(e.value).ok()).and_then(|text| text.parse().ok());
    let (entries, _) = cx.local.list(VIEW).map_err(Error::store("list", VIEW))?;
    // The revisions of the host's own store mean nothing here.
    let bare = |e: Entry| Entry { key: e.key[VIEW.len()..].to_owned(), revision: 0, ..e };
    Ok((entries.into_iter().map(bare).collect(), kept.unwrap_or_default()))
}

/// This host's own records.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnRecords {
    pub(crate) endpoints: BTreeMap<EndpointId, Endpoint>,
    /// Its addresses on networks with `host_access`.
    pub(crate) shims: BTreeMap<NetworkId, Vec<IpAddr>>,
}

/// At the start: what this host knows of itself, out of the last view.
pub(super) fn load_own_records(cx: &Context, cluster: &ClusterRecords, view: &[Entry]) -> Result<OwnRecords, Error> {
    let mut own = OwnRecords::default();
    for entry in view {
        if let Some((network, _)) = host_addresses::parse_key(&entry.key).filter(|(_, host)| *host == cx.this_host.id) {
            own.shims.extend(host_addresses::addresses(&entry.key, &entry.value).ok().map(|all| (network, all)));
        }
    }
    own.endpoints = endpoints_among(cx, view);
    let complete = cx.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_some();
    if !complete {
        take_earlier_records(cx, cluster, &mut own)?;
    }
    own.endpoints.retain(|id, _| !cx.registry.lock().quarantine.has_handoff(id));
    Ok(own)
}

fn endpoints_among(cx: &Context, entries: &[Entry]) -> BTreeMap<EndpointId, Endpoint> {
    let read = |entry: &Entry| schema::read::<Endpoint>(&entry.key, &entry.value).ok();
    let is_valid = |entry: &&Entry| validate::endpoint(&entry.key, &entry.value).is_ok();
    let endpoints = entries.iter().filter(|e| e.key.starts_with(schema::ENDPOINTS)).filter(is_valid).filter_map(read);
    endpoints.filter(|e| e.host == cx.this_host.id).map(|e| (e.id.clone(), e)).collect()
}

/// The first start with a shared store, or with this version: earlier records count as far as the kernel has what
/// they tell of. Nothing is made by them that is not there.
fn take_earlier_records(cx: &Context, cluster: &ClusterRecords, own: &mut OwnRecords) -> Result<(), Error> {
    let (alone, _) = cx.local.list(schema::ENDPOINTS).map_err(Error::store("list", schema::ENDPOINTS))?;
    let alone = endpoints_among(cx, &alone);
    refuse_to_forget(cx, alone.values().filter(|endpoint| has_link(cx, endpoint)).collect())?;
    for (id, endpoint) in alone {
        own.endpoints.entry(id).or_insert(endpoint);
    }
    // On a store of its own its addresses stand in the networks' records.
    for entry in cx.local.list(schema::NETWORKS).map_err(Error::store("list", schema::NETWORKS))?.0 {
        let Ok(Network { id, host_access_addresses: shim, .. }) = schema::read(&entry.key, &entry.value) else {
            continue;
        };
        if !shim.is_empty() && !own.shims.contains_key(&id) {
            keep_own_shim(cx, &id, Some(&shim))?;
            own.shims.insert(id, shim);
        }
    }
    let (kept, refused): (Vec<_>, Vec<_>) =
        std::mem::take(&mut own.endpoints).into_values().partition(|endpoint| has_link(cx, endpoint));
    let mut last = None;
    for endpoint in refused {
        tracing::warn!(
            endpoint = %endpoint.name, path = %endpoint.attachment.path.display(),
            "not migrating endpoint because its interface is missing"
        );
        last = Some(forget_own(cluster, &endpoint));
    }
    for endpoint in kept {
        last = Some(keep_own(cluster, &endpoint));
        own.endpoints.insert(endpoint.id.clone(), endpoint);
    }
    for (network, addresses) in std::mem::take(&mut own.shims) {
        match has_shim(cx, &network, &addresses)? {
            true => drop(own.shims.insert(network, addresses)),
            false => keep_own_shim(cx, &network, None)?,
        }
    }
    last.map_or(Ok(()), |last| last.wait().map(drop)).map_err(Error::store("save", "the local endpoints"))?;
    commit_to(&*cx.local, "save", "the local endpoints", Txn::new().put(COMPLETE, now().0.to_string()))
}

/// Refuses to start on a store that does not have what runs here by this host's own records: its endpoints would be
/// in no record, and their addresses another's soon.
fn refuse_to_forget(cx: &Context, running: Vec<&Endpoint>) -> Result<(), Error> {
    if running.is_empty() {
        return Ok(());
    }
    let (there, _) = cx.store.list(schema::ENDPOINTS).map_err(Error::store("list", "the local endpoints"))?;
    let unknown = |endpoint: &&&Endpoint| !there.iter().any(|entry| entry.key == schema::endpoint_key(endpoint));
    let unknown: Vec<&str> = running.iter().filter(unknown).map(|endpoint| endpoint.name.as_str()).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(Error::Conflict(
        ErrorCode::StoreConflict,
        format!(
            "{} has no record of endpoints that are attached on this host ({}); hint: restart the daemon with its \
             previous store, then either migrate the records with `trunkline store export` and `trunkline store \
             import`, or stop those containers",
            cx.this_host.store_name,
            unknown.join(", ")
        ),
    ))
}

/// For a host that goes back from a shared store to its own. The last view of the shared one has the endpoints that
/// are attached here. If the host's own store lacks one of them, the daemon does not start. Records of the shared
/// store do not say where links are, so that those which were carried over get it from the view.
pub(crate) fn return_to_own_store(cx: &Context) -> Result<(), Error> {
    if cx.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_none() {
        return Ok(());
    }
    let attached = endpoints_among(cx, &last_view(cx)?.0);
    refuse_to_forget(cx, attached.values().filter(|endpoint| has_link(cx, endpoint)).collect())?;
    for endpoint in attached.values() {
        let key = schema::endpoint_key(endpoint);
        let Some(carried) = cx.local.get(&key).map_err(Error::store("read", &key))? else { continue };
        let carried = schema::read::<Endpoint>(&key, &carried.value).ok();
        if carried.is_none_or(|carried| carried.attachment == Attachment::remote()) {
            let txn = Txn::new().put(key.clone(), merged_record(&*cx.local, &key, endpoint));
            commit_to(&*cx.local, "save endpoint", &endpoint.name, txn)?;
        }
    }
    Ok(())
}

/// Whether an endpoint has its link where its record says, or had it in a namespace that is gone.
fn has_link(cx: &Context, endpoint: &Endpoint) -> bool {
    if handoff_stage(cx, &endpoint.id).is_some() {
        // Docker's: where it is stands in a record of its own, which no other host writes.
        return true;
    }
    match place(&endpoint.attachment) {
        Netns::Sandbox(sandbox) if sandbox.id != cx.this_host.namespace => {
            let tag = LinkTag::of(endpoint.id.as_str());
            match cx.kernel.observe(&Netns::Sandbox(sandbox), Some(&[tag])) {
                Ok(seen) => !seen.is_empty(),
                Err(error) => error.is_namespace_gone(),
            }
        }
        _ => false,
    }
}

fn has_shim(cx: &Context, network: &NetworkId, addresses: &[IpAddr]) -> Result<bool, Error> {
    let seen = cx.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(network)]));
    let seen = seen.map_err(Error::kernel("inspect", "host interfaces"))?;
    let has = |address: &IpAddr| seen.iter().flat_map(|link| &link.addresses).any(|a| a.addr() == *address);
    Ok(addresses.iter().all(has))
}

/// With a store of its own again the host writes no view. What is in there will be old: the next shared store would
/// be measured by it, count as an older copy, and get networks back that were removed meanwhile.
pub(crate) fn forget_view(cx: &Context) -> Result<(), Error> {
    let sandbox_exists = |key: &str| cx.local.get(key).map(|found| found.is_some()).map_err(Error::store("read", key));
    if !sandbox_exists(COMPLETE)? && !sandbox_exists(VIEW_REVISION)? {
        return Ok(());
    }
    let (view, _) = cx.local.list(VIEW).map_err(Error::store("list", VIEW))?;
    for part in view.chunks(MAX_OPERATIONS) {
        let txn = part.iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key.clone()));
        commit_to(&*cx.local, "delete", "the cached snapshot of the shared store", txn)?;
    }
    // Last: until then the next start does all of this again.
    let txn = Txn::new().delete(COMPLETE).delete(VIEW_REVISION);
    commit_to(&*cx.local, "delete", "the cached snapshot of the shared store", txn)
}
