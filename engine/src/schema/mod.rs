//! Records in the store: keys, JSON, and the transactions that write them.
//!
//! Shared by the hosts of one store: `network/<nid>/` and `endpoint/<nid>/<eid>/` as libnetwork lays them out;
//! `network-name/<name>/`, `endpoint-name/<nid>/<name>/`, `claim/<subnet>/<address>/` and `vni/<vni>/` make names,
//! addresses and VNIs unique by being created only if absent; `address-space/` changes with every network, so that two
//! hosts can't take overlapping subnets at once; `shim/<nid>/<hid>/` has a host's own addresses on a network;
//! `former/<nid>/<name>/` has what an endpoint had that left;
//! `host/<hid>/` is held by a lease, `known-host/<hid>/` is not; `removed-host/<hid>/` tells a host that was removed
//! that it has nothing any more, until it has heard it.
//!
//! A host's own, in the store of its state directory: `parent/<link>/`, `sandbox/<sid>/` and what
//! [`crate::records::cluster::outbox`] and [`crate::ops::cluster::liveness`] keep there.

pub(crate) mod access;
pub(crate) mod export;
pub(crate) mod host_addresses;
pub(crate) mod keys;
pub(crate) mod network;
pub(crate) mod origin;
pub(crate) mod rewrite;
pub(crate) mod sticky;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod validate;

use crate::Error;
use ipnet::IpNet;
use model::{Endpoint, Host, HostId, Network, NetworkId, ProvisionedLink, Sandbox, Subnet, Timestamp, Vni};
use network::network_json;
use rewrite::rewritten;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use store::{Entry, LeaseId, Store, Txn};

pub(crate) const NETWORK_HOLDS: &str = "network-hold/";
/// Where the last view of the shared store is kept.
pub(crate) const VIEW: &str = "view/";
pub(crate) const PENDING_POOLS: &str = "engine-pool/";
pub(crate) const NETWORKS: &str = "network/";
pub(crate) const ENDPOINTS: &str = "endpoint/";
pub(crate) const CLAIMS: &str = "claim/";
pub(crate) const VNIS: &str = "vni/";
pub(crate) const HOSTS: &str = "host/";
pub(crate) const KNOWN_HOSTS: &str = "known-host/";
pub(crate) const REMOVED_HOSTS: &str = "removed-host/";
pub(crate) const ADDRESS_SPACE: &str = "address-space/";
/// The key that hosts sign their gossip with ([`crate::records::cluster::gossip_key`]).
pub(crate) const GOSSIP_KEY: &str = "gossip-key/";
/// The shims of [`crate::managers::host_access::addresses`].
pub(crate) const SHIMS: &str = "shim/";
pub(crate) const PARENTS: &str = "parent/";
pub(crate) const HANDOFFS: &str = "handed/";
pub(crate) const SANDBOXES: &str = "sandbox/";
/// Room for most records, in bytes.
const RECORD: usize = 1024;

pub(crate) fn network_key(network: &NetworkId) -> String {
    format!("{NETWORKS}{network}/")
}

pub(crate) fn network_name_key(network: &Network) -> String {
    format!("network-name/{}/", network.name)
}

pub(crate) fn endpoint_key(endpoint: &Endpoint) -> String {
    format!("{ENDPOINTS}{}/{}/", endpoint.network, endpoint.id)
}

pub(crate) fn endpoint_name_key(endpoint: &Endpoint) -> String {
    format!("endpoint-name/{}/{}/", endpoint.network, endpoint.name)
}

pub(crate) fn vni_key(vni: Vni) -> String {
    format!("{VNIS}{vni}/")
}

pub(crate) fn host_key(host: &HostId) -> String {
    format!("{HOSTS}{host}/")
}

/// Where a host stands on record for as long as it may come back; no lease holds it.
pub(crate) fn known_key(host: &HostId) -> String {
    format!("{KNOWN_HOSTS}{host}/")
}

pub(crate) fn removed_key(host: &HostId) -> String {
    format!("{REMOVED_HOSTS}{host}/")
}

/// That a host has honoured its removal, in its own store.
pub(crate) fn honoured_key(removal: &Removal) -> String {
    format!("honoured-removal/{}/", removal.nonce)
}

/// Word for a host that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// Tells this removal from every other one.
    pub(crate) nonce: String,
    /// Who removed it.
    pub(crate) by: String,
    /// When, by that host's clock.
    pub(crate) at: Timestamp,
}

fn parent_key(link: &ProvisionedLink) -> String {
    format!("{PARENTS}{}/", link.name)
}

pub(crate) fn sandbox_key(sandbox: &Sandbox) -> String {
    format!("{SANDBOXES}{}/", sandbox.id)
}

/// The claim of an address, below its subnet with `/` written as `_`; in other plans than the first followed by `@` and
/// the plan's number.
pub(crate) fn claim_key(network: &Network, address: IpAddr) -> String {
    let Some(subnet) = network.subnet_of(address) else { return format!("{CLAIMS}/{address}/") };
    format!("{}{address}/", claim_prefix(subnet.claim_prefix(address), subnet.plan.number))
}

/// What the claims of a network's addresses begin with.
pub(crate) fn claim_prefixes(network: &Network) -> BTreeSet<String> {
    let of = |subnet: &Subnet| {
        let shared = subnet.plan.claims.iter().map(|claims| claims.under);
        let plan = subnet.plan.number;
        shared.chain([subnet.prefix]).map(|prefix| claim_prefix(prefix, plan)).collect::<Vec<_>>()
    };
    network.subnets.iter().flat_map(of).collect()
}

fn claim_prefix(prefix: IpNet, plan: u32) -> String {
    let plan = Some(plan).filter(|n| *n > 0).map_or_else(String::new, |n| format!("@{n}"));
    format!("{CLAIMS}{}_{}{plan}/", prefix.addr(), prefix.prefix_len())
}

/// The address that a claim's key names.
pub(crate) fn parse_claim(key: &str) -> Option<IpAddr> {
    let (subnet, address) = key.strip_prefix(CLAIMS)?.trim_end_matches('/').split_once('/')?;
    let (prefix, _plan) = subnet.split_once('@').unwrap_or((subnet, ""));
    prefix.replace('_', "/").parse::<ipnet::IpNet>().ok()?;
    address.parse().ok()
}

/// A network that a claim may be of, with the address; all that it may be of share an address plan.
pub(crate) fn claimed<'a>(key: &str, mut networks: impl Iterator<Item = &'a Network>) -> Option<(&'a Network, IpAddr)> {
    let address = parse_claim(key)?;
    networks.find(|n| n.subnet_of(address).is_some() && claim_key(n, address) == key).map(|n| (n, address))
}

pub(crate) fn json<T: Serialize>(record: &T) -> Vec<u8> {
    let mut text = Vec::with_capacity(RECORD);
    // Records are maps with text keys and have no custom serializers: this cannot fail.
    match serde_json::to_writer(&mut text, record) {
        Ok(()) => text,
        Err(_) => Vec::new(),
    }
}

/// Reads a record. Fields that this program does not know come from a later version, and are ignored; whoever writes
/// the record back keeps them with [`rewritten`].
pub(crate) fn read<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value).map_err(|error| Error::record(key, &error.to_string()))
}

/// Writes a network with its claims. `space` is the revision of the address space that its subnets were chosen in;
/// none where the address plan in memory is the only one.
pub(crate) fn put_network(network: &Network, space: Option<Option<u64>>) -> Txn {
    put_network_record(network, network_json(network), space)
}

/// The same with this record of it.
pub(crate) fn put_network_record(network: &Network, record: Vec<u8>, space: Option<Option<u64>>) -> Txn {
    let key = network_key(&network.id);
    let mut txn = Txn::new()
        .absent(key.clone())
        .absent(network_name_key(network))
        .put(key, record)
        .put(network_name_key(network), network.id.as_str());
    txn = match space {
        None => txn,
        Some(None) => txn.absent(ADDRESS_SPACE).put(ADDRESS_SPACE, network.id.as_str()),
        Some(Some(revision)) => txn.unchanged(ADDRESS_SPACE, revision).put(ADDRESS_SPACE, network.id.as_str()),
    };
    if let Some(vni) = network.vni {
        txn = txn.absent(vni_key(vni)).put(vni_key(vni), network.id.as_str());
    }
    for address in &network.host_access_addresses {
        let key = claim_key(network, *address);
        txn = txn.absent(key.clone()).put(key, format!("host {}", network.id));
    }
    txn
}

/// Marks a network, as it is stored, as being removed: endpoints that join it meanwhile conflict.
pub(crate) fn mark_network(network: &Network, stored: &Entry) -> Txn {
    let marked = Network { in_delete: true, ..network.clone() };
    let txn = Txn::new().unchanged(stored.key.clone(), stored.revision);
    txn.put(stored.key.clone(), rewritten(&stored.value, &marked))
}

/// Puts the record back that [`mark_network`] changed, at the revision of the mark.
pub(crate) fn unmark_network(stored: &Entry, revision: u64) -> Txn {
    Txn::new().unchanged(stored.key.clone(), revision).put(stored.key.clone(), stored.value.clone())
}

/// Removes a network with its claims: all of them if the network's record is there, otherwise nothing (a conflict),
/// for then the claims and names are not its own.
pub(crate) fn delete_network(network: &Network) -> Txn {
    let key = network_key(&network.id);
    let mut txn = Txn::new().exists(key.clone()).delete(key).delete(network_name_key(network));
    if let Some(vni) = network.vni {
        txn = txn.delete(vni_key(vni));
    }
    for address in &network.host_access_addresses {
        txn = txn.delete(claim_key(network, *address));
    }
    txn
}

/// Adds the parents made for a network.
pub(crate) fn put_parents(txn: Txn, made: &[ProvisionedLink]) -> Txn {
    made.iter().fold(txn, |txn, link| txn.absent(parent_key(link)).put(parent_key(link), json(link)))
}

/// Removes parents that nothing needs any more.
pub(crate) fn delete_parents(txn: Txn, unused: &[ProvisionedLink]) -> Txn {
    unused.iter().fold(txn, |txn, link| txn.delete(parent_key(link)))
}

/// Writes an endpoint with its name and claims, if its network is there and, on a shared store, as it was seen.
pub(crate) fn put_endpoint(network: &Network, endpoint: &Endpoint, seen: Option<u64>) -> Txn {
    bind_endpoint(network, endpoint, seen, &BTreeMap::new())
}

/// The same for an endpoint some of whose claims stand alone: these, at these revisions, become its own.
pub(crate) fn bind_endpoint(
    network: &Network,
    endpoint: &Endpoint,
    seen: Option<u64>,
    bound: &BTreeMap<String, u64>,
) -> Txn {
    let key = network_key(&network.id);
    let txn = match seen {
        Some(revision) => Txn::new().unchanged(key, revision),
        None => Txn::new().exists(key),
    };
    let owner = || format!("endpoint {}", endpoint.id);
    let (key, name_key) = (endpoint_key(endpoint), endpoint_name_key(endpoint));
    let txn =
        txn.absent(key.clone()).absent(name_key.clone()).put(key, json(endpoint)).put(name_key, endpoint.id.as_str());
    endpoint.ep_iface.addresses().fold(txn, |txn, address| {
        let key = claim_key(network, address.addr());
        let txn = match bound.get(&key) {
            Some(revision) => txn.unchanged(key.clone(), *revision),
            None => txn.absent(key.clone()),
        };
        txn.put(key, owner())
    })
}

/// Removes an endpoint with its name if its record is there; its claims stand alone then, with this value.
pub(crate) fn return_endpoint(network: &Network, endpoint: &Endpoint, owner: &str) -> Txn {
    let txn = unname_endpoint(endpoint);
    endpoint.ep_iface.addresses().fold(txn, |txn, a| txn.put(claim_key(network, a.addr()), owner))
}

/// Removes an endpoint with its name and claims if its record is there; otherwise nothing (a conflict).
pub(crate) fn delete_endpoint(network: &Network, endpoint: &Endpoint) -> Txn {
    let txn = unname_endpoint(endpoint);
    endpoint.ep_iface.addresses().fold(txn, |txn, a| txn.delete(claim_key(network, a.addr())))
}

fn unname_endpoint(endpoint: &Endpoint) -> Txn {
    let key = endpoint_key(endpoint);
    Txn::new().exists(key.clone()).delete(key).delete(endpoint_name_key(endpoint))
}

/// Writes a host, held by its lease.
pub(crate) fn put_host(host: &Host, lease: LeaseId) -> Txn {
    Txn::new().put_leased(host_key(&host.id), json(host), lease)
}

/// Writes a new sandbox.
pub(crate) fn put_sandbox(sandbox: &Sandbox) -> Txn {
    Txn::new().put(sandbox_key(sandbox), json(sandbox))
}

/// Removes a sandbox.
pub(crate) fn delete_sandbox(sandbox: &Sandbox) -> Txn {
    Txn::new().delete(sandbox_key(sandbox))
}

/// Reads every record below a prefix.
pub(crate) fn list<T: DeserializeOwned>(store: &dyn Store, prefix: &'static str) -> Result<Vec<T>, Error> {
    let (entries, _) = store.list(prefix).map_err(Error::store("list", prefix))?;
    entries.into_iter().map(|entry| read(&entry.key, &entry.value)).collect()
}
