//! Records the addresses of removed endpoints in `sticky/<nid>/<address>/`, so that the ledgers of other hosts,
//! and of a host that is restored from a backup, learn of them.
//!
//! Each record is written with its endpoint's removal and is only a hint to the ledger. Records are keyed by address
//! because one name can have several: on different hosts, for different interfaces, or for the replicas of a job.

use ledger::PreviousAssignment;
use model::{Endpoint, Network, NetworkId, Timestamp};
use store::Txn;

use crate::schema;

pub(crate) const PREVIOUS_ASSIGNMENTS: &str = "sticky/";

/// A removed endpoint's assignment, and the keys of the older assignments that it evicts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) key: String,
    pub(crate) assignment: PreviousAssignment,
    pub(crate) evicted: Vec<String>,
}

/// Returns the key prefix of a network's previous assignments.
pub(crate) fn prefix(network: &NetworkId) -> String {
    format!("{PREVIOUS_ASSIGNMENTS}{network}/")
}

/// Parses the network ID and the last segment of an assignment's key.
pub(crate) fn parse_key(key: &str) -> Option<(NetworkId, &str)> {
    let (network, name) = key.strip_prefix(PREVIOUS_ASSIGNMENTS)?.strip_suffix('/')?.split_once('/')?;
    Some((network.parse().ok()?, name))
}

/// Returns the key and assignment to record when `endpoint` is removed, or `None` if it cannot be recognized again.
pub(crate) fn assignment_of(
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<(String, PreviousAssignment)> {
    let assignment = PreviousAssignment::of(endpoint, now);
    if !assignment.holder.is_recognizable() {
        return None;
    }

    let key = match assignment.mac {
        // A DHCP server can give the IP address to another container at any time.
        Some(mac) if network.settings.dhcp || assignment.addresses.is_empty() => mac.to_string(),
        _ => assignment.addresses.first()?.to_string(),
    };
    Some((key.replace(':', "-"), assignment))
}

/// Extends `txn` to write the assignment in `departure` and delete the evicted ones.
pub(crate) fn add(txn: Txn, network: &NetworkId, departure: Option<&Departure>) -> Txn {
    let Some(departure) = departure else { return txn };
    let prefix = prefix(network);
    let mut txn = txn.put(format!("{prefix}{}/", departure.key), schema::json(&departure.assignment));
    for segment in &departure.evicted {
        txn = txn.delete(format!("{prefix}{segment}/"));
    }
    txn
}
