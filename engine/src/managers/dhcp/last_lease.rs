//! Remembers each client's latest lease after its endpoint is gone, in `last-lease/<nid>/<client>/`.
//!
//! A returning client requests the same address. If no server responds, it starts with that address, as dhclient does
//! with a recorded lease. Docker starts a container only once at boot, which may be long before the router is up.

use crate::context::Context;
use crate::managers::dhcp::keys::{LAST_LEASES, last_lease_key};
use crate::schema::access::commit_to;
use crate::system::now;
use crate::{Error, schema};
use model::{Lease, LeaseClient, Network, NetworkId};
use std::cmp::Reverse;
use store::Txn;

/// How long a lease is remembered after it expires.
const RETENTION_MS: u64 = 7 * 24 * 3600 * 1000;
/// The number of leases that a host remembers. The most recently renewed ones are kept.
const CAPACITY: usize = 4096;

/// Records `lease` as its client's latest. A failure is only logged, because the record is a hint.
pub(super) fn remember_lease(cx: &Context, network: &Network, lease: &Lease) {
    let txn = Txn::new().put(last_lease_key(&network.id, lease.client.id), schema::json(lease));
    if let Err(error) = commit_to(&*cx.local, "remember the lease for", lease.address, txn) {
        tracing::warn!(%error, "failed to remember a DHCP lease");
    }
}

/// Returns the latest lease of `client`, if it is still in one of the network's subnets.
pub(super) fn last_lease(cx: &Context, network: &Network, client: &LeaseClient) -> Option<Lease> {
    let entry = cx.local.get(&last_lease_key(&network.id, client.id)).ok()??;
    let lease: Lease = schema::read(&entry.key, &entry.value).ok()?;
    let is_usable = is_recent(&lease) && network.subnet_of(lease.address.addr().into()).is_some();
    is_usable.then(|| Lease { client: client.clone(), ..lease })
}

/// Deletes old leases, and those of the networks for which `is_removed` returns `true`.
pub(super) fn forget_leases(cx: &Context, is_removed: impl Fn(&NetworkId) -> bool) -> Result<(), Error> {
    let (mut kept, mut obsolete) = (Vec::new(), Vec::new());
    for entry in cx.local.list(LAST_LEASES).map_err(Error::store("list", LAST_LEASES))?.0 {
        let network = entry.key.split('/').nth(1).and_then(|id| id.parse().ok()).filter(|id| !is_removed(id));
        match network.and(schema::read::<Lease>(&entry.key, &entry.value).ok()).filter(is_recent) {
            Some(lease) => kept.push((Reverse(lease.since), entry.key)),
            None => obsolete.push(entry.key),
        }
    }
    kept.sort();
    obsolete.extend(kept.into_iter().skip(CAPACITY).map(|(_, key)| key));
    // A transaction holds a limited number of changes.
    obsolete.chunks(32).try_for_each(|keys| {
        commit_to(&*cx.local, "delete", "old DHCP leases", keys.iter().fold(Txn::new(), Txn::delete))
    })
}

fn is_recent(lease: &Lease) -> bool {
    lease.expires_at().is_none_or(|end| now().0 < end.0.saturating_add(RETENTION_MS))
}
