//! Addresses that endpoints of this host left while the shared store was away: the one kind that it can give out then.

use crate::locks::{LockGuard, Locks};
use crate::registry::Registry;
use crate::registry::outbox::OutboxEntry;
use crate::registry::request::EndpointRequest;
use crate::schema::sticky;
use model::{EndpointId, EndpointInterface, Name, Network};

/// The departed endpoints whose addresses fit, the one of this name first: a container that is made anew gets back
/// what it had.
fn reusable(registry: &Registry, network: &Network, wish: &EndpointRequest, name: &Name) -> Vec<EndpointId> {
    let name = sticky::lasting_name(Some(name), wish.owner.as_ref(), &wish.aliases);
    let is_same = |entry: &OutboxEntry| name.is_some() && sticky::name_of(&entry.departed) == name;
    let by_name = wish.ip.is_some() || wish.ip6.is_some();
    let fits = |entry: &&OutboxEntry| {
        let has = &entry.departed.ep_iface;
        entry.departed.network == network.id
            && entry.is_vacant()
            && entry.lent.is_none()
            && has.addresses().all(|a| registry.addresses.outsiders.has(network, a.addr()).is_none())
            // What was asked for by name waits for its container.
            && (by_name || !entry.departed.fixed || is_same(entry))
            && wish.ip.is_none_or(|ip| has.addr.is_some_and(|a| a.addr() == ip))
            && wish.ip6.is_none_or(|ip| has.addrv6.is_some_and(|a| a.addr() == ip))
    };
    let mut fitting: Vec<&OutboxEntry> = registry.outbox.values().filter(fits).collect();
    fitting.sort_by_key(|entry| !is_same(entry));
    fitting.into_iter().map(|entry| entry.departed.id.clone()).collect()
}

/// What an attach without the store gets: addresses, the entry that they are in, and the right to change it.
pub(crate) type Reused<'a> = (EndpointInterface, OutboxEntry, LockGuard<'a>);

/// Addresses of this host's that no endpoint has, for an endpoint of this network and name.
pub(crate) fn reuse_addresses<'a>(
    registry: &Registry,
    locks: &'a Locks,
    network: &Network,
    wish: &EndpointRequest,
    name: &Name,
) -> Option<Reused<'a>> {
    // The store may just be receiving that one of them is free.
    let (id, lock) = reusable(registry, network, wish, name).into_iter().find_map(|id| {
        let lock = locks.try_endpoint(&id)?;
        Some((id, lock))
    })?;
    let entry = registry.outbox.get(&id)?.clone();
    let had = &entry.departed.ep_iface;
    Some((EndpointInterface { mac: wish.mac.or(had.mac), ..had.clone() }, entry, lock))
}
