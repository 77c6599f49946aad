//! Deletes the shared records of this host's endpoints that no longer exist.
//!
//! An outage needs no queue for that: every listing of a network shows which records are left over. A host lists only
//! the networks that it needs, though, so an empty file in the runtime directory names each network that a restarted
//! daemon must look at. After a reboot, a [sweep](crate::registry::sweep) finds the records.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use ledger::Holder;
use model::{Endpoint, NetworkId, Timestamp};
use store::Txn;

use crate::addresses::{hints, slots};
use crate::context::Context;
use crate::registry::Registry;
use crate::schema::hint_record::Departure;
use crate::schema::{access, hint_record, validate};
use crate::{Error, schema};

fn directory(cx: &Context) -> PathBuf {
    cx.config.run_dir.join("obsolete")
}

/// Notes that `network` has a record that could not be deleted, and that the registry already lists as obsolete. A
/// failure is only logged, because `gc` finds the record too.
pub(crate) fn mark_network(cx: &Context, network: &NetworkId) {
    let directory = directory(cx);
    let written = fs::create_dir_all(&directory).and_then(|()| fs::write(directory.join(network.as_str()), ""));
    if let Err(error) = written {
        tracing::warn!(%network, %error, "failed to note that a record must be deleted");
    }
}

/// Removes the note about `network` if it has no obsolete records left.
fn unmark_if_clean(cx: &Context, network: &NetworkId) {
    let has_records = || cx.registry.lock().obsolete.values().any(|endpoint| endpoint.network == *network);
    if has_records() {
        return;
    }

    // The file is missing if a listing found the record. One that remains only widens the next first listing.
    let _ = fs::remove_file(directory(cx).join(network.as_str()));
    // A concurrent detach may have added a record, and written the note just before its removal.
    if has_records() {
        mark_network(cx, network);
    }
}

/// Returns the networks on which an earlier daemon may have left obsolete records.
pub(crate) fn marked_networks(cx: &Context) -> BTreeSet<NetworkId> {
    let Ok(files) = fs::read_dir(directory(cx)) else { return BTreeSet::new() };
    files.flatten().filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

/// Deletes all obsolete records, which frees their names. Does nothing during an outage.
pub(crate) fn delete_all(cx: &Context) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let endpoints: Vec<Endpoint> =
        registry.obsolete.values().filter(|endpoint| !may_be_running(&registry, endpoint)).cloned().collect();
    drop(registry);

    for endpoint in endpoints {
        if cx.records.outage().is_some() {
            break;
        }
        delete(cx, &endpoint)?;

        cx.registry.lock().obsolete.remove(&endpoint.id);
        unmark_if_clean(cx, &endpoint.network);
    }
    Ok(())
}

/// Returns whether the endpoint may be unknown only because its local record is invalid or lost.
fn may_be_running(registry: &Registry, endpoint: &Endpoint) -> bool {
    if registry.may_be_skipped(&endpoint.network, &endpoint.id) {
        return true;
    }
    let Some(network) = registry.networks.get(&endpoint.network) else { return false };
    schema::claim_keys(network, endpoint).iter().any(|key| slots::may_have_unknown_user(registry, key))
}

/// Deletes an endpoint's record and name, if they exist. Several threads may do so at once.
pub(crate) fn delete(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let failed = || cx.records.failed("delete the record of container", endpoint.display_name());
    while let Some(record) = cx.store.get(&schema::endpoint_key(endpoint)).map_err(failed())? {
        let stored = validate::endpoint(&record.key, &record.value).unwrap_or_else(|_| endpoint.clone());
        let txn = access::delete_stored_endpoint(&*cx.store, Txn::new(), &stored, &record).map_err(failed())?;
        let departure = departure(&cx.registry.lock(), endpoint, cx.config.clock.now());

        let committed = cx.store.commit(hint_record::add(txn, &endpoint.network, departure.as_ref()));
        if access::unless_conflict(committed).map_err(failed())?.is_some() {
            if let Some(departure) = departure {
                hints::remember(&mut cx.registry.lock(), &endpoint.network, departure);
            }
            break;
        }
    }
    Ok(())
}

/// Returns the hint for other hosts, if the endpoint's container was the last to use its address.
fn departure(registry: &Registry, endpoint: &Endpoint, now: Timestamp) -> Option<Departure> {
    let network = registry.networks.get(&endpoint.network)?;
    let key = schema::claim_key(network, endpoint.ep_iface.addresses().next()?.addr());
    let last = &registry.ledger().history(&key)?.tenancies().last()?.assignment;
    if !last.holder.is_same(&Holder::of(endpoint)) {
        return None;
    }

    let mut departure = hints::departure(registry, network, endpoint, now)?;
    departure.assignment.is_service = last.is_service;
    Some(departure)
}
