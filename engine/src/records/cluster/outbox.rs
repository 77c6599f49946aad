//! What the shared store has not received yet: endpoints of this host that left while it was unreachable, and endpoints
//! that have their addresses since. Kept in the host's own store until the shared one has it.
//!
//! An address whose endpoint left stays claimed for this host until then, so it can be used again here, and nowhere
//! else: that is the one case in which an attach is safe without the store.
//!
//! Each entry is sent by itself, in any order, and containers that were made anew have each other's old names and
//! addresses. So a name is taken from whichever departed endpoint has it, and a departed endpoint takes only away what
//! is still its own.

use crate::records::Detach;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::{forget_own, keep_own, stored_endpoint};
use crate::records::cluster::outage::{store_failed, store_outage};
use crate::records::cluster::restore::record_lost;
use crate::registry::outbox::{Lent, OutboxEntry};
use crate::registry::phase::Phase;
use crate::registry::sticky::{departure, remember};
use crate::schema::access::merged_record;
use crate::schema::{sticky, validate};
use crate::system::now;
use crate::{Error, schema};
use model::{Endpoint, EndpointId, Name, Network};
use store::Txn;

pub(crate) const PREFIX: &str = "outbox/";
/// How often an entry is sent while others change the names that it needs.
const TRIES: usize = 16;

fn key(departed: &EndpointId) -> String {
    format!("{PREFIX}{departed}/")
}

/// Writes an entry to the host's own store.
fn save(cluster: &ClusterRecords, entry: &OutboxEntry) -> Result<(), Error> {
    let key = key(&entry.departed.id);
    let txn = Txn::new().put(key.clone(), merged_record(&*cluster.local, &key, entry));
    cluster.local.commit(txn).map_err(Error::store("queue the removal of endpoint", &entry.departed.name))?;
    cluster.reachability.owe();
    Ok(())
}

/// Changes an entry here and in the host's own store. The caller has its departed endpoint reserved.
pub(super) fn update(cluster: &ClusterRecords, entry: &OutboxEntry) -> Result<(), Error> {
    save(cluster, entry)?;
    cluster.registry.lock().outbox.put(entry.clone());
    Ok(())
}

fn saved(cluster: &ClusterRecords, departed: &EndpointId) -> Result<Option<OutboxEntry>, Error> {
    let key = key(departed);
    let entry = cluster.local.get(&key).map_err(Error::store("read", &key))?;
    entry.map(|e| schema::read(&key, &e.value)).transpose()
}

fn all_saved(cluster: &ClusterRecords) -> Result<Vec<OutboxEntry>, Error> {
    schema::list(cluster.local.as_ref(), PREFIX)
}

/// An endpoint left while the store is unreachable. Its addresses stay this host's until the store has received
/// that. `lent`: its engine gives them back by itself.
pub(super) fn queue_departure(
    cluster: &ClusterRecords,
    network: &Network,
    endpoint: &Endpoint,
    claimed: bool,
    lent: Option<Lent>,
) -> Result<(), Error> {
    // It may itself have the addresses of another one. The caller has this one reserved, not that one.
    let predecessor = cluster.registry.lock().outbox.predecessor(&endpoint.id).cloned();
    let _lock = predecessor.as_ref().map(|id| cluster.locks.endpoint(id));
    let earlier = predecessor.map(|id| saved(cluster, &id)).transpose()?.flatten();
    let entry = match earlier.filter(|entry| entry.is_successor(&endpoint.id)) {
        Some(entry) => OutboxEntry { successor: None, lent, ..entry },
        None => OutboxEntry { lent, ..OutboxEntry::new(network, endpoint, claimed) },
    };
    save(cluster, &entry)?;
    let mut registry = cluster.registry.lock();
    let known = registry.forget_link(endpoint) || registry.outbox.has_departed(&entry.departed.id);
    if !known && registry.networks.contains_key(&network.id) {
        registry.addresses.occupy(network, endpoint);
    }
    registry.outbox.put(entry);
    Ok(())
}

/// At the start: what is still to be sent counts already.
pub(crate) fn load_outbox(cluster: &ClusterRecords) -> Result<(), Error> {
    for entry in all_saved(cluster)? {
        let mut registry = cluster.registry.lock();
        if !registry.networks.contains_key(&entry.network.id) {
            continue;
        }
        // Seen in the last view of the store as if it were there.
        if !registry.forget_link(&entry.departed) {
            registry.addresses.occupy(&entry.network, &entry.departed);
        }
        if let Some(successor) = &entry.successor {
            registry.add_endpoint(successor, Phase::Ready);
        }
        registry.outbox.put(entry);
    }
    Ok(())
}

/// Sends the shared store what it missed.
pub(super) fn flush(cluster: &ClusterRecords, detach: Detach<'_>) {
    let entries = match all_saved(cluster) {
        Ok(entries) => entries,
        Err(error) => return tracing::error!(%error, "failed to read pending store updates"),
    };
    for entry in entries {
        if store_outage(cluster).is_some() {
            // A try would keep its address from being used again for as long as it takes to fail.
            cluster.reachability.owe();
            return;
        }
        match send(cluster, &entry.departed.id) {
            Ok(None) => {}
            Ok(Some(missing)) => record_lost(cluster, &missing, detach),
            Err(error) => {
                cluster.reachability.owe();
                return tracing::warn!(%error, "failed to write pending updates to the store; will retry");
            }
        }
    }
}

/// Sends one entry. The successor, if the store does not have it even so.
fn send(cluster: &ClusterRecords, departed: &EndpointId) -> Result<Option<EndpointId>, Error> {
    // An attach may be taking the addresses over just now, or a detach be giving them back.
    let Some(_lock) = cluster.locks.try_endpoint(departed) else {
        cluster.reachability.owe();
        return Ok(None);
    };
    let Some(before) = saved(cluster, departed)? else { return Ok(None) };
    if before.lent.is_some() {
        // Sent as soon as the engine has named its endpoint, or given the addresses back.
        return Ok(None);
    }
    let failed = || Error::store("sync endpoint", &before.departed.name);
    // First of all: after a lost answer or a crash it may have taken effect, and what is released may be another's.
    let mut entry = before.sending();
    update(cluster, &entry)?;
    let revision = match transmit(cluster, &entry) {
        Ok((revision, successor)) => {
            entry.successor = successor;
            revision
        }
        Err(error) => {
            store_failed(cluster, &error);
            if !error.may_have_applied() {
                update(cluster, &before)?;
            }
            return Err(failed()(error));
        }
    };
    if let Some(endpoint) = &entry.successor {
        keep_own(cluster, endpoint).wait().map_err(failed())?;
        let leaving = {
            let registry = cluster.registry.lock();
            registry.endpoints.is_changing(&endpoint.id) || !registry.endpoints.contains_key(&endpoint.id)
        };
        if leaving {
            // Its detach took it out of the view before this brought it in.
            forget_own(cluster, endpoint).wait().map_err(failed())?;
        }
    }
    cluster.local.commit(Txn::new().delete(key(departed))).map_err(failed())?;
    let mut registry = cluster.registry.lock();
    let known = registry.outbox.remove(departed).is_some();
    match &entry.successor {
        None if known => {
            registry.release_addresses(&entry.network, &entry.departed);
            let departure = departure(&registry, &entry.network, &entry.departed, now());
            departure.into_iter().for_each(|departure| remember(&mut registry, &entry.network.id, departure));
        }
        None => {}
        Some(successor) => match revision {
            Some(revision) => {
                if let Some(known) = registry.endpoints.get_mut(&successor.id) {
                    known.name = successor.name.clone();
                    registry.endpoints.set_written(&successor.id, revision);
                }
            }
            // Somebody released what this host held: the address may be free still.
            None => return Ok(Some(successor.id.clone())),
        },
    }
    Ok(None)
}

/// Carries an entry out in the shared store: the revision at which the successor is recorded there, if it is, and
/// the successor, whose name may be another's.
fn transmit(cluster: &ClusterRecords, entry: &OutboxEntry) -> Result<(Option<u64>, Option<Endpoint>), store::Error> {
    let mut successor = entry.successor.clone();
    let mut outcome = Ok((None, None));
    for _ in 0..TRIES {
        let Some((recorded, revision)) = find_recorded(cluster, entry)? else {
            // An earlier release, whose answer was lost, had taken effect; or somebody else removed it.
            return Ok((None, successor));
        };
        if entry.is_successor(&recorded.id) {
            successor.iter_mut().for_each(|successor| successor.name = recorded.name.clone());
            return Ok((Some(revision), successor));
        }
        let txn = entry_txn(cluster, entry, &recorded, &mut successor)?;
        match cluster.store.commit(txn) {
            Ok(commit) => return Ok((Some(commit.revision), successor)),
            Err(error) if error.is_conflict() => outcome = Err(error),
            Err(error) => return Err(error),
        }
    }
    outcome
}

/// Which of an entry's endpoints the store has, as it stands there, and its revision.
fn find_recorded(cluster: &ClusterRecords, entry: &OutboxEntry) -> Result<Option<(Endpoint, u64)>, store::Error> {
    for endpoint in std::iter::once(&entry.departed).chain(&entry.sent) {
        if let Some(record) = cluster.store.get(&schema::endpoint_key(endpoint))? {
            let stored = validate::endpoint(&record.key, &record.value).unwrap_or_else(|_| endpoint.clone());
            return Ok(Some((stored, record.revision)));
        }
    }
    Ok(None)
}

/// `departed` is the one that the store has.
fn entry_txn(
    cluster: &ClusterRecords,
    entry: &OutboxEntry,
    departed: &Endpoint,
    successor: &mut Option<Endpoint>,
) -> Result<Txn, store::Error> {
    let (record, name) = (schema::endpoint_key(departed), schema::endpoint_name_key(departed));
    let mut txn = Txn::new().exists(record.clone()).delete(record);
    // A successor of another departed endpoint may have the name by now.
    let own_name = cluster.store.get(&name)?.filter(|entry| entry.value == departed.id.as_str().as_bytes());
    let Some(successor) = successor else {
        if let Some(own) = own_name {
            txn = txn.unchanged(own.key.clone(), own.revision).delete(own.key);
        }
        let claims = entry.departed.ep_iface.addresses().map(|a| schema::claim_key(&entry.network, a.addr()));
        let departure = departure(&cluster.registry.lock(), &entry.network, &entry.departed, now());
        return Ok(sticky::add(claims.fold(txn, Txn::delete), &entry.network.id, departure.as_ref()));
    };
    let mut wanted = schema::endpoint_name_key(successor);
    let mut holder = cluster.store.get(&wanted)?;
    let own = successor.id.as_str().as_bytes();
    if holder.as_ref().is_some_and(|holder| holder.value != own && !cluster.registry.lock().outbox.is_departed(holder))
    {
        // Another host gave it to an endpoint meanwhile. This one runs, and keeps its network under another name.
        let name = Name::of_endpoint(&successor.id);
        tracing::warn!(
            endpoint = %successor.name, new_name = %name,
            "renaming endpoint because its name is in use"
        );
        successor.name = name;
        wanted = schema::endpoint_name_key(successor);
        holder = cluster.store.get(&wanted)?;
    }
    txn = match holder {
        Some(holder) => txn.unchanged(wanted.clone(), holder.revision),
        None => txn.absent(wanted.clone()),
    };
    if let Some(own) = own_name.filter(|own| own.key != wanted) {
        txn = txn.unchanged(own.key.clone(), own.revision).delete(own.key);
    }
    txn = txn.put(wanted, successor.id.as_str());
    txn = txn.put(schema::endpoint_key(successor), schema::json(&*stored_endpoint(successor)));
    let owner = format!("endpoint {}", successor.id);
    let reused = |a: &ipnet::IpNet| successor.ep_iface.addresses().any(|b| b.addr() == a.addr());
    Ok(entry.departed.ep_iface.addresses().fold(txn, |txn, address| {
        let key = schema::claim_key(&entry.network, address.addr());
        if reused(&address) { txn.put(key, owner.clone()) } else { txn.delete(key) }
    }))
}
