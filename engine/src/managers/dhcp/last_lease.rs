//! Remembers each client's latest leases after its endpoint is gone, in `last-lease/<nid>/<client>/`.
//!
//! A returning client requests the same address. If no server responds, it starts with that address, as dhclient does
//! with a recorded lease. Records never expire, because the clock is least reliable at boot, when they are needed.

use std::cmp::Reverse;

use model::{Lease, Lease6, MacAddr, NetworkId};
use serde::{Deserialize, Serialize};
use store::{Entry, MAX_OPERATIONS, Txn};

use crate::context::Context;
use crate::managers::dhcp::lease_keys;
use crate::managers::dhcp::lease_keys::LAST_LEASES;
use crate::schema::access;
use crate::{Error, schema};

/// The number of clients that a host remembers.
const CAPACITY: usize = 4096;

/// A client's latest leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastLease {
    #[serde(flatten)]
    pub(super) lease: Lease,
    /// The DHCPv6 lease that the client had when it stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lease6: Option<Lease6>,
    /// The ID of the stopped container or sandbox, whose removal releases the leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) container: Option<String>,
    /// Whether the leases were returned to their servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_released: bool,
}

impl LastLease {
    pub(super) fn new(lease: Lease) -> Self {
        Self { lease, lease6: None, container: None, is_released: false }
    }

    /// Extends `txn` to write this record.
    pub(super) fn put(&self, txn: Txn, network: &NetworkId) -> Txn {
        txn.put(lease_keys::last_lease_key(network, self.lease.client.id), schema::json(self))
    }
}

/// Records `lease` as its client's latest. A failure is only logged, because the lease itself is unaffected.
pub(super) fn remember_lease(cx: &Context, network: &NetworkId, lease: &Lease) {
    let txn = LastLease::new(lease.clone()).put(Txn::new(), network);
    if let Err(error) = access::commit_to(&*cx.local, "remember the lease for", lease.address, txn) {
        tracing::warn!(%error, "failed to remember a DHCP lease");
    }
}

pub(super) fn last_lease(cx: &Context, network: &NetworkId, client: MacAddr) -> Result<Option<LastLease>, Error> {
    let key = lease_keys::last_lease_key(network, client);
    let entry = cx.local.get(&key).map_err(Error::store("read", &key))?;
    Ok(entry.and_then(|entry| schema::read(&entry.key, &entry.value).ok()))
}

/// Lists the records of all networks: those that are not released first, and the most recently written first.
pub(super) fn last_leases(cx: &Context) -> Result<Vec<(NetworkId, LastLease)>, Error> {
    let (entries, _) = cx.local.list(LAST_LEASES).map_err(Error::store("list", LAST_LEASES))?;
    let mut all: Vec<_> = entries.iter().filter_map(parse_entry).collect();
    all.sort_by_key(|(revision, _, last)| (last.is_released, Reverse(*revision)));
    Ok(all.into_iter().map(|(_, network, last)| (network, last)).collect())
}

/// Returns the revision, network and content of a record, or `None` if it is invalid.
fn parse_entry(entry: &Entry) -> Option<(u64, NetworkId, LastLease)> {
    let network = entry.key.split('/').nth(1)?.parse().ok()?;
    let last = schema::read(&entry.key, &entry.value).ok()?;
    Some((entry.revision, network, last))
}

/// Returns whether the address of `lease` has since been leased to another client on this host.
pub(super) fn is_superseded(cx: &Context, network: &NetworkId, lease: &Lease) -> Result<bool, Error> {
    let leases = last_leases(cx)?;
    let latest = leases.iter().find(|(id, last)| id == network && last.lease.address.addr() == lease.address.addr());
    Ok(latest.is_some_and(|(_, last)| last.lease.client.id != lease.client.id))
}

/// Deletes the records above the capacity, and those of the networks for which `is_removed` returns `true`. Returns
/// their networks and clients.
pub(super) fn forget(
    cx: &Context,
    is_removed: impl Fn(&NetworkId) -> bool,
) -> Result<Vec<(NetworkId, MacAddr)>, Error> {
    let clients = last_leases(cx)?.into_iter().map(|(network, last)| (network, last.lease.client.id));
    let (mut obsolete, kept): (Vec<_>, Vec<_>) = clients.partition(|(network, _)| is_removed(network));
    obsolete.extend(kept.into_iter().skip(CAPACITY));

    for batch in obsolete.chunks(MAX_OPERATIONS) {
        let mut txn = Txn::new();
        for (network, client) in batch {
            txn = txn.delete(lease_keys::last_lease_key(network, *client));
        }
        access::commit_to(&*cx.local, "delete", "old DHCP leases", txn)?;
    }
    Ok(obsolete)
}
