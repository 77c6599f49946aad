//! Endpoints that come back under their names: whether what they had is still free on the LAN, and the end of the
//! records that tell of it ([`crate::schema::sticky`]).

use crate::context::Context;
use crate::host::links::ADDRESS_IN_USE;
use crate::managers::probe::addresses::{filter_unprobed, pass_over_taken};
use crate::managers::set::Managers;
use crate::registry::request::{EndpointRequest, endpoint_name};
use crate::registry::sticky::former_of;
use crate::schema::sticky;
use crate::schema::sticky::FORMER;
use crate::{Error, schema};
use model::{Attachment, Endpoint, EndpointId, Network, NetworkId};
use std::collections::BTreeSet;
use std::net::IpAddr;
use store::{Entry, MAX_OPERATIONS, Txn};

/// Asks the LAN whether somebody has taken what an endpoint had that comes back. Who has keeps it. A container that
/// is started again at once waits for no answer (`note_left`).
pub(crate) fn look_for_new_owners(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    id: &EndpointId,
    wish: &EndpointRequest,
    at: &Attachment,
) -> Result<(), Error> {
    let (network, addresses) = {
        let registry = cx.registry.lock();
        let (network, name) = (registry.network(reference)?, endpoint_name(&registry, wish, at, id)?);
        let Some(had) = former_of(&registry, network, &name, wish) else { return Ok(()) };
        // What is asked for by name was looked at already.
        let wanted = |a: &&IpAddr| if a.is_ipv4() { wish.ip.is_none() } else { wish.ip6.is_none() };
        let free = |a: &&IpAddr| registry.addresses.plan().is_allocatable(&network.name, **a);
        let free = had.addresses.iter().filter(wanted).filter(free);
        (network.clone(), free.copied().collect::<Vec<_>>())
    };
    pass_over_taken(&managers.probe, cx, &network, &filter_unprobed(&managers.probe, &network, addresses));
    Ok(())
}

/// Whether the kernel refused a link because another one on the parent has what its endpoint had before: the MAC
/// address, or with ipvlan an address. It is not asked for again.
pub(crate) fn is_former_taken(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let Some(name) = sticky::name_of(endpoint).filter(|_| source.errno() == Some(ADDRESS_IN_USE)) else {
        return false;
    };
    let mut registry = cx.registry.lock();
    let had = registry.former.get(&network.id, name).is_some_and(|had| had.mac == endpoint.ep_iface.mac);
    if had {
        registry.former.forget(&network.id, name.as_str());
    }
    had
}

/// Removes the records of a network's former endpoints. The network is gone. What can't be removed now goes with
/// the next audit.
pub(crate) fn forget_former_of(cx: &Context, network: &NetworkId) {
    let listed = cx.store.list(&sticky::prefix(network));
    let removed = listed.and_then(|(entries, _)| remove_records(cx, entries.iter()));
    if let Err(error) = removed {
        tracing::info!(%network, %error, "failed to remove previous address assignments");
    }
}

/// Removes the records of former endpoints whose network is gone: an earlier version removed it, or a crash came
/// between. `entries`: all that the store has.
pub(crate) fn forget_stray_former(cx: &Context, entries: &[Entry]) -> Result<(), Error> {
    let below = |prefix: &'static str| entries.iter().filter(move |entry| entry.key.starts_with(prefix));
    let networks: BTreeSet<&str> = below(schema::NETWORKS).map(|e| &e.key[schema::NETWORKS.len()..]).collect();
    let network = |entry: &Entry| sticky::parse_key(&entry.key).map(|(network, _)| format!("{network}/"));
    let is_stray = |entry: &&Entry| network(entry).is_some_and(|network| !networks.contains(network.as_str()));
    remove_records(cx, below(FORMER).filter(is_stray)).map_err(Error::store("remove", "expired sticky addresses"))
}

fn remove_records<'a>(cx: &Context, entries: impl Iterator<Item = &'a Entry>) -> Result<(), store::Error> {
    let keys: Vec<&String> = entries.map(|entry| &entry.key).collect();
    keys.chunks(MAX_OPERATIONS).try_for_each(|some| {
        let txn = some.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str()));
        cx.store.commit(txn).map(drop)
    })
}
