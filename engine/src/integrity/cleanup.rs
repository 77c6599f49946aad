//! Repairs or removes invalid records. Runs only on the operator's request, never in the periodic audit.

use std::collections::BTreeMap;

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, EndpointId, Network};
use plan::{LinkTag, Op};
use serde_json::Value;
use store::{Change, Entry, Store, Txn};

use crate::addresses::claims;
use crate::context::Context;
use crate::endpoints::orphans;
use crate::integrity::scan;
use crate::integrity::scan::InvalidRecord;
use crate::managers::dhcp::lease_keys;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::schema::{SNAPSHOT, access, host_addresses, ownership, validate};
use crate::{Error, integrity, schema};

const IN_USE: &str = ": kept because containers may depend on it; hint: stop them, then run `trunkline gc` again";
const HOST_DOWN: &str = ": kept because it may belong to an unreachable host; hint: start or remove that host first";
const POLICIES: &str = ": kept because removing it would end all isolation; hint: run `trunkline policy apply -f FILE`";
const NEWER: &str = ": kept because a newer version wrote it; hint: upgrade Trunkline on this host";

/// Rewrites each invalid record whose correct value is known, and removes the others unless they are in use.
pub(crate) fn collect_invalid(cx: &Context, managers: &Managers, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let invalid = scan::scan_all(cx)?;
    // The shared store is needed to determine which records are in use.
    if invalid.is_empty() || cx.records.outage().is_some() || cx.registry.lock().sync.first_pending() {
        return Ok(Vec::new());
    }

    orphans::refresh_unknown_links(cx);
    let mut entries = scan::entries(cx.store.as_ref())?;
    let untrusted = cx.records.untrusted_entries()?;
    let known = known_values(cx, managers, &untrusted);

    let mut done = Vec::new();
    // Keys are sorted, so endpoints are removed before their network.
    for record in invalid {
        let Entry { key, revision, .. } = &record.entry;
        let store = if record.shared { cx.store.as_ref() } else { cx.local.as_ref() };
        let in_main_store = std::ptr::addr_eq(store, cx.store.as_ref());
        let txn = Txn::new().unchanged(key.clone(), *revision);

        if is_newer(&record.entry) {
            done.push(record.finding(NEWER));
        } else if key == schema::POLICY {
            done.push(record.finding(POLICIES));
        } else if in_main_store && let Some(value) = known.get(key) {
            if !dry_run {
                commit(store, txn.put(key.clone(), value.clone()))?;
            }
            done.push(record.finding(": repaired"));
        } else if let Some(reason) = reason_to_keep(cx, &record, &entries) {
            done.push(record.finding(reason));
        } else {
            if in_main_store {
                entries.retain(|entry| entry.key != *key);
            }
            if !dry_run {
                if in_main_store {
                    remove_dependents(cx, &record, &entries)?;
                }
                commit(store, txn.delete(key.clone()))?;
            }
            done.push(record.finding(": removed"));
        }

        if in_main_store && key.starts_with(schema::CLAIMS) {
            claims::refresh(cx, key)?;
        }
    }

    scan::scan_embedded(cx)?;
    Ok(done)
}

/// Commits a conditional change. A conflict means that the record was already replaced or removed.
fn commit(store: &dyn Store, txn: Txn) -> Result<(), Error> {
    access::unless_conflict(store.commit(txn)).map(drop).map_err(Error::store("clean up", "an invalid record"))
}

fn is_newer(entry: &Entry) -> bool {
    let supported = match integrity::validity::kind(&entry.key) {
        schema::NETWORKS => Network::SCHEMA,
        schema::ENDPOINTS => Endpoint::SCHEMA,
        _ => return false,
    };
    let Ok(record) = serde_json::from_slice::<Value>(&entry.value) else { return false };

    if record.get("schema").and_then(Value::as_u64).is_some_and(|schema| schema > supported.into()) {
        return true;
    }
    let Some(features) = record.get("requires").and_then(Value::as_array) else { return false };
    features.iter().filter_map(Value::as_str).any(|feature| !model::option::is_known(feature))
}

/// Rebuilds the records of loaded networks and their endpoints, including names and claims.
fn known_values(cx: &Context, managers: &Managers, entries: &[Entry]) -> BTreeMap<String, Vec<u8>> {
    let stored = entries.iter().filter(|entry| integrity::validity::kind(&entry.key) == schema::ENDPOINTS);
    let stored: Vec<_> = stored.filter_map(|entry| validate::endpoint(&entry.key, &entry.value).ok()).collect();

    let registry = cx.registry.lock();
    let host = &cx.this_host.id;
    let mut txns: Vec<_> = registry.ready_networks().map(|network| schema::put_network(network, None)).collect();
    for endpoint in stored.iter().chain(registry.remote.values()).chain(registry.endpoints.values()) {
        if let Some(network) = registry.networks.get(&endpoint.network) {
            txns.push(schema::put_endpoint(network, &cx.records.stored_form(endpoint), None));
        }
    }

    let mut values = BTreeMap::new();
    for change in txns.into_iter().flat_map(|txn| txn.changes) {
        if let Change::Put { key, value, .. } = change {
            values.insert(key, value);
        }
    }

    for (id, addresses) in &managers.host_access.records() {
        let Some(network) = registry.networks.get(id) else { continue };
        values.insert(host_addresses::key(id, host), host_addresses::record(addresses));
        for address in addresses {
            values.insert(schema::claim_key(network, *address), host_addresses::owner(id, host));
        }
    }
    values
}

fn reason_to_keep(cx: &Context, record: &InvalidRecord, entries: &[Entry]) -> Option<&'static str> {
    let key = record.entry.key.trim_start_matches(SNAPSHOT);
    let registry = cx.registry.lock();
    let subject = integrity::validity::subject(key);
    let in_use = match integrity::validity::kind(key) {
        schema::NETWORKS => {
            let endpoints = format!("{}{subject}/", schema::ENDPOINTS);
            entries.iter().any(|entry| entry.key.starts_with(&endpoints))
        }
        schema::PARENTS => is_parent_in_use(&registry, subject),
        _ => is_endpoint_in_use(&registry, subject),
    };
    if in_use {
        return Some(IN_USE);
    }

    // A running host writes its own records again when they are deleted. An unreachable one cannot.
    let owner_may_be_down = record.shared
        && matches!(integrity::validity::kind(key), schema::ENDPOINTS | schema::HOST_ACCESS)
        && registry.hosts.values().any(|host| host.missing_since.is_some() && host.host.id != cx.this_host.id);
    owner_may_be_down.then_some(HOST_DOWN)
}

fn is_parent_in_use(registry: &Registry, name: &str) -> bool {
    registry.networks.values().any(|network| {
        let parent = network.parent.as_ref().map(|parent| parent.as_str());
        parent == Some(name) && registry.endpoints.count_on(&network.id) > 0
    })
}

/// Returns whether the endpoint `id` is registered, or has an interface without a record.
fn is_endpoint_in_use(registry: &Registry, id: &str) -> bool {
    let Ok(id) = id.parse::<EndpointId>() else { return false };
    let tag = LinkTag::of(id.as_str());
    registry.endpoints.contains_key(&id) || registry.orphans.links().iter().any(|link| link.tag == tag)
}

/// Removes the names, leases and host interface of a network or endpoint whose record is being removed.
fn remove_dependents(cx: &Context, record: &InvalidRecord, entries: &[Entry]) -> Result<(), Error> {
    let key = record.entry.key.as_str();
    let id = integrity::validity::subject(key);
    // A stray key can end in the ID of an object that has a valid record elsewhere.
    if !is_record_of(key, id) || entries.iter().any(|entry| is_record_of(&entry.key, id)) {
        return Ok(());
    }

    for entry in entries {
        let is_dependent = match integrity::validity::kind(&entry.key) {
            schema::VNIS | schema::NETWORK_NAMES | "endpoint-name/" | ownership::MACS => {
                String::from_utf8_lossy(&entry.value).rsplit(' ').next() == Some(id)
            }
            schema::HOST_ACCESS => entry.key.split('/').nth(1) == Some(id),
            kind if lease_keys::is_lease_key(kind) => integrity::validity::subject(&entry.key) == id,
            _ => false,
        };
        if is_dependent {
            let txn = Txn::new().unchanged(entry.key.clone(), entry.revision).delete(entry.key.clone());
            commit(cx.store.as_ref(), txn)?;
        }
    }

    // A key in a shared store is untrusted, and must not select a host interface for deletion.
    if !record.shared
        && let Some(network) = schema::keys::network_id(key)
    {
        let removed = cx.kernel.apply(&Netns::Host, plan::host_access_tag(&network), &[Op::DelLink]);
        removed.map_err(Error::kernel("remove the host interface of network", network.short()))?;
    }
    Ok(())
}

/// Returns whether `key` is that of the network or endpoint `id`.
fn is_record_of(key: &str, id: &str) -> bool {
    matches!(integrity::validity::kind(key), schema::NETWORKS | schema::ENDPOINTS)
        && integrity::validity::subject(key) == id
}
