//! Brings a standalone host's store up to date with its running containers, after it was restored or recovered.
//!
//! A backup has the endpoints that existed when it was made, and a container gets a new endpoint at every start. The
//! daemon therefore keeps a copy of the store in its runtime directory, which lasts as long as the containers do. The
//! copy can be outdated too, so its records are used only for interfaces that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;

use kernel::Netns;
use model::{Endpoint, EndpointId, HostId, Network};
use plan::LinkTag;
use store::{Entry, Txn};

use crate::context::Context;
use crate::endpoints::detach;
use crate::interfaces::namespaces;
use crate::managers::set::Managers;
use crate::registry::networks;
use crate::schema::claim_record::Claim;
use crate::schema::hint_record::PREVIOUS_ASSIGNMENTS;
use crate::schema::{access, claim_record, host_addresses, validate};
use crate::{Error, persist, schema};

/// The name of the copy in the runtime directory. It has the format of [`store::transfer`].
pub const STORE_COPY: &str = "store-copy.jsonl";

/// The keys and values of a store.
type Records = BTreeMap<String, Vec<u8>>;

/// Returns whether the snapshots of a cluster host's embedded store may contain `key`.
///
/// They omit the cache of the shared store and the kept addresses, because outdated ones would be false proof that the
/// host may use an address without the shared store.
pub fn is_in_cluster_snapshot(key: &str) -> bool {
    !key.starts_with(schema::SNAPSHOT.trim_end_matches('/')) && !key.starts_with(claim_record::RECORDS)
}

/// Returns the keys of the `entries` that describe containers which are not running: the previous users of addresses,
/// and the claims that are kept for them. A host collects thousands of these, so a snapshot must not rewrite them.
pub fn history_keys(entries: &[Entry]) -> BTreeSet<String> {
    let mut in_use = BTreeSet::new();
    for entry in entries.iter().filter(|entry| entry.key.starts_with(schema::ENDPOINTS)) {
        if let Ok(endpoint) = schema::read::<Endpoint>(&entry.key, &entry.value) {
            in_use.extend(endpoint.ep_iface.addresses().map(|address| address.addr()));
        }
    }

    let mut keys = BTreeSet::new();
    for Entry { key, value, .. } in entries {
        let is_unused_claim = schema::parse_claim(key).is_some_and(|address| !in_use.contains(&address))
            && Claim::read(value).is_some_and(|claim| claim.host_access.is_none());
        if is_unused_claim || key.starts_with(claim_record::RECORDS) || key.starts_with(PREVIOUS_ASSIGNMENTS) {
            keys.insert(key.clone());
        }
    }
    keys
}

/// Writes the records of the running endpoints that the store lacks. Call this before loading the registry.
pub(crate) fn adopt_running_endpoints(cx: &Context) -> Result<(), Error> {
    let Ok(file) = File::open(cx.config.run_dir.join(STORE_COPY)) else { return Ok(()) };
    let Ok(copy) = store::transfer::read(BufReader::new(file)) else { return Ok(()) };
    let (entries, _) = cx.local.list("").map_err(Error::store("list", "the store"))?;
    let mut stored: Records = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();

    let mut missing = endpoints(&copy);
    missing.retain(|(_, endpoint)| {
        let keys = [schema::endpoint_key(endpoint), format!("{}{}/", schema::HANDOFFS, endpoint.id)];
        keys.iter().any(|key| copy.contains_key(key) && !stored.contains_key(key))
    });
    if missing.is_empty() {
        return Ok(());
    }

    let running = running_tags(cx)?;
    let recorded = endpoints(&stored);
    for (_, endpoint) in missing.iter().filter(|(_, endpoint)| running.contains(&tag(&endpoint.id))) {
        let Some(network) = usable_network(&stored, &copy, endpoint, &cx.this_host.id) else { continue };
        let outdated: Vec<&Endpoint> = recorded
            .iter()
            .filter(|(its_network, other)| conflicts((&network, endpoint), (its_network, other)))
            .map(|(_, other)| other)
            .collect();
        if outdated.iter().any(|other| running.contains(&tag(&other.id))) {
            continue;
        }

        let name = endpoint.display_name();
        let displaced = displaced_host_access(&stored, &network, endpoint, &cx.this_host.id);
        let txn = adoption(&stored, &copy, &network, endpoint, &outdated, &displaced);
        match access::commit_to(&*cx.local, "restore the record of container", &name, txn) {
            Ok(()) => {
                stored.retain(|key, _| !displaced.contains(key));
                tracing::info!(endpoint = %name, "restored the record of a running container");
            }
            // The interface is then treated like any other that has no record.
            Err(error) => tracing::warn!(%error, "failed to adopt a running container"),
        }
    }
    Ok(())
}

/// Detaches the Docker endpoints that an import has brought back after their containers stopped.
///
/// An export lacks their handoff records, so they would be mistaken for endpoints in the host's own namespace.
pub(crate) fn detach_imported_endpoints(cx: &Context, managers: &Managers) -> Result<(), Error> {
    let mut imported = Vec::new();
    for endpoint in cx.registry.lock().endpoints.values() {
        if endpoint.is_docker() && namespaces::netns_of(&endpoint.attachment) == Netns::Host {
            imported.push(endpoint.id.clone());
        }
    }
    imported.retain(|id| persist::handoff_stage(cx, id).is_none());
    if imported.is_empty() {
        return Ok(());
    }

    let running = running_tags(cx)?;
    for id in imported.iter().filter(|id| !running.contains(&tag(id))) {
        if let Err(error) = detach::lock_and_detach(cx, managers, id) {
            tracing::warn!(%error, "failed to remove the record of a stopped container; will retry");
        }
    }
    Ok(())
}

/// Returns the valid endpoints in `records`, each with its network.
fn endpoints(records: &Records) -> Vec<(Network, Endpoint)> {
    let mut found = Vec::new();
    for (key, value) in records.iter().filter(|(key, _)| key.starts_with(schema::ENDPOINTS)) {
        if validate::endpoint(key, value).is_ok()
            && let Ok(endpoint) = schema::read::<Endpoint>(key, value)
            && let Some(network) = network_of(records, &endpoint)
        {
            found.push((network, endpoint));
        }
    }
    found
}

fn network_of(records: &Records, endpoint: &Endpoint) -> Option<Network> {
    let key = schema::network_key(&endpoint.network);
    networks::load_record(&key, records.get(&key)?).ok()
}

/// Returns the stored network of `endpoint`, if the store has everything else that the endpoint depends on.
fn usable_network(stored: &Records, copy: &Records, endpoint: &Endpoint, host: &HostId) -> Option<Network> {
    let network = network_of(stored, endpoint)?;
    let has_subnets = endpoint.ep_iface.addresses().all(|address| network.subnet_of(address.addr()).is_some());
    let sandbox = endpoint.attachment.sandbox.as_ref();
    let has_sandbox = sandbox.is_none_or(|id| stored.contains_key(&format!("{}{id}/", schema::SANDBOXES)));

    // A claim with another value has another kind of owner. Only this host's own address gives way.
    let own = host_addresses::owner(&network.id, host);
    let is_other_claim =
        |key: &String| stored.get(key).is_some_and(|claim| *claim != own && copy.get(key) != Some(claim));
    let is_claimed = schema::claim_keys(&network, endpoint).iter().any(is_other_claim);
    if has_subnets && has_sandbox && !is_claimed { Some(network) } else { None }
}

/// Returns the keys of the host's host-access record and claims, if it claims an address that `endpoint` uses.
fn displaced_host_access(stored: &Records, network: &Network, endpoint: &Endpoint, host: &HostId) -> Vec<String> {
    let own = host_addresses::owner(&network.id, host);
    if !schema::claim_keys(network, endpoint).iter().any(|key| stored.get(key) == Some(&own)) {
        return Vec::new();
    }

    let claims = stored.iter().filter(|(key, value)| key.starts_with(schema::CLAIMS) && **value == own);
    claims.map(|(key, _)| key.clone()).chain([host_addresses::key(&network.id, host)]).collect()
}

/// Returns whether two different endpoints have a name or an address that only one can have.
fn conflicts((a_network, a): (&Network, &Endpoint), (b_network, b): (&Network, &Endpoint)) -> bool {
    let unique_keys = |network, endpoint| {
        [schema::claim_keys(network, endpoint), schema::endpoint_index_keys(network, endpoint)].concat()
    };
    let b_keys = unique_keys(b_network, b);

    a.id != b.id
        && (unique_keys(a_network, a).iter().any(|key| b_keys.contains(key))
            || a.egress.iter().any(|address| b.egress.contains(address))
            || (a.owner.is_some() && a.owner == b.owner && a.network == b.network))
}

/// Builds the transaction that replaces the records of the `outdated` endpoints with those of `endpoint`, and
/// deletes the `displaced` keys.
fn adoption(
    stored: &Records,
    copy: &Records,
    network: &Network,
    endpoint: &Endpoint,
    outdated: &[&Endpoint],
    displaced: &[String],
) -> Txn {
    let claims = schema::claim_keys(network, endpoint);
    let mut txn = Txn::new();
    let mut written = BTreeSet::new();
    for (key, value) in copy {
        if claims.contains(key) || belongs_to(key, value, &endpoint.id) {
            txn = txn.put(key, value.clone());
            written.insert(key);
        }
    }

    for (key, value) in stored {
        let is_obsolete = displaced.contains(key) || outdated.iter().any(|other| belongs_to(key, value, &other.id));
        if is_obsolete && !written.contains(key) {
            txn = txn.delete(key);
        }
    }
    txn
}

/// Returns whether a record is one of an endpoint's own, such as its lease, or an index entry that points to it.
fn belongs_to(key: &str, value: &[u8], id: &EndpointId) -> bool {
    key.split('/').any(|segment| segment == id.as_str()) || value == id.as_str().as_bytes()
}

fn tag(id: &EndpointId) -> u32 {
    LinkTag::of(id.as_str()).0
}

/// Returns the tags of the interfaces in all sandboxes.
fn running_tags(cx: &Context) -> Result<BTreeSet<u32>, Error> {
    let mut tags = BTreeSet::new();
    for sandbox in cx.kernel.sandboxes().map_err(Error::kernel("list", "network namespaces"))? {
        // The namespace may have been deleted since it was listed.
        let links = cx.kernel.observe(&Netns::Sandbox(sandbox), None).unwrap_or_default();
        tags.extend(links.iter().map(|link| link.info.group));
    }
    Ok(tags)
}
