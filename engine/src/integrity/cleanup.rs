//! Repairs or removes invalid records. Runs only on the operator's request, never in the periodic audit.

use crate::cluster::outbox;
use crate::cluster::own_records::VIEW;
use crate::driver::advertised;
use crate::integrity::scan::{self, InvalidRecord};
use crate::integrity::validate::{kind, subject};
use crate::records::{believed, host_addresses};
use crate::state::apply::network_id;
use crate::{Engine, Error, records};
use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, EndpointId, Network};
use plan::{LinkTag, Op};
use serde_json::Value;
use std::collections::BTreeMap;
use store::{Change, Entry, Store, Txn};

const IN_USE: &str = ": kept because containers may depend on it; hint: stop them, then run `trunkline gc` again";
const HOST_DOWN: &str = ": kept because it may belong to an unreachable host; hint: start or remove that host first";
const NEWER: &str = ": kept because a newer version wrote it; hint: upgrade Trunkline on this host";

/// Rewrites each invalid record whose correct value is known, and removes the others unless they are in use.
pub(crate) fn collect(engine: &Engine, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let invalid = scan::all(engine)?;
    // Without the shared store there is no telling what is in use.
    if invalid.is_empty() || engine.away().is_some() || engine.state().sync.first_pending {
        return Ok(Vec::new());
    }
    engine.refresh_unknown_links();
    let mut entries = scan::entries(engine.store.as_ref())?;
    let known = known_values(engine, &entries);
    let mut done = Vec::new();
    // Keys are sorted, so endpoints are removed before their network.
    for record in invalid {
        let Entry { key, revision, .. } = &record.entry;
        let store = if record.shared { engine.store.as_ref() } else { engine.local.as_ref() };
        let in_main_store = record.shared == engine.is_shared();
        let txn = Txn::new().unchanged(key.clone(), *revision);
        let (txn, outcome) = if is_newer(&record.entry) {
            (None, NEWER)
        } else if let Some(value) = known.get(key).filter(|_| in_main_store) {
            (Some(txn.put(key.clone(), value.clone())), ": repaired")
        } else if let Some(reason) = reason_to_keep(engine, &record, &entries) {
            (None, reason)
        } else {
            if in_main_store {
                entries.retain(|entry| entry.key != *key);
                if !dry_run {
                    remove_dependents(engine, key, &entries)?;
                }
            }
            (Some(txn.delete(key.clone())), ": removed")
        };
        if let Some(txn) = txn.filter(|_| !dry_run) {
            commit(store, txn)?;
        }
        done.push(record.finding(outcome));
    }
    scan::embedded(engine)?;
    Ok(done)
}

/// Commits a conditional change. A conflict means that the record was already replaced or removed.
fn commit(store: &dyn Store, txn: Txn) -> Result<(), Error> {
    match store.commit(txn) {
        Err(error) if !error.is_conflict() => Err(Error::store("clean up", "an invalid record")(error)),
        _ => Ok(()),
    }
}

fn is_newer(entry: &Entry) -> bool {
    let supported = match kind(&entry.key) {
        records::NETWORKS => Network::SCHEMA,
        records::ENDPOINTS => Endpoint::SCHEMA,
        _ => return false,
    };
    let is_unsupported = |feature: &Value| feature.as_str().is_some_and(|name| !Network::SUPPORTED.contains(&name));
    serde_json::from_slice::<Value>(&entry.value).is_ok_and(|record| {
        record.get("schema").and_then(Value::as_u64).is_some_and(|schema| schema > supported.into())
            || record.get("requires").and_then(Value::as_array).is_some_and(|all| all.iter().any(is_unsupported))
    })
}

/// Rebuilds the records of loaded networks and their endpoints, including names and claims.
fn known_values(engine: &Engine, entries: &[Entry]) -> BTreeMap<String, Vec<u8>> {
    let stored = entries.iter().filter(|entry| engine.is_shared() && kind(&entry.key) == records::ENDPOINTS);
    let stored: Vec<_> = stored.filter_map(|entry| believed::endpoint(&entry.key, &entry.value).ok()).collect();
    let (state, host) = (engine.state(), &engine.this_host.id);
    let mut txns: Vec<_> = state.ready_networks().map(|network| records::put_network(network, None)).collect();
    for endpoint in stored.iter().chain(state.remote.values()).chain(state.endpoints.values()) {
        let network = state.networks.get(&endpoint.network);
        txns.extend(network.map(|network| records::put_endpoint(network, &engine.stored_endpoint(endpoint), None)));
    }
    let mut values = BTreeMap::new();
    for change in txns.into_iter().flat_map(|txn| txn.changes) {
        if let Change::Put { key, value, .. } = change {
            values.insert(key, value);
        }
    }
    for (id, addresses) in &state.addresses.shims {
        let Some(network) = state.networks.get(id) else { continue };
        values.insert(host_addresses::key(id, host), host_addresses::record(addresses));
        for address in addresses {
            values.insert(records::claim_key(network, *address), host_addresses::owner(id, host).into_bytes());
        }
    }
    values
}

fn reason_to_keep(engine: &Engine, record: &InvalidRecord, entries: &[Entry]) -> Option<&'static str> {
    let key = record.entry.key.trim_start_matches(VIEW);
    let (state, subject) = (engine.state(), subject(key));
    let unknown = &state.unknown_links.links;
    let in_use = match kind(key) {
        records::NETWORKS => {
            let endpoints = format!("{}{subject}/", records::ENDPOINTS);
            entries.iter().any(|entry| entry.key.starts_with(&endpoints))
        }
        records::PARENTS => state.networks.values().any(|network| {
            network.parent.as_ref().is_some_and(|parent| parent.as_str() == subject)
                && !state.endpoints.on(&network.id).is_empty()
        }),
        // The key does not name the endpoint that took over the IP addresses.
        outbox::PREFIX => !unknown.is_empty(),
        _ => subject.parse::<EndpointId>().is_ok_and(|id| {
            state.endpoints.contains_key(&id) || unknown.iter().any(|link| link.tag == LinkTag::of(id.as_str()))
        }),
    };
    // A running host writes its own records again when they are deleted. An unreachable one cannot.
    let owner_may_be_down = record.shared
        && matches!(kind(key), records::ENDPOINTS | records::SHIMS)
        && state.hosts.values().any(|host| host.missing_since.is_some() && host.host.id != engine.this_host.id);
    in_use.then_some(IN_USE).or(owner_may_be_down.then_some(HOST_DOWN))
}

/// Removes the names, claims, leases and host interface of a network or endpoint whose record is being removed.
fn remove_dependents(engine: &Engine, key: &str, entries: &[Entry]) -> Result<(), Error> {
    let id = subject(key);
    // A stray key can end in the ID of an object that has a valid record elsewhere.
    let is_object = |key: &str| matches!(kind(key), records::NETWORKS | records::ENDPOINTS) && subject(key) == id;
    if !is_object(key) || entries.iter().any(|entry| is_object(&entry.key)) {
        return Ok(());
    }
    for entry in entries {
        let is_dependent = match kind(&entry.key) {
            // Left for a later audit, so that the owner has time to write its record again.
            records::CLAIMS if engine.is_shared() => false,
            records::CLAIMS | records::VNIS | "network-name/" | "endpoint-name/" => {
                String::from_utf8_lossy(&entry.value).rsplit(' ').next() == Some(id)
            }
            records::SHIMS => entry.key.split('/').nth(1) == Some(id),
            crate::driver::dhcp::LEASES | advertised::LEASES => subject(&entry.key) == id,
            _ => false,
        };
        if is_dependent {
            let txn = Txn::new().unchanged(entry.key.clone(), entry.revision).delete(entry.key.clone());
            commit(engine.store.as_ref(), txn)?;
            engine.state().addresses.forget_others_claim(&entry.key);
        }
    }
    // A key in a shared store is untrusted, and must not select a host interface for deletion.
    if let Some(network) = network_id(key).filter(|_| !engine.is_shared()) {
        let removed = engine.kernel.apply(&Netns::Host, plan::host_access_tag(&network), &[Op::DelLink]);
        removed.map_err(Error::kernel("remove the host interface of network", network.short()))?;
    }
    Ok(())
}
