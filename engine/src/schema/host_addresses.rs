//! The addresses that hosts of a shared store have on networks with `host_access`, as records.

use crate::{Error, schema};
use model::{HostId, Network, NetworkId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use store::{Entry, Txn};

/// The record of a host's shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shim {
    /// The version of this record's layout.
    pub(crate) schema: u32,
    /// Its addresses, one of each of the network's families.
    pub(crate) addresses: Vec<IpAddr>,
}

pub(crate) fn key(network: &NetworkId, host: &HostId) -> String {
    format!("{}{network}/{host}/", schema::SHIMS)
}

/// The network and the host that a record's key names.
pub(crate) fn parse_key(key: &str) -> Option<(NetworkId, HostId)> {
    let (network, host) = key.strip_prefix(schema::SHIMS)?.trim_end_matches('/').split_once('/')?;
    Some((network.parse().ok()?, host.parse().ok()?))
}

/// Whose a shim's claims are. The network comes last, as in any claim that is not an endpoint's.
pub(crate) fn owner(network: &NetworkId, host: &HostId) -> String {
    format!("shim {host} {network}")
}

/// A shim's record.
pub(crate) fn record(addresses: &[IpAddr]) -> Vec<u8> {
    schema::json(&Shim { schema: 1, addresses: addresses.to_vec() })
}

/// The addresses in a shim's record.
pub(crate) fn addresses(key: &str, value: &[u8]) -> Result<Vec<IpAddr>, Error> {
    schema::read::<Shim>(key, value).map(|shim| shim.addresses)
}

/// Removes a shim's record, as it was read, with its claims.
pub(crate) fn delete(network: &Network, entry: &Entry) -> Result<Txn, Error> {
    let addresses = addresses(&entry.key, &entry.value)?;
    let txn = Txn::new().unchanged(entry.key.clone(), entry.revision).delete(entry.key.clone());
    let claims: std::collections::BTreeSet<String> = addresses.iter().map(|a| schema::claim_key(network, *a)).collect();
    Ok(claims.into_iter().fold(txn, Txn::delete))
}
