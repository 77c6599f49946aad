//! Link plans for a guard: a namespace of the daemon that keeps a macvlan interface out of its container's reach.
//!
//! ```text
//! container: eth0 ── guard: port ─ br0 ─ uplink ── host: parent
//! ```
//!
//! `eth0` and `uplink` have the same MAC address. The bridge family of nftables filters the frames between them, and,
//! unlike the netdev family, can track connections for network policies.

use std::net::IpAddr;

use model::{Driver, Endpoint, EndpointId, MacAddr, Network};

use crate::object::{Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Port, VethPeer};
use crate::overlay;
use crate::overlay::{BRIDGE, NetnsRef};

/// The name of the macvlan interface in a guard.
pub const UPLINK: &str = "uplink";
/// The name of the veth peer. It is exact, so that a guard cannot get a second one.
const PORT: &str = "port";

// Endpoint tags are odd, so these cannot be the port's.
const BRIDGE_TAG: LinkTag = LinkTag(2);
const UPLINK_TAG: LinkTag = LinkTag(4);

/// The bridge's own address, which never leaves the guard. By default, it would take the endpoint's from the uplink.
const BRIDGE_MAC: MacAddr = MacAddr([0x02, 0x54, 0, 0, 0, 0]);

/// Returns the file name of a guard's namespace in the run directory.
pub fn namespace_name(endpoint: &EndpointId) -> String {
    format!("guard-{}", endpoint.short())
}

/// Plans the container end of a guarded endpoint's veth pair. `parent_mtu` applies unless the endpoint has an MTU.
pub fn endpoint(network: &Network, endpoint: &Endpoint, guard: NetnsRef, parent_mtu: Option<u32>) -> LinkPlan {
    let mut plan = crate::endpoint(network, endpoint);
    let peer = exact_name(PORT).map(|name| VethPeer { netns: Some(guard), name, tag: plan.link.tag });
    plan.link.kind = LinkKind::Veth(peer);
    plan.link.mtu = plan.link.mtu.or(parent_mtu);
    plan
}

/// Plans a guard's bridge, uplink and port, in the order in which they must be configured: attaching the uplink takes
/// the endpoint's MAC address from the port (`br_fdb_add_local` in net/bridge/br_fdb.c).
pub fn links(network: &Network, endpoint: &Endpoint, parent_mtu: Option<u32>) -> Option<[LinkPlan; 3]> {
    let Driver::Macvlan { mode } = network.settings.driver else { return None };
    let own = crate::endpoint(network, endpoint).link;
    let mtu = own.mtu.or(parent_mtu);
    let alias = |name: &str| format!("trunkline {name} {} network {}", endpoint.id.short(), network.name);

    let bridge =
        Link { mac: Some(BRIDGE_MAC), ..Link::new(exact_name(BRIDGE)?, LinkKind::Bridge, BRIDGE_TAG, alias(BRIDGE)) };
    let uplink = Link {
        lower: network.parent.clone(),
        mac: own.mac,
        mtu,
        broadcast_queue: own.broadcast_queue,
        ..Link::new(exact_name(UPLINK)?, LinkKind::Macvlan(mode), UPLINK_TAG, alias(UPLINK))
    };

    // Both ports get all multicast, whatever the LAN's querier does.
    let open = Port { learning: false, multicast_router: true, ..Port::open(BRIDGE.parse().ok()?) };
    let port = overlay::port_plan(own.tag, Port { station: own.mac, ..open.clone() }, mtu, alias(PORT));
    let uplink_port = Port { uplink: true, ..open };
    Some([plan_without_ipv6(bridge, None), plan_without_ipv6(uplink, Some(uplink_port)), port])
}

fn exact_name(name: &str) -> Option<LinkNameSpec> {
    name.parse().ok().map(LinkNameSpec::Exact)
}

fn plan_without_ipv6(link: Link, master: Option<Port>) -> LinkPlan {
    LinkPlan { master, sysctls: crate::endpoint::ipv6_sysctls(false, false), ..LinkPlan::new(link) }
}

/// Returns the last 64 bits of the IPv6 addresses that the endpoint's kernel derives from its MAC address.
pub(crate) fn interface_id(endpoint: &Endpoint) -> Option<u64> {
    endpoint.ep_iface.mac.map(overlay::link_local).and_then(low_bits)
}

/// Returns whether `address` is a link-local or SLAAC address that only `endpoint` can have.
pub fn is_autoconfigured(endpoint: &Endpoint, address: IpAddr) -> bool {
    low_bits(address).is_some_and(|bits| interface_id(endpoint) == Some(bits))
}

fn low_bits(address: IpAddr) -> Option<u64> {
    let IpAddr::V6(address) = address else { return None };
    address.octets().last_chunk().copied().map(u64::from_be_bytes)
}
