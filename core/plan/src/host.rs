//! Link plans for the host namespace: managed parent interfaces and host-access interfaces.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{HostId, LinkName, MacAddr, MacvlanMode, Network, NetworkId, ProvisionedKind, ProvisionedLink};

use crate::object::{Concealment, Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, Route, Sysctl};

/// Plans a parent interface that Trunkline manages.
pub fn provisioned(record: &ProvisionedLink) -> LinkPlan {
    let kind = match &record.kind {
        ProvisionedKind::Vlan { tag, .. } => LinkKind::Vlan(*tag),
        ProvisionedKind::Dummy => LinkKind::Dummy,
    };
    let link = Link {
        lower: record.lower().cloned(),
        ..Link::new(LinkNameSpec::Exact(record.name.clone()), kind, LinkTag(record.group), record.alias.clone())
    };

    // The plan is not exclusive, so addresses that an administrator adds to the parent are preserved.
    LinkPlan::new(link)
}

/// Returns the name of a network's host-access interface.
pub fn host_access_name(network: &NetworkId) -> String {
    format!("tl-{}", network.short())
}

/// Returns the tag of a network's host-access interface.
pub fn host_access_tag(network: &NetworkId) -> LinkTag {
    LinkTag::of(&network.as_str()[8..])
}

/// Returns the MAC address of a host that has `addresses` on an overlay.
///
/// Endpoints cache the MAC address. Deriving it from the first IP address keeps it stable and unique on the network.
pub fn host_access_mac(addresses: &[IpAddr]) -> Option<MacAddr> {
    Some(match addresses.first()? {
        IpAddr::V4(address) => MacAddr::from_ipv4(*address),
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            let [first, second] = MacAddr::IPV6_HOST_PREFIX;
            MacAddr([first, second, a, b, c, d])
        }
    })
}

/// Returns the MAC address of a host's host-access interface on a LAN, which is known before the interface exists.
pub fn lan_access_mac(network: &NetworkId, host: &HostId) -> MacAddr {
    let [a, b, c, d] = (host_access_tag(network).0 ^ LinkTag::of(host.as_str()).0).to_be_bytes();
    MacAddr([0x02, 0x48, a, b, c, d])
}

/// Keeps the IPv6 routes of a dormant link usable. They stay marked as `linkdown` when its carrier returns.
pub(crate) fn keep_dormant_routes() -> Sysctl {
    Sysctl::ipv6("ignore_routes_with_linkdown", "0")
}

/// Returns every tag that a network can use in the host namespace, for its host-access and parent interfaces.
///
/// Tags are derived from the network ID, so the network's creator controls them.
pub fn host_tags(network: &NetworkId) -> Vec<LinkTag> {
    (8..network.as_str().len()).step_by(8).map(|start| LinkTag::of(&network.as_str()[start..])).collect()
}

/// Returns the alias of a LAN network's host-access interface.
pub fn host_access_alias(network: &Network) -> String {
    format!("trunkline host access to network {}", network.name)
}

/// An address that the host reaches through its host-access interface on a LAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination {
    /// The container's address.
    pub address: IpAddr,
    /// The host's address from which it is reached.
    pub source: IpAddr,
    /// The container's MAC address. `None` for a floating IP, whose `source` must be on the interface itself.
    pub mac: Option<MacAddr>,
}

/// Plans the host-access interface of a LAN network: a macvlan with a route and a neighbor entry for each destination.
/// It has the addresses `own`, which are usually none, and has IPv6 only if `has_ipv6` is set.
///
/// The kernel blocks traffic between a parent and its macvlans but allows it between sibling macvlans
/// (drivers/net/macvlan.c). The interface never uses ARP for the parent's addresses, which would make the LAN send the
/// host's traffic to it instead of to the parent.
pub fn host_access_link(
    network: &Network,
    host: &HostId,
    own: &[IpAddr],
    has_ipv6: bool,
    destinations: &[Destination],
) -> Option<LinkPlan> {
    let name: LinkName = host_access_name(&network.id).parse().ok()?;
    let kind = LinkKind::Macvlan(MacvlanMode::Bridge);
    let link = Link {
        lower: network.parent.clone(),
        mac: Some(lan_access_mac(&network.id, host)),
        mtu: network.settings.mtu,
        ..Link::new(LinkNameSpec::Exact(name), kind, host_access_tag(&network.id), host_access_alias(network))
    };

    let mut routes = Vec::new();
    let mut neighbors = Vec::new();
    for &Destination { address, source, mac } in destinations {
        routes.push(Route { source: Some(source), ..Route::new(address.into(), None) });
        neighbors.extend(mac.map(|mac| Neighbor { address, mac }));
    }

    Some(LinkPlan {
        sysctls: lan_access_sysctls(own.iter().any(IpAddr::is_ipv4), has_ipv6),
        concealment: Some(Concealment::Lan),
        addresses: own.iter().copied().map(IpNet::from).collect(),
        neighbors,
        routes,
        exclusive: true,
        ..LinkPlan::new(link)
    })
}

fn lan_access_sysctls(has_own_ipv4: bool, has_ipv6: bool) -> Vec<Sysctl> {
    let mut sysctls = if has_own_ipv4 {
        // Use ARP only for the interface's own address, and answer only the containers.
        vec![Sysctl::ipv4("arp_filter", "1"), Sysctl::ipv4("arp_ignore", "1"), Sysctl::ipv4("arp_announce", "2")]
    } else {
        vec![
            // Answer no ARP requests, and do not look for a neighbor whose entry is lost.
            Sysctl::ipv4("arp_ignore", "8"),
            Sysctl::ipv4("mcast_solicit", "0"),
            // Without an address, this drops all other senders (`__fib_validate_source` in net/ipv4/fib_frontend.c).
            Sysctl::ipv4("rp_filter", "2"),
        ]
    };

    // IPv6 can be enabled later, when the parent gets an address. Neighbor discovery needs no settings, because the
    // kernel uses only the addresses of the interface itself (`ndisc_solicit` and `ndisc_recv_ns` in net/ipv6/ndisc.c).
    sysctls.extend([
        Sysctl::ipv6("accept_ra", "0"),
        Sysctl::ipv6("autoconf", "0"),
        keep_dormant_routes(),
        Sysctl::ipv6("disable_ipv6", if has_ipv6 { "0" } else { "1" }),
    ]);
    sysctls
}
