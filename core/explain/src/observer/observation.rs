//! The state that a host observes in its network namespaces. Hosts of different versions exchange these types.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use model::{EndpointId, Lease, MacAddr, NetworkId, Runtime};
pub use packet::icmp::ErrorKind as IcmpError;
use serde::{Deserialize, Serialize};

use crate::remedy::Remedy;
use crate::{Direction, Protocol};

/// A network namespace on one host. The host looks up the path itself, so a query cannot name other namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Space {
    /// The host's own namespace.
    Host,
    /// The namespace that contains this endpoint's interface.
    Container(EndpointId),
    /// The namespace of the container with this name, which has no endpoint.
    Unmanaged(Runtime, String),
    /// The namespace with this overlay's bridge and VXLAN device.
    Overlay(NetworkId),
    /// The namespace that keeps this endpoint's macvlan interface outside its container.
    Guard(EndpointId),
    /// The namespace with the WireGuard interface.
    Transit,
}

impl Space {
    pub(crate) fn is_container(&self) -> bool {
        matches!(self, Self::Container(_) | Self::Unmanaged(..))
    }
}

/// The state of a namespace after a probe, and what happened in it during the probe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The namespace's file, for the commands in fixes. Empty for the host.
    pub path: String,
    /// The interfaces. Bridge ports that have nothing to do with the probe may be omitted.
    pub links: Vec<Link>,
    /// The distinct packets that were seen. Those of one class are in the order of their first appearance.
    pub sightings: Vec<Sighting>,
    /// The rules that dropped or rejected packets, if the firewall was traced.
    pub blocks: Vec<Block>,
    /// The rules that exempted a traced packet from connection tracking, and therefore from NAT.
    pub untracked: Vec<Block>,
    /// The rules that changed a traced packet's destination.
    pub translations: Vec<Block>,
    /// The parts of the firewall that could not be traced.
    pub gaps: Vec<String>,
    /// The local addresses of the sockets that accept the probe's protocol.
    pub listeners: Vec<SocketAddr>,
    /// The ports that `docker-proxy` serves for the probe's protocol, each with the address to which it forwards.
    pub proxies: Vec<(u16, SocketAddr)>,
    /// The ports among `listeners` that Podman only reserves for a container.
    pub reserved_ports: Vec<u16>,
    /// The increase of each of the kernel's drop counters, by its name in nstat(8). Unchanged counters are omitted.
    pub drops: BTreeMap<String, u64>,
    /// Whether the connection tracking table is full.
    pub conntrack_full: bool,
    /// Whether ICMP echo requests are ignored, for IPv4 and IPv6.
    pub ignores_echo: [bool; 2],
    /// The DHCP leases of the container's endpoints.
    pub leases: Vec<Lease>,
    /// The state for the watch's broadcast or multicast address. `None` if the host cannot report it.
    pub group: Option<GroupState>,
}

/// How a namespace treats a broadcast or multicast address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupState {
    /// The indexes of the interfaces that have joined the group.
    pub joined: Vec<u32>,
    /// The VTEPs to which an overlay's VXLAN device sends a copy.
    pub vteps: Vec<IpAddr>,
    /// Whether `vteps` comes from the multicast database (MDB) instead of the flood list.
    pub uses_mdb: bool,
}

/// A network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// Interface index.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// The type as in ip-link(8), `loopback`, or empty for a physical device.
    pub kind: String,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// Whether the interface has a carrier.
    pub carrier: bool,
    /// Whether the interface sends without resolving neighbors (`IFF_NOARP`).
    pub no_arp: bool,
    /// Whether an XDP program is attached.
    pub xdp: bool,
    /// MTU in bytes.
    pub mtu: u32,
    /// MAC address.
    #[serde(with = "crate::observer::any_mac")]
    pub mac: Option<MacAddr>,
    /// The usable IP addresses.
    pub addresses: Vec<IpNet>,
    /// The index of the bridge or bond that the interface belongs to.
    pub master: Option<u32>,
    /// The bridge port settings, if the master is a bridge.
    pub port: Option<Port>,
    /// The namespace and index of the parent interface or veth peer, if that namespace is watched. For a VXLAN device,
    /// this is the namespace of its UDP socket.
    pub lower: Option<(Space, u32)>,
    /// The VLAN ID of a VLAN interface.
    pub vlan: Option<u16>,
    /// The VNI and UDP port of a VXLAN device.
    pub vxlan: Option<(u32, u16)>,
    /// The mode of a macvlan or ipvlan interface, if it keeps siblings from talking to each other directly.
    pub isolation: Option<String>,
    /// Whether packets that arrive here are forwarded, for IPv4 and IPv6.
    pub forwarding: [bool; 2],
    /// The effective `rp_filter` sysctl.
    pub rp_filter: u8,
    /// The effective `arp_ignore` sysctl.
    pub arp_ignore: u8,
    /// The increase of the interface's drop and error counters during the probe.
    pub dropped: u64,
}

/// The settings of a bridge port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// Whether the port is in the forwarding state.
    pub forwarding: bool,
    /// Whether the port is cut off from other isolated ports.
    pub isolated: bool,
}

/// A packet that was seen on an interface. Unless stated otherwise, the fields describe the packet inside any tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// Interface index.
    pub link: u32,
    /// Whether the interface sent the packet.
    pub outgoing: bool,
    /// The packet's role.
    pub class: Class,
    /// Source address. The port is 0 for ICMP and ARP.
    pub source: SocketAddr,
    /// Destination address.
    pub destination: SocketAddr,
    /// Source and destination MAC address.
    #[serde(with = "crate::observer::any_mac")]
    pub macs: Option<(MacAddr, MacAddr)>,
    /// Size of the IP packet in bytes.
    pub size: u32,
    /// The maximum segment size in a TCP SYN or SYN-ACK.
    pub mss: Option<u16>,
    /// The VXLAN header around the packet.
    pub tunnel: Option<Tunnel>,
}

/// The role of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Class {
    /// The probe: a TCP SYN, a UDP datagram or an echo request.
    Request,
    /// The positive response to the probe.
    Reply,
    /// A TCP reset in response to the probe.
    Reset,
    /// An ICMP error about the probe.
    Error(IcmpError),
    /// An ARP request or neighbor solicitation for this address.
    Solicit(IpAddr),
    /// An ARP reply or neighbor advertisement for this address.
    Advert(IpAddr),
    /// Any WireGuard packet.
    Encrypted,
}

/// The outer headers of a VXLAN packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// The sending VTEP.
    pub source: IpAddr,
    /// The receiving VTEP and its UDP port.
    pub destination: SocketAddr,
    /// The outer destination MAC address.
    #[serde(with = "crate::observer::any_mac")]
    pub mac: Option<MacAddr>,
    /// The VXLAN network identifier.
    pub vni: u32,
}

/// Packets whose way through the firewall is to be traced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Traced {
    /// The probe with this destination, and its replies.
    Probe(SocketAddr),
    /// UDP packets from one host to another's VXLAN or WireGuard port.
    Tunnel {
        /// The sending host.
        source: IpAddr,
        /// The receiving host and port.
        destination: SocketAddr,
        /// The VXLAN network identifier.
        vni: Option<u32>,
    },
    /// ARP or neighbor discovery for this address.
    Neighbor(IpAddr),
}

/// A firewall rule or traffic control object that stopped a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The packet. `None` if the block was inferred from counters, which other traffic can also increase.
    pub packet: Option<(Traced, Direction)>,
    /// Whether the sender gets an error.
    pub rejects: bool,
    /// Whether the object belongs to traffic control instead of netfilter.
    pub traffic_control: bool,
    /// Where the rule is, such as `rule 1 of the iptables FORWARD chain`.
    pub location: String,
    /// The rule's text.
    pub rule: String,
    /// Whether Trunkline installed the rule.
    pub is_ours: bool,
    /// The change that lets the packet pass, if there is one.
    pub fix: Option<Remedy>,
}

/// The addresses of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The protocol.
    pub protocol: Protocol,
    /// The source address, or `None` to let the kernel choose it.
    pub source: Option<IpAddr>,
    /// The source port or ICMP echo identifier, by which the probe is recognized after NAT.
    pub mark: u16,
    /// The destination. The port is 0 for ICMP.
    pub destination: SocketAddr,
}

/// The result of a route lookup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// The address belongs to the namespace.
    Local,
    /// The packet leaves through an interface.
    Via {
        /// Interface index.
        link: u32,
        /// The next hop, unless the destination is on the link.
        gateway: Option<IpAddr>,
        /// The source address that the kernel would choose.
        source: Option<IpAddr>,
        /// The routing table, unless it is the main table.
        table: Option<u32>,
    },
    /// No route matches.
    Missing,
    /// The matching route or rule has this type: `blackhole`, `unreachable` or `prohibit`.
    Rejected(String),
}

/// An entry of the neighbor table or of a forwarding database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Interface index.
    pub link: u32,
    /// The neighbor's address, or the remote VTEP.
    pub address: Option<IpAddr>,
    /// The MAC address, unless the neighbor is unresolved.
    #[serde(with = "crate::observer::any_mac")]
    pub mac: Option<MacAddr>,
    /// Whether the entry never expires.
    pub permanent: bool,
    /// Whether the entry belongs to the interface's bridge instead of the interface itself.
    pub of_bridge: bool,
}
