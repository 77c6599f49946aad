//! How this host sends and receives frames on the LAN of a parent interface.

use crate::context::Context;
use crate::registry::excluded_addresses::lan;
use kernel::LanInterface;
use model::{Driver, HostId, LinkName, MacAddr, MacvlanMode, Network};

/// Where this host talks on a network's LAN, if it is on one.
pub(crate) fn lan_place(cx: &Context, network: &Network) -> Option<LanInterface> {
    let parent = lan(network)?.clone();
    Some(place_on(cx, parent, network.settings.driver))
}

/// The same on a parent that a network with this driver is to have.
pub(crate) fn place_on(cx: &Context, parent: LinkName, driver: Driver) -> LanInterface {
    let beside = matches!(driver, Driver::Macvlan { mode } if mode != MacvlanMode::Passthru);
    LanInterface { mac: own_mac(&cx.this_host.id, &parent), parent, use_macvlan: beside }
}

/// The MAC address that this host asks by. It never changes, because some switch ports allow only a few. Each
/// parent has its own, because two cards may be on one LAN: macvlan takes a broadcast from the address of one of its
/// links for an echo, and keeps it from the others (drivers/net/macvlan.c, `macvlan_multicast_rx`).
fn own_mac(me: &HostId, parent: &LinkName) -> MacAddr {
    let digits = me.as_str().get(..12).and_then(|text| u64::from_str_radix(text, 16).ok()).unwrap_or_default();
    let mixed = parent.as_str().bytes().fold(digits, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    let [_, _, a, b, c, d, e, f] = mixed.to_be_bytes();
    MacAddr::from_entropy([a, b, c, d, e, f])
}
