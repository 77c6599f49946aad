//! Plans the WireGuard interface that carries a host's encrypted overlays.
//!
//! The interface is alone in a *transit* namespace, which also holds the UDP sockets of those overlays' VXLAN devices.
//! Their packets therefore have no other way in or out, whatever happens to the interface.

mod device;

use std::net::Ipv6Addr;

pub use device::{Change, Device, KEEPALIVE_SECS, Peer, PeerConfig, PrivateKey, PublicKey, peer_changes};
use ipnet::Ipv6Net;
use model::{HostId, LinkName};

use crate::endpoint;
use crate::object::{Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag};

/// The default UDP port. It is not 51820, which containers need to reach their own VPN servers.
pub const DEFAULT_PORT: u16 = 4799;

/// The file name of the transit namespace, next to the overlays' namespaces.
pub const NAMESPACE: &str = "transit";

/// The tag of the WireGuard interface.
pub const TAG: LinkTag = LinkTag(0x7472_7767);

/// The unique local prefix (RFC 4193) of all tunnel addresses. It is used only inside transit namespaces.
const PREFIX: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd74, 0x726b, 0x7767, 0, 0, 0, 0, 0), 48);

/// The interface's MTU, which limits nothing. Each overlay's own MTU keeps its packets within the underlay's.
const MTU: u32 = 65_000;

/// Returns WireGuard's overhead in bytes: outer IP, UDP (8), header and tag (32), and padding (at most 16).
///
/// WireGuard would stop padding at its interface's MTU, but wireguard-go cannot read that MTU in another namespace.
pub fn overhead(ipv6_underlay: bool) -> u32 {
    8 + 32 + 16 + if ipv6_underlay { 40 } else { 20 }
}

/// Returns a host's address inside the tunnel. It holds 80 bits of the random host ID, so it needs no allocation.
pub fn address(host: &HostId) -> Ipv6Addr {
    let suffix = host.as_str().get(..20).and_then(|digits| u128::from_str_radix(digits, 16).ok());
    (PREFIX.network().to_bits() | suffix.unwrap_or_default()).into()
}

/// Returns the name of a host's interface. wireguard-go names its socket in `/run/wireguard` after it.
pub fn link_name(host: &HostId) -> Option<LinkName> {
    format!("wg-{}", host.short()).parse().ok()
}

/// Plans a host's WireGuard interface. `userspace` selects wireguard-go instead of the kernel module.
pub fn link(host: &HostId, userspace: bool) -> Option<LinkPlan> {
    let alias = "trunkline tunnel of encrypted overlays".into();
    let name = LinkNameSpec::Exact(link_name(host)?);
    let link = Link { mtu: Some(MTU), ..Link::new(name, LinkKind::Wireguard { userspace }, TAG, alias) };

    Some(LinkPlan {
        sysctls: endpoint::static_ipv6_sysctls(true),
        addresses: vec![Ipv6Net::new(address(host), PREFIX.prefix_len()).ok()?.into()],
        exclusive: true,
        ..LinkPlan::new(link)
    })
}
