//! How this host sends and receives frames on the LAN of a parent interface.

use kernel::LanInterface;
use model::{Driver, HostId, LinkName, MacAddr, MacvlanMode, Network};

use crate::context::Context;
use crate::registry::addresses::excluded_addresses;

/// Returns the interface through which this host reaches a network's LAN, or `None` if the network has no LAN.
pub(crate) fn lan_interface(cx: &Context, network: &Network) -> Option<LanInterface> {
    let parent = excluded_addresses::lan(network)?.clone();
    Some(lan_interface_on(cx, parent, network.settings.driver))
}

/// Returns the interface through which this host reaches the LAN of `parent`, for a network that uses `driver`.
pub(crate) fn lan_interface_on(cx: &Context, parent: LinkName, driver: Driver) -> LanInterface {
    let use_macvlan = matches!(driver, Driver::Macvlan { mode } if mode != MacvlanMode::Passthru);
    let hardware = cx.kernel.host_link(&parent).unwrap_or_default().and_then(|link| link.mac);
    LanInterface { mac: source_mac(&cx.this_host.id, &parent, hardware), parent, use_macvlan }
}

/// Returns whether `parent` exists, is up and has a carrier.
pub(crate) fn is_connected(cx: &Context, parent: &LinkName) -> bool {
    matches!(cx.kernel.host_link(parent), Ok(Some(link)) if link.up && link.carrier)
}

/// Derives the source MAC address for the frames that this host sends on `parent`.
///
/// The address is stable because some switch ports limit the number of MAC addresses. It differs per parent because two
/// NICs may share a LAN, and macvlan treats a broadcast from one of its own addresses as an echo and does not deliver
/// it to its other interfaces (drivers/net/macvlan.c, `macvlan_multicast_rx`). For the same reason, it
/// depends on the parent's `hardware` address: a copy of this host has the same ID, and could otherwise not probe the
/// original's containers.
fn source_mac(host: &HostId, parent: &LinkName, hardware: Option<MacAddr>) -> MacAddr {
    let digits = host.as_str().get(..12).and_then(|text| u64::from_str_radix(text, 16).ok()).unwrap_or_default();
    let bytes = parent.as_str().bytes().chain(hardware.into_iter().flat_map(|mac| mac.0));
    let mixed = bytes.fold(digits, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    let [_, _, entropy @ ..] = mixed.to_be_bytes();
    MacAddr::from_entropy(entropy)
}
