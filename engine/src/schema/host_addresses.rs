//! Records of each cluster host's addresses on networks with `host_access`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::{HostId, Network, NetworkId};
use serde::{Deserialize, Serialize};
use store::{Entry, Txn};

use crate::schema::claim_record::Claim;
use crate::{Error, schema};

/// The stored addresses of one host's host-access interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostAccessRecord {
    /// One address for each of the network's IP families.
    pub(crate) addresses: Vec<IpAddr>,
}

pub(crate) fn key(network: &NetworkId, host: &HostId) -> String {
    format!("{}{network}/{host}/", schema::HOST_ACCESS)
}

/// Returns the prefix of the records of all hosts on `network`.
pub(crate) fn prefix(network: &NetworkId) -> String {
    format!("{}{network}/", schema::HOST_ACCESS)
}

/// Parses the network and host IDs from a host-access key.
pub(crate) fn parse_key(key: &str) -> Option<(NetworkId, HostId)> {
    let (network, host) = key.strip_prefix(schema::HOST_ACCESS)?.strip_suffix('/')?.split_once('/')?;
    Some((network.parse().ok()?, host.parse().ok()?))
}

/// Returns the value of the claim of a host-access address.
pub(crate) fn owner(network: &NetworkId, host: &HostId) -> Vec<u8> {
    Claim { host_access: Some(network.clone()), ..Claim::new(host) }.value()
}

/// Serializes a host-access record.
pub(crate) fn record(addresses: &[IpAddr]) -> Vec<u8> {
    schema::json(&HostAccessRecord { addresses: addresses.to_vec() })
}

/// Parses the addresses from a host-access record.
pub(crate) fn addresses(key: &str, value: &[u8]) -> Result<Vec<IpAddr>, Error> {
    schema::read::<HostAccessRecord>(key, value).map(|record| record.addresses)
}

/// Builds a transaction that deletes a host-access record and its claims, if the record is unchanged.
pub(crate) fn delete(network: &Network, entry: &Entry) -> Result<Txn, Error> {
    let addresses = addresses(&entry.key, &entry.value)?;
    let txn = Txn::new().unchanged(entry.key.clone(), entry.revision).delete(entry.key.clone());
    let claims: BTreeSet<String> = addresses.iter().map(|address| schema::claim_key(network, *address)).collect();
    Ok(claims.into_iter().fold(txn, Txn::delete))
}
