//! Link plans for a guard: a namespace of the daemon that keeps a macvlan interface out of its container's reach.
//!
//! ```text
//! container: eth0 ── guard: port, uplink ── host: parent
//! ```
//!
//! `eth0` and `uplink` have the same MAC address. Only the [port filter](crate::port_filter) passes frames between
//! `port` and `uplink`, so a frame that skips it goes nowhere.

use std::net::IpAddr;

use model::{Driver, Endpoint, EndpointId, Network, Settings};

use crate::object::{Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, VethPeer};
use crate::overlay;
use crate::overlay::NetnsRef;

/// The name of the macvlan interface in a guard.
const UPLINK: &str = "uplink";
/// The name of the veth peer. It is exact, so that a guard cannot get a second one.
const PORT: &str = "port";

// Endpoint tags are odd, so this cannot be the port's.
const UPLINK_TAG: LinkTag = LinkTag(4);

/// Returns the file name of a guard's namespace in the run directory.
pub fn namespace_name(endpoint: &EndpointId) -> String {
    format!("guard-{}", endpoint.short())
}

/// Plans the container end of a guarded endpoint's veth pair. `parent_mtu` applies unless the endpoint has an MTU.
pub fn endpoint(network: &Network, endpoint: &Endpoint, guard: NetnsRef, parent_mtu: Option<u32>) -> LinkPlan {
    let mut plan = crate::endpoint(network, endpoint);
    let peer = exact_name(PORT).map(|name| VethPeer { netns: Some(guard), name, tag: plan.link.tag, mac: None });
    plan.link.kind = LinkKind::Veth(peer);
    plan.link.mtu = plan.link.mtu.or(parent_mtu);
    plan
}

/// Plans a guard's uplink and port.
pub fn links(network: &Network, endpoint: &Endpoint, parent_mtu: Option<u32>) -> Option<[LinkPlan; 2]> {
    let Driver::Macvlan { mode } = network.settings.driver else { return None };
    let own = crate::endpoint(network, endpoint).link;
    let mtu = own.mtu.or(parent_mtu);
    let alias = |name: &str| format!("trunkline {name} {} network {}", endpoint.id.short(), network.name);

    let uplink = Link {
        lower: network.parent.clone(),
        mac: own.mac,
        mtu,
        broadcast_queue: own.broadcast_queue,
        ..Link::new(exact_name(UPLINK)?, LinkKind::Macvlan(mode), UPLINK_TAG, alias(UPLINK))
    };

    let port = Link { mtu, ..Link::new(exact_name(PORT)?, LinkKind::Veth(None), own.tag, alias(PORT)) };

    let plan = |link| LinkPlan { sysctls: crate::endpoint::static_ipv6_sysctls(false), ..LinkPlan::new(link) };
    Some([plan(uplink), plan(port)])
}

/// Returns the floating IPs that a guarded endpoint may claim.
pub(crate) fn floating_ips<'a>(settings: &'a Settings, endpoint: &Endpoint) -> &'a [IpAddr] {
    if endpoint.container.rootless { &[] } else { &settings.floating_ips }
}

/// Returns the addresses from which a guarded endpoint may send, apart from those that derive from its MAC address.
/// `leased` is the address from its DHCPv6 lease.
pub fn sources(settings: &Settings, endpoint: &Endpoint, leased: Option<IpAddr>) -> Vec<Neighbor> {
    let assigned = endpoint.ep_iface.addresses().map(|address| address.addr());
    pairs(endpoint, assigned.chain(leased).chain(floating_ips(settings, endpoint).iter().copied()))
}

/// Pairs `addresses` with the endpoint's MAC address.
pub fn pairs(endpoint: &Endpoint, addresses: impl IntoIterator<Item = IpAddr>) -> Vec<Neighbor> {
    let Some(mac) = endpoint.ep_iface.mac else { return Vec::new() };
    addresses.into_iter().map(|address| Neighbor { address, mac }).collect()
}

fn exact_name(name: &str) -> Option<LinkNameSpec> {
    name.parse().ok().map(LinkNameSpec::Exact)
}

/// Returns the last 64 bits of the IPv6 addresses that the endpoint's kernel derives from its MAC address.
fn interface_id(endpoint: &Endpoint) -> Option<u64> {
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
