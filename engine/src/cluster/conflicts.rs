//! Finds what keeps a standalone host's networks from coexisting with a cluster's.
//!
//! `ours` are the records of the host, and `theirs` those of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use model::{ErrorCode, HostId, Name, Network};
use store::Entry;

use crate::cluster::transfer::{endpoints, networks};
use crate::records::export;
use crate::registry::addresses::{address_space, pools};
use crate::schema::claim_record::{self, Claim};
use crate::{Error, schema};

/// Maximum number of conflicts listed in an error message.
const MAX_LISTED: usize = 10;

/// Fails with a list of the conflicting names, VNIs, subnets or IP addresses.
pub(super) fn check(ours: &[Entry], theirs: &[Entry]) -> Result<(), Error> {
    let local = networks(ours);
    let shared = networks(theirs);
    let mut conflicts = Vec::new();
    for (network, _) in local.values().filter(|(network, _)| !shared.contains_key(&network.id)) {
        // Networks that already coexist on this host may share a subnet.
        let others = shared.values().filter(|(other, _)| !local.contains_key(&other.id));
        conflicts.extend(others.filter_map(|(other, _)| conflict(network, other)));
    }

    let values: BTreeMap<&str, &[u8]> = theirs.iter().map(|entry| (&entry.key[..], &entry.value[..])).collect();
    for (key, name) in reserved_only_in(ours, theirs) {
        if values.contains_key(&key[..])
            && let Some(address) = schema::parse_claim(&key)
        {
            conflicts.push(format!("{name} reserves address {address}, which is in use in the cluster"));
        }
    }
    if !conflicts.is_empty() {
        return Err(refusal(conflicts, "remove them on this host or in the cluster"));
    }

    let reserved = reserved_only_in(theirs, ours);
    let is_taken = |entry: &&Entry| match values.get(&entry.key[..]) {
        Some(value) => is_contested(entry, value, ours),
        None => reserved.contains_key(&entry.key) && is_in_use(entry, ours),
    };
    let taken: Vec<&Entry> = ours.iter().filter(is_taken).collect();
    let described = taken.iter().filter_map(|entry| export::describe_unique_key(&entry.key));
    conflicts.extend(described.map(|object| format!("{object} is in use in the cluster")));
    if conflicts.is_empty() {
        return Ok(());
    }

    let mut hint = "stop the containers that have them on this host".to_owned();
    if endpoints(ours).any(|(endpoint, _)| endpoint.exposed.is_some()) {
        hint.push_str(", or run `trunkline expose --undo SERVICE` for an exposed one");
    }
    if taken.iter().any(|entry| Claim::read(&entry.value).is_some_and(|claim| claim.host_access.is_some())) {
        hint.push_str(", or run `trunkline network update -o host_access=false NETWORK` for the host's own address");
    }
    Err(refusal(conflicts, &hint))
}

/// Returns the keys of the claims of `host` on addresses that the cluster reserves or has given to another host.
pub(super) fn taken_addresses(ours: &[Entry], theirs: &[Entry], host: &HostId) -> Vec<String> {
    let claims = theirs.iter().filter(|entry| entry.key.starts_with(schema::CLAIMS));
    let foreign = claims.filter(|claim| !claim_record::belongs_to(&claim.value, host));
    let mut taken: BTreeSet<String> = foreign.map(|claim| claim.key.clone()).collect();
    taken.extend(reserved_only_in(theirs, ours).into_keys());
    ours.iter().filter_map(|entry| taken.take(&entry.key)).collect()
}

/// Returns the claim keys of the gateways, auxiliary and floating addresses that `one` reserves and `other` does not,
/// each with the name of its network.
fn reserved_only_in(one: &[Entry], other: &[Entry]) -> BTreeMap<String, Name> {
    let common = reserved(other);
    reserved(one).into_iter().filter(|(key, _)| !common.contains_key(key)).collect()
}

fn reserved(records: &[Entry]) -> BTreeMap<String, Name> {
    let mut keys = BTreeMap::new();
    for (network, _) in networks(records).values() {
        for pool in pools::pools(network) {
            let addresses = pool.gateway.into_iter().chain(pool.aux.into_values());
            keys.extend(addresses.map(|address| (schema::claim_key(network, address), network.name.clone())));
        }
    }
    keys
}

/// Returns whether this host needs the key of `entry`, which has the value `theirs` in the cluster.
fn is_contested(entry: &Entry, theirs: &[u8], ours: &[Entry]) -> bool {
    if schema::parse_claim(&entry.key).is_none() {
        return theirs != entry.value;
    }

    let owner = |value| Claim::read(value).map(|claim| (claim.host, claim.host_access));
    owner(theirs) != owner(&entry.value) && is_in_use(entry, ours)
}

/// Returns whether the host or a running container has the address of `claim`. A stopped container can get another.
fn is_in_use(claim: &Entry, ours: &[Entry]) -> bool {
    let Some((address, own)) = schema::parse_claim(&claim.key).zip(Claim::read(&claim.value)) else { return false };
    own.host_access.is_some()
        || endpoints(ours).any(|(endpoint, _)| endpoint.ep_iface.addresses().any(|used| used.addr() == address))
}

fn conflict(network: &Network, other: &Network) -> Option<String> {
    let name = &network.name;
    let other_name = &other.name;
    if name == other_name {
        return Some(format!("both have a network named {name}"));
    }

    for subnet in &network.subnets {
        if let Some(theirs) = address_space::incompatible_overlap(network, subnet, other) {
            return Some(format!("subnet {} of {name} overlaps {theirs} of {other_name}", subnet.prefix));
        }
    }

    let vni = network.vni?;
    (other.vni == Some(vni)).then(|| format!("{name} and {other_name} both use VNI {vni}"))
}

fn refusal(mut conflicts: Vec<String>, hint: &str) -> Error {
    conflicts.truncate(MAX_LISTED);
    let list = conflicts.join(", ");
    let message = format!("this host's networks conflict with the cluster's: {list}; hint: {hint}, then try again");
    Error::Conflict(ErrorCode::StoreConflict, message)
}
