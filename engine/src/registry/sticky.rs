//! Endpoints that leave, and come back under their names to what they had.

use crate::registry::Registry;
use crate::registry::request::{EndpointRequest, mac_holder};
use crate::schema::sticky;
use crate::schema::sticky::{Departure, Former};
use model::{Endpoint, Name, Network, NetworkId, Timestamp};
use std::net::IpAddr;

/// What the store is to remember of an endpoint that leaves now.
pub(crate) fn departure(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<Departure> {
    let (name, had) = sticky::of(network, endpoint, now)?;
    let forgotten = registry.former.surplus(&network.id, &name);
    Some(Departure { name, had, forgotten })
}

/// The store remembers it.
pub(crate) fn remember(registry: &mut Registry, network: &NetworkId, departure: Departure) {
    if registry.networks.contains_key(network) {
        registry.former.remember(network, departure);
    }
}

/// Takes records over, as keys and values. What they tell of was in use before, which the address plan of a host
/// that has just started does not know: freed addresses are given out last.
pub(crate) fn load_former<'a>(registry: &mut Registry, records: impl Iterator<Item = (&'a str, &'a [u8])>) {
    let mut read: Vec<(NetworkId, &str, Former)> = Vec::new();
    for (key, value) in records {
        match (sticky::parse_key(key), sticky::read(key, value)) {
            (Some((network, name)), Ok(had)) => read.push((network, name, had)),
            (_, Err(error)) => tracing::error!(%error, "skipping invalid record of a previous address assignment"),
            (None, _) => {}
        }
    }
    read.sort_by_key(|(_, _, had)| had.left);
    for (network, name, had) in read {
        let Some(network) = registry.networks.get(&network) else { continue };
        let (addresses, fixed) = (had.addresses.clone(), had.fixed);
        if !registry.former.put(&network.id, name, had) {
            continue;
        }
        for address in addresses {
            match fixed {
                true => registry.addresses.plan.deprioritize(&network.name, address),
                false => registry.addresses.plan.mark_released(&network.name, address),
            }
        }
    }
}

/// What an endpoint had before that is asked for.
pub(crate) fn former_of<'a>(
    registry: &'a Registry,
    network: &Network,
    name: &Name,
    wish: &EndpointRequest,
) -> Option<&'a Former> {
    registry.former.get(&network.id, sticky::lasting_name(Some(name), wish.owner.as_ref(), &wish.aliases)?)
}

/// Has an endpoint that comes back ask for what it had, as far as that is free and it does not ask for anything
/// else. True: it asks for more now.
///
/// Whoever can write to a shared store can write such records. So they bring no address that the plan would not
/// give, and no MAC address of a card (IEEE 802: those are not locally administered). Who wants others asks each
/// time.
pub(crate) fn ask_for_former(registry: &Registry, network: &Network, name: &Name, wish: &mut EndpointRequest) -> bool {
    let Some(had) = former_of(registry, network, name, wish).cloned() else { return false };
    let asked_before = (wish.ip, wish.ip6, wish.mac);
    let mut all = true;
    for address in had.addresses {
        let asked = if address.is_ipv4() { wish.ip.map(IpAddr::V4) } else { wish.ip6.map(IpAddr::V6) };
        match (asked, address) {
            (Some(asked), _) => all &= asked == address,
            (None, _) if !registry.addresses.plan.is_allocatable(&network.name, address) => all = false,
            (None, IpAddr::V4(address)) => wish.ip = Some(address),
            (None, IpAddr::V6(address)) => wish.ip6 = Some(address),
        }
    }
    // It may be made of an address.
    let mac = had.mac.filter(|mac| all && wish.mac.is_none() && mac.is_local());
    let mac = mac.filter(|mac| mac_holder(registry, network, *mac).is_none());
    wish.mac = wish.mac.or(mac);
    asked_before != (wish.ip, wish.ip6, wish.mac)
}
