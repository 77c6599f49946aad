//! The store layout: keys, JSON records and the transactions that write them.
//!
//! Keys shared by all hosts (`nid`, `eid` and `hid` are network, endpoint and host IDs):
//!
//! - `network/<nid>/` and `endpoint/<nid>/<eid>/` follow libnetwork's layout.
//! - `network-name/<name>/`, `endpoint-name/<nid>/<name>/`, `claim/<subnet>/<address>/` and `vni/<vni>/` enforce
//!   uniqueness, because they are created only if absent.
//! - `endpoint-mac/<nid>/<mac>/` does the same for some MAC addresses. See [`crate::schema::ownership`].
//! - `address-space/` is rewritten with each new network, so that hosts cannot race to create overlapping subnets.
//! - `host-access/<nid>/<hid>/` holds a host's host-access addresses.
//! - `sticky/<nid>/<address>/` holds the addresses of a removed endpoint.
//! - `host/<hid>/` is a host's leased registration, and `known-host/<hid>/` is its persistent record.
//! - `removed-host/<hid>/` marks a host as evicted until that host has processed the eviction.
//! - `epoch/`, `last-write/` and `host-epoch/<hid>/` identify the store and reveal a restore. See
//!   [`crate::cluster::epoch::epoch_keys`].
//!
//! Other topics add these shared keys:
//!
//! - `claim-users/<hid>/<subnet>/<address>/` lists the endpoints that use the claim of a managed cluster's client.
//! - `network-hold/<nid>/<hid>/` marks a network as in use by a container runtime on that host.
//! - `last-removal/` changes when a host is removed, which makes every host list the store again.
//! - `policy/` has all network policies, `encryption/` the default for overlays and the hosts' public keys,
//!   `gossip-key/` the key that signs gossip, and `cluster/` the members and tokens of a managed cluster.
//!
//! Each host's embedded store has the keys below. A standalone host also keeps the shared ones there.
//!
//! | Topic | Keys |
//! |---|---|
//! | This host | `host-id/`, `machine/`, `hardware/`, `cloned/`, `dns-server/`, `egress/` |
//! | Networks | `parent/`, `local-parent/`, `bridge-vlan/`, `updating/`, `origin/`, `merged/` |
//! | Endpoints | `address/`, `sandbox/`, `evicted/`, `expose/` |
//! | DHCP | `lease/`, `lease6/`, `lan-settings/` |
//! | Runtimes | `handoff/`, `runtime-pool/`, `runtime-network/` |
//! | The shared store's copy | `cache/`, `cache-revision/`, `cache-complete/`, `known-epoch/`, `policy-fallback/` |

pub(crate) mod access;
pub(crate) mod claim_record;
pub(crate) mod gossip_record;
pub(crate) mod hint_record;
pub(crate) mod host_addresses;
pub(crate) mod keys;
pub(crate) mod merged;
pub(crate) mod network;
pub(crate) mod origin;
pub(crate) mod ownership;
pub(crate) mod rewrite;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod validate;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{Endpoint, Host, HostId, Network, NetworkId, ProvisionedLink, Sandbox, Timestamp, Vni};
use network::network_json;
use rewrite::rewritten;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::{Entry, LeaseId, Store, Txn};

use crate::Error;
use crate::schema::claim_record::Claim;

pub(crate) const NETWORK_HOLDS: &str = "network-hold/";
/// Prefix of the cached snapshot of the shared store, in the local store.
pub(crate) const SNAPSHOT: &str = "cache/";
pub(crate) const PENDING_POOLS: &str = "runtime-pool/";
pub(crate) const NETWORKS: &str = "network/";
pub(crate) const ENDPOINTS: &str = "endpoint/";
pub(crate) const CLAIMS: &str = "claim/";
pub(crate) const NETWORK_NAMES: &str = "network-name/";
pub(crate) const VNIS: &str = "vni/";
/// The cluster's default for encryption, and each host's WireGuard public key.
pub(crate) const ENCRYPTION: &str = "encryption/";
/// Whether new overlays are encrypted by default.
pub(crate) const ENCRYPTION_DEFAULT: &str = "encryption/default/";
/// All network policies, in one record.
pub(crate) const POLICY: &str = "policy/";
pub(crate) const HOSTS: &str = "host/";
pub(crate) const KNOWN_HOSTS: &str = "known-host/";
pub(crate) const REMOVED_HOSTS: &str = "removed-host/";
pub(crate) const ADDRESS_SPACE: &str = "address-space/";
/// Gets a random value whenever a host is removed, which makes every host list the store again.
pub(crate) const LAST_REMOVAL: &str = "last-removal/";
/// The key that hosts sign their gossip with. A managed cluster has none.
pub(crate) const GOSSIP_KEY: &str = "gossip-key/";
/// Prefix of the records in [`host_addresses`].
pub(crate) const HOST_ACCESS: &str = "host-access/";
pub(crate) const PARENTS: &str = "parent/";
/// Prefix of the parents that this host has chosen for networks, in the local store.
pub(crate) const LOCAL_PARENTS: &str = "local-parent/";
/// Prefix of the VLAN parents for which Trunkline changed a bridge's VLAN filter, in the local store.
pub(crate) const BRIDGE_VLANS: &str = "bridge-vlan/";
/// Prefix of the networks that are switching to the ID of a cluster's network, in the local store.
pub(crate) const MERGED: &str = "merged/";
pub(crate) const HANDOFFS: &str = "handoff/";
/// Prefix of the earlier versions of networks whose update this host has not finished applying, in the local store.
pub(crate) const PENDING_UPDATES: &str = "updating/";
/// Prefix of the endpoints that this host detached because it was removed from the cluster, in the local store.
pub(crate) const EVICTED: &str = "evicted/";
pub(crate) const SANDBOXES: &str = "sandbox/";
/// Initial size of the serialization buffer in bytes, which is enough for most records.
const RECORD_CAPACITY: usize = 1024;

pub(crate) fn network_key(network: &NetworkId) -> String {
    format!("{NETWORKS}{network}/")
}

pub(crate) fn network_name_key(network: &Network) -> String {
    format!("{NETWORK_NAMES}{}/", network.name)
}

pub(crate) fn endpoint_key(endpoint: &Endpoint) -> String {
    format!("{ENDPOINTS}{}/{}/", endpoint.network, endpoint.id)
}

pub(crate) fn endpoint_name_key(endpoint: &Endpoint) -> String {
    format!("endpoint-name/{}/{}/", endpoint.network, endpoint.name)
}

/// Returns the keys whose value is the ID of `endpoint`: that of its name, and possibly that of its MAC address.
pub(crate) fn endpoint_index_keys(network: &Network, endpoint: &Endpoint) -> Vec<String> {
    [endpoint_name_key(endpoint)].into_iter().chain(ownership::mac_reservation(network, endpoint)).collect()
}

pub(crate) fn vni_key(vni: Vni) -> String {
    format!("{VNIS}{vni}/")
}

pub(crate) fn host_key(host: &HostId) -> String {
    format!("{HOSTS}{host}/")
}

/// Returns the key of a host's persistent record, which outlives the host's lease.
pub(crate) fn known_key(host: &HostId) -> String {
    format!("{KNOWN_HOSTS}{host}/")
}

pub(crate) fn removed_key(host: &HostId) -> String {
    format!("{REMOVED_HOSTS}{host}/")
}

/// Returns the local store key that marks an eviction as processed.
pub(crate) fn processed_eviction_key(removal: &Removal) -> String {
    format!("removal-ack/{}/", removal.nonce)
}

/// The record with which `cluster remove` notifies a host of its eviction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// A unique ID for this eviction.
    pub(crate) nonce: String,
    /// The name of the host that requested the eviction.
    pub(crate) by: String,
    /// The time of the eviction, by the requesting host's clock.
    pub(crate) at: Timestamp,
}

fn parent_key(link: &ProvisionedLink) -> String {
    format!("{PARENTS}{}/", link.name)
}

pub(crate) fn sandbox_key(sandbox: &Sandbox) -> String {
    format!("{SANDBOXES}{}/", sandbox.id)
}

/// Returns the claim key of `address`, such as `claim/10.0.0.0_24/10.0.0.1/`.
///
/// In address spaces other than 0, the subnet is followed by `@` and the address space number.
pub(crate) fn claim_key(network: &Network, address: IpAddr) -> String {
    let Some(subnet) = network.subnet_of(address) else { return format!("{CLAIMS}/{address}/") };
    format!("{}{address}/", claim_prefix(subnet.claim_prefix(address), subnet.space.number))
}

/// Returns the claim keys of the addresses in an endpoint's record.
pub(crate) fn claim_keys(network: &Network, endpoint: &Endpoint) -> Vec<String> {
    endpoint.ep_iface.addresses().map(|address| claim_key(network, address.addr())).collect()
}

/// Returns the key prefixes of all claims on `network`.
pub(crate) fn claim_prefixes(network: &Network) -> BTreeSet<String> {
    let mut prefixes = BTreeSet::new();
    for subnet in &network.subnets {
        let space = subnet.space.number;
        prefixes.insert(claim_prefix(subnet.prefix, space));
        prefixes.extend(subnet.space.claims.iter().map(|shared| claim_prefix(shared.under, space)));
    }
    prefixes
}

fn claim_prefix(prefix: IpNet, space: u32) -> String {
    let space = if space > 0 { format!("@{space}") } else { String::new() };
    format!("{CLAIMS}{}_{}{space}/", prefix.addr(), prefix.prefix_len())
}

/// Parses the IP address from a claim key.
pub(crate) fn parse_claim(key: &str) -> Option<IpAddr> {
    let (subnet, address) = key.strip_prefix(CLAIMS)?.trim_end_matches('/').split_once('/')?;
    let (prefix, _space) = subnet.split_once('@').unwrap_or((subnet, ""));
    prefix.replace('_', "/").parse::<ipnet::IpNet>().ok()?;
    address.parse().ok()
}

/// Returns the first network that matches a claim key, and the claimed address. All matches share an address space.
pub(crate) fn claimed<'a>(key: &str, mut networks: impl Iterator<Item = &'a Network>) -> Option<(&'a Network, IpAddr)> {
    let address = parse_claim(key)?;
    networks.find(|n| n.subnet_of(address).is_some() && claim_key(n, address) == key).map(|n| (n, address))
}

pub(crate) fn json<T: Serialize>(record: &T) -> Vec<u8> {
    let mut text = Vec::with_capacity(RECORD_CAPACITY);
    // This cannot fail, because records have only string keys and no custom serializers.
    match serde_json::to_writer(&mut text, record) {
        Ok(()) => text,
        Err(_) => Vec::new(),
    }
}

/// Deserializes a record, ignoring fields from newer versions. Use [`rewritten`] to preserve them when writing back.
pub(crate) fn read<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value).map_err(|error| Error::record(key, &error.to_string()))
}

/// Builds a transaction that creates a network with its name and VNI.
///
/// `space` is the expected revision of `address-space/`. Pass `Some(None)` if that key must be absent, and `None` to
/// skip the check on a standalone host.
pub(crate) fn put_network(network: &Network, space: Option<Option<u64>>) -> Txn {
    put_network_record(network, network_json(network), space)
}

/// Builds the same transaction as [`put_network`] from an already serialized `record`.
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
    txn
}

/// Builds a transaction that marks a network as being removed, which makes concurrent attaches conflict.
pub(crate) fn mark_network(network: &Network, stored: &Entry) -> Txn {
    let marked = Network { in_delete: true, ..network.clone() };
    let txn = Txn::new().unchanged(stored.key.clone(), stored.revision);
    txn.put(stored.key.clone(), rewritten(&stored.value, &marked))
}

/// Builds a transaction that undoes the [`mark_network`] committed at `revision`.
pub(crate) fn unmark_network(stored: &Entry, revision: u64) -> Txn {
    Txn::new().unchanged(stored.key.clone(), revision).put(stored.key.clone(), stored.value.clone())
}

/// Builds a transaction that deletes a network with its name and VNI.
///
/// It conflicts if the record is missing, because the other keys may then belong to another network.
pub(crate) fn delete_network(network: &Network) -> Txn {
    let key = network_key(&network.id);
    let mut txn = Txn::new().exists(key.clone()).delete(key).delete(network_name_key(network));
    if let Some(vni) = network.vni {
        txn = txn.delete(vni_key(vni));
    }
    txn
}

/// Extends `txn` to record newly created parent interfaces.
pub(crate) fn put_parents(txn: Txn, created: &[ProvisionedLink]) -> Txn {
    created.iter().fold(txn, |txn, link| txn.absent(parent_key(link)).put(parent_key(link), json(link)))
}

/// Extends `txn` to delete the records of unused parent interfaces.
pub(crate) fn delete_parents(txn: Txn, unused: &[ProvisionedLink]) -> Txn {
    unused.iter().fold(txn, |txn, link| txn.delete(parent_key(link)))
}

/// Builds a transaction like [`put_record_and_name`] that also creates the claims, for records that are copied.
pub(crate) fn put_endpoint(network: &Network, endpoint: &Endpoint, network_revision: Option<u64>) -> Txn {
    let mut txn = put_record_and_name(network, endpoint, network_revision);
    for address in endpoint.ep_iface.addresses() {
        let key = claim_key(network, address.addr());
        txn = txn.absent(&key).put(key, Claim::new(&endpoint.host).value());
    }
    txn
}

/// Lets `txn` overwrite the claims that `host` already has according to `stored`.
pub(crate) fn reuse_claims<'a>(mut txn: Txn, host: &HostId, stored: impl Fn(&str) -> Option<&'a Entry>) -> Txn {
    for condition in &mut txn.conditions {
        if condition.key().starts_with(CLAIMS)
            && let Some(entry) = stored(condition.key())
            && claim_record::belongs_to(&entry.value, host)
        {
            *condition = store::Condition::Revision(entry.key.clone(), entry.revision);
        }
    }
    txn
}

/// Builds a transaction that creates an endpoint with its name.
///
/// It conflicts unless the network exists and, if `network_revision` is set, is still at that revision.
pub(crate) fn put_record_and_name(network: &Network, endpoint: &Endpoint, network_revision: Option<u64>) -> Txn {
    let key = endpoint_key(endpoint);
    let mut txn = require_network(&network.id, network_revision).absent(&key).put(key, json(endpoint));
    for index in endpoint_index_keys(network, endpoint) {
        txn = txn.absent(&index).put(index, endpoint.id.as_str());
    }
    txn
}

/// Starts a transaction that conflicts unless `network` exists and, if `revision` is set, is still at that revision.
pub(crate) fn require_network(network: &NetworkId, revision: Option<u64>) -> Txn {
    match revision {
        Some(revision) => Txn::new().unchanged(network_key(network), revision),
        None => Txn::new().exists(network_key(network)),
    }
}

/// Builds a transaction that deletes an endpoint with its name and claims. It conflicts if the record is missing.
pub(crate) fn delete_endpoint(network: &Network, endpoint: &Endpoint) -> Txn {
    let txn = delete_record_and_name(network, endpoint);
    endpoint.ep_iface.addresses().fold(txn, |txn, a| txn.delete(claim_key(network, a.addr())))
}

/// Builds a transaction that deletes an endpoint and its name. It conflicts if the record is missing.
pub(crate) fn delete_record_and_name(network: &Network, endpoint: &Endpoint) -> Txn {
    let key = endpoint_key(endpoint);
    let txn = Txn::new().exists(key.clone()).delete(key);
    endpoint_index_keys(network, endpoint).into_iter().fold(txn, Txn::delete)
}

/// Builds a transaction that registers `host` until `lease` expires.
pub(crate) fn put_host(host: &Host, lease: LeaseId) -> Txn {
    Txn::new().put_leased(host_key(&host.id), json(host), lease)
}

pub(crate) fn put_sandbox(sandbox: &Sandbox) -> Txn {
    Txn::new().put(sandbox_key(sandbox), json(sandbox))
}

pub(crate) fn delete_sandbox(sandbox: &Sandbox) -> Txn {
    Txn::new().delete(sandbox_key(sandbox))
}

/// Reads every record under `prefix`. Fails if any of them is invalid.
pub(crate) fn list<T: DeserializeOwned>(store: &dyn Store, prefix: &str) -> Result<Vec<T>, Error> {
    let (entries, _) = store.list(prefix).map_err(Error::store("list", prefix))?;
    entries.into_iter().map(|entry| read(&entry.key, &entry.value)).collect()
}

/// Maximum number of operations in a transaction on the shared store, before the epoch's own are added.
pub(crate) const MAX_SHARED_OPERATIONS: usize = store::MAX_OPERATIONS - 4;
