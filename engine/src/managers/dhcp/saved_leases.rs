//! Reads and writes the leases of endpoints in the local store. When an endpoint is detached, they pass to the ledger.

use ledger::Leases;
use model::{EndpointId, Lease, Network};
use store::Txn;

use crate::context::Context;
use crate::managers::dhcp::lease::LeaseRecord;
use crate::managers::dhcp::lease_keys;
use crate::schema::access;
use crate::{Error, schema};

/// Saves an endpoint's IPv4 lease. During renumbering, `before` is the lease being replaced.
pub(super) fn save(
    cx: &Context,
    network: &Network,
    id: &EndpointId,
    lease: &Lease,
    before: Option<&Lease>,
) -> Result<(), Error> {
    let record = LeaseRecord { lease: lease.clone(), before: before.cloned() };
    let txn = Txn::new().put(lease_keys::lease_key(&network.id, id), schema::json(&record));
    access::commit_to(&*cx.local, "save the lease of container", id.short(), txn)
}

/// Returns the leases of the endpoint `id`, or `None` if it has no IPv4 lease.
pub(crate) fn read(cx: &Context, network: &Network, id: &EndpointId) -> Result<Option<Leases>, Error> {
    if !network.settings.dhcp {
        return Ok(None);
    }

    let get = |key: String| cx.local.get(&key).map_err(Error::store("read", &key));
    let Some(entry) = get(lease_keys::lease_key(&network.id, id))? else { return Ok(None) };
    let record: LeaseRecord = schema::read(&entry.key, &entry.value)?;
    let v6 = match get(lease_keys::lease6_key(&network.id, id))? {
        Some(entry) => Some(schema::read(&entry.key, &entry.value)?),
        None => None,
    };
    Ok(Some(Leases { v4: record.lease, v6 }))
}

/// Deletes the leases of the endpoint `id`, if it has any.
pub(super) fn delete(cx: &Context, network: &Network, id: &EndpointId) -> Result<(), Error> {
    let mut txn = Txn::new();
    for key in [lease_keys::lease_key(&network.id, id), lease_keys::lease6_key(&network.id, id)] {
        if cx.local.get(&key).map_err(Error::store("read", &key))?.is_some() {
            txn = txn.delete(key);
        }
    }

    if txn.changes.is_empty() {
        return Ok(());
    }
    access::commit_to(&*cx.local, "delete the lease of container", id.short(), txn)
}
