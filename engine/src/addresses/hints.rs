//! Exchanges previous assignments with other hosts and with backups, through the records of
//! [`crate::schema::hint_record`].
//!
//! Each record becomes an input of the ledger. [`crate::registry::hint_index`] bounds their number.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ledger::{Input, Place, PreviousAssignment};
use model::{Endpoint, EndpointInterface, Network, NetworkId, Timestamp};
use store::{Entry, Txn};

use crate::addresses::{choice, slots};
use crate::context::Context;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::schema::hint_record::Departure;
use crate::schema::{MAX_SHARED_OPERATIONS, hint_record};
use crate::{Error, schema};

/// The maximum number of a container's own older records that one removal deletes.
const MAX_SUPERSEDED: usize = 4;
/// The number of records that a user without privileges keeps on a network, so that they cannot displace the others.
const MAX_PER_USER: usize = 64;

/// Builds the assignment record to store when `endpoint` is removed. Returns `None` if its addresses are not sticky.
pub(crate) fn departure(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<Departure> {
    let (key, assignment) = hint_record::assignment_of(network, endpoint, now)?;
    let others = registry.hints.on(&network.id).filter(|(other, _)| *other != key);

    let mut evicted = Vec::new();
    let mut same_user = Vec::new();
    for (other, old) in others {
        if is_superseded(old, &assignment) && !is_taken_over(registry, network, other, old) {
            evicted.push(other.to_owned());
        } else if endpoint.container.rootless && choice::is_same_user(old, &endpoint.container) {
            same_user.push((Reverse(old.released), other));
        }
    }

    if evicted.is_empty() {
        same_user.sort();
        evicted.extend(same_user.into_iter().skip(MAX_PER_USER).map(|(_, key)| key.to_owned()));
    }
    evicted.truncate(MAX_SUPERSEDED);
    if evicted.is_empty() {
        evicted = registry.hints.surplus(&network.id, &key);
    }
    Some(Departure { key, assignment, evicted })
}

/// Returns whether `new` replaces `old`. A record that was written while the endpoint existed is another replica's.
fn is_superseded(old: &PreviousAssignment, new: &PreviousAssignment) -> bool {
    old.holder.is_same(&new.holder)
        && old.holder.host == new.holder.host
        && old.holder.ifname == new.holder.ifname
        && old.released <= new.created
}

/// Returns whether an endpoint will replace the record at `key` when it stops, which may be at this moment.
fn is_taken_over(registry: &Registry, network: &Network, key: &str, record: &PreviousAssignment) -> bool {
    record
        .addresses
        .iter()
        .flat_map(|address| registry.endpoints.with(Key::Address(*address)))
        .filter(|user| user.network == network.id)
        .filter_map(|user| hint_record::assignment_of(network, user, record.released))
        .any(|(own, _)| own == key)
}

/// Records a committed `departure`, unless its network was removed.
pub(crate) fn remember(registry: &mut Registry, network: &NetworkId, departure: Departure) {
    for key in &departure.evicted {
        remove(registry, network, key);
    }
    add(registry, network, &departure.key, departure.assignment);
}

/// Loads records from store keys and values, in the order of their release, which the allocator then preserves.
pub(crate) fn load<'a>(registry: &mut Registry, records: impl Iterator<Item = (&'a str, &'a [u8])>) {
    let mut read: Vec<(NetworkId, &str, PreviousAssignment)> = Vec::new();
    for (key, value) in records {
        match (hint_record::parse_key(key), schema::read(key, value)) {
            (Some((network, name)), Ok(assignment)) => read.push((network, name, assignment)),
            (_, Err(error)) => tracing::error!(%error, "skipping invalid record of a previous address assignment"),
            (None, _) => {}
        }
    }

    read.sort_by_key(|(_, _, assignment)| assignment.released);
    for (network, key, assignment) in read {
        add(registry, &network, key, assignment);
    }
}

fn add(registry: &mut Registry, id: &NetworkId, key: &str, assignment: PreviousAssignment) {
    let Some(network) = registry.networks.get(id) else { return };
    let places = places(network, &assignment);
    if registry.hints.put(id, key, assignment.clone()) {
        for place in places {
            registry.update_ledger(Input::Hint(place, Box::new(assignment.clone())));
        }
    }
}

/// Records that a record was deleted.
pub(crate) fn remove(registry: &mut Registry, id: &NetworkId, key: &str) {
    let Some(assignment) = registry.hints.remove(id, key) else { return };
    let Some(network) = registry.networks.get(id) else { return };
    // Other networks on the LAN must still leave the addresses of a removed network's containers alone.
    if registry.networks.is_leaving(network.name.as_str()) {
        return;
    }
    for place in places(network, &assignment) {
        registry.update_ledger(Input::EraseHint(place.key, Box::new(assignment.holder.clone())));
    }
}

/// Returns where the ledger remembers `assignment`. An interface without IP addresses still has a MAC address.
pub(super) fn places(network: &Network, assignment: &PreviousAssignment) -> Vec<Place> {
    if assignment.addresses.is_empty()
        && let Some(mac) = assignment.mac
    {
        let key = format!("mac/{}/{mac}/", network.id);
        return vec![Place { key, network: network.id.clone(), address: Ipv4Addr::UNSPECIFIED.into() }];
    }
    let addresses = assignment.addresses.iter().take(EndpointInterface::MAX_ADDRESSES);
    addresses.map(|address| slots::place(network, *address)).collect()
}

/// Deletes the records of a removed network. If this fails, the next audit deletes them.
pub(crate) fn delete_all(cx: &Context, network: &NetworkId) {
    let listed = cx.store.list(&hint_record::prefix(network));
    let removed = listed.and_then(|(entries, _)| remove_records(cx, entries.iter()));
    if let Err(error) = removed {
        tracing::info!(%network, %error, "failed to remove previous address assignments");
    }
}

/// Deletes records whose network no longer exists, which a crash can leave behind.
/// `entries` must be a listing of the whole store.
pub(crate) fn delete_orphans(cx: &Context, entries: &[Entry]) -> Result<(), Error> {
    let networks: BTreeSet<NetworkId> =
        entries.iter().filter_map(|entry| schema::keys::network_id(&entry.key)).collect();
    let orphans = entries
        .iter()
        .filter(|entry| hint_record::parse_key(&entry.key).is_some_and(|(network, _)| !networks.contains(&network)));
    remove_records(cx, orphans).map_err(Error::store("remove", "expired sticky addresses"))
}

fn remove_records<'a>(cx: &Context, entries: impl Iterator<Item = &'a Entry>) -> Result<(), store::Error> {
    let keys: Vec<&String> = entries.map(|entry| &entry.key).collect();
    for batch in keys.chunks(MAX_SHARED_OPERATIONS) {
        cx.store.commit(batch.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str())))?;
    }
    Ok(())
}
