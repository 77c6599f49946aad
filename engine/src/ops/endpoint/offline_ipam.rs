//! Addresses for an engine while the shared store is unreachable. Docker asks for an address before it names the
//! endpoint, and gives it back after that endpoint is gone. After a power cut it starts its containers whether the
//! store answers or not, and does not try again. This host still holds the addresses of its endpoints that left
//! meanwhile ([`crate::records::cluster::outbox`]): one of those is lent to the engine, until it names the endpoint.

use crate::Error;
use crate::context::Context;
use crate::locks::{LockGuard, Locks};
use crate::registry::Registry;
use crate::registry::outbox::{Lent, OutboxEntry};
use crate::registry::reserved_addresses::Wanted;
use crate::system::now;
use ipnet::IpNet;
use model::{EndpointId, MacAddr, Network, NetworkId, Timestamp};
use std::net::IpAddr;

/// Whether what an engine asked for has waited for its next step for too long.
pub(crate) fn is_stale(cx: &Context, since: Timestamp) -> bool {
    u128::from(now().0.saturating_sub(since.0)) > cx.this_host.engine_grace.as_millis()
}

/// A departed endpoint's entry, and the right to change it.
type Held<'a> = (OutboxEntry, LockGuard<'a>);

/// Takes the right to change the first of these entries that nobody is changing.
fn take_first<'a>(registry: &Registry, locks: &'a Locks, ids: Vec<EndpointId>) -> Option<Held<'a>> {
    let (id, lock) = ids.into_iter().find_map(|id| Some((id.clone(), locks.try_endpoint(&id)?)))?;
    Some((registry.outbox.get(&id)?.clone(), lock))
}

/// The entry that has all these addresses, for an endpoint that is to have them.
pub(crate) fn entry_with<'a>(
    registry: &Registry,
    locks: &'a Locks,
    network: &Network,
    addresses: &[IpNet],
) -> Option<Held<'a>> {
    let has = |entry: &OutboxEntry, a: &IpNet| entry.departed.ep_iface.addresses().any(|own| own == *a);
    let fits = |entry: &&OutboxEntry| {
        entry.network.id == network.id && entry.is_vacant() && addresses.iter().all(|a| has(entry, a))
    };
    let found = registry.outbox.values().filter(fits).map(|entry| entry.departed.id.clone()).collect();
    if addresses.is_empty() { None } else { take_first(registry, locks, found) }
}

/// The MAC address of an endpoint that left: to that a DHCP server gives the same address again, which this host may
/// use while the store is away. The new endpoint's identifier chooses among several, so that those that start at once
/// take different ones.
pub(crate) fn mac_of_departed(registry: &Registry, network: &NetworkId, new: &EndpointId) -> Option<MacAddr> {
    let vacant = registry.outbox.values().filter(|entry| entry.network.id == *network && entry.is_vacant());
    let macs: Vec<MacAddr> = vacant.filter_map(|entry| entry.departed.ep_iface.mac).collect();
    macs.get(plan::LinkTag::of(new.as_str()).0 as usize / 2 % macs.len().max(1)).copied()
}

/// An address that is wanted and that a departed endpoint had. One that `docker run --ip` named is there for whoever
/// names it again: its container may start later. An engine asks for those of two families one after the other: the
/// second comes from the entry that the first came from.
fn vacant(registry: &Registry, network: &NetworkId, wanted: Wanted) -> Vec<(EndpointId, IpNet)> {
    let fits = |a: &IpNet| match wanted {
        Wanted::Address(address) => a.addr() == address,
        Wanted::In(subnet) => subnet.contains(&a.addr()),
    };
    let mut found = Vec::new();
    let by_name = matches!(wanted, Wanted::Address(_));
    let fitting = |entry: &&OutboxEntry| entry.network.id == *network && (by_name || !entry.departed.fixed);
    for entry in registry.outbox.values().filter(|entry| entry.is_vacant()).filter(fitting) {
        let lent = entry.lent.as_ref().map_or(&[][..], |lent| &lent.addresses);
        let is_free = |a: &IpNet| {
            !lent.contains(&a.addr()) && registry.addresses.outsiders().has(&entry.network, a.addr()).is_none()
        };
        let free = entry.departed.ep_iface.addresses().find(|a| fits(a) && is_free(a));
        found.extend(free.map(|address| (lent.is_empty(), entry.departed.id.clone(), address)));
    }
    found.sort_by_key(|(is_new, ..)| *is_new);
    found.into_iter().map(|(_, id, address)| (id, address)).collect()
}

/// Lends an engine an address of an endpoint that left. None: this host holds none that fits.
pub(crate) fn lend(cx: &Context, network: &NetworkId, wanted: Wanted) -> Result<Option<IpNet>, Error> {
    let (mut entry, address, _lock) = {
        let registry = cx.registry.lock();
        let found = vacant(&registry, network, wanted).into_iter().find_map(|(id, address)| {
            let (entry, lock) = take_first(&registry, &cx.locks, vec![id])?;
            Some((entry, address, lock))
        });
        let Some(found) = found else { return Ok(None) };
        found
    };
    let lent = entry.lent.get_or_insert_with(|| Lent::new(Vec::new(), now()));
    lent.addresses.push(address.addr());
    lent.fixed |= matches!(wanted, Wanted::Address(_));
    lent.since = now();
    cx.records.update_outbox(&entry)?;
    Ok(Some(address))
}

/// An engine gives back an address that it was lent, or that its endpoint had. False: it was not lent.
pub(super) fn take_back(cx: &Context, network: &NetworkId, address: IpAddr) -> Result<bool, Error> {
    let is_it = |entry: &&OutboxEntry| {
        entry.network.id == *network && entry.lent.as_ref().is_some_and(|lent| lent.addresses.contains(&address))
    };
    let Some(id) = cx.registry.lock().outbox.values().find(is_it).map(|entry| entry.departed.id.clone()) else {
        return Ok(false);
    };
    end_loan(cx, &id, |lent| lent.addresses.retain(|a| *a != address))?;
    Ok(true)
}

/// Takes back what no endpoint came for, or all that is lent of a network that is to go.
pub(super) fn end_loans(cx: &Context, of: Option<&NetworkId>) -> Result<(), Error> {
    let over = |entry: &&OutboxEntry| match of {
        Some(network) => entry.network.id == *network && entry.lent.is_some(),
        None => entry.lent.as_ref().is_some_and(|lent| is_stale(cx, lent.since)),
    };
    let ids: Vec<_> = cx.registry.lock().outbox.values().filter(over).map(|entry| entry.departed.id.clone()).collect();
    ids.iter().try_for_each(|id| end_loan(cx, id, |lent| lent.addresses.clear()))
}

fn end_loan(cx: &Context, departed: &EndpointId, change: impl FnOnce(&mut Lent)) -> Result<(), Error> {
    let _lock = cx.locks.endpoint(departed);
    let Some(mut entry) = cx.registry.lock().outbox.get(departed).cloned() else { return Ok(()) };
    if let Some(lent) = &mut entry.lent {
        change(lent);
    }
    entry.lent = entry.lent.filter(|lent| !lent.addresses.is_empty());
    cx.records.update_outbox(&entry)
}
