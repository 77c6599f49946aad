//! The stable codes for what is wrong with a path.

use serde::{Deserialize, Serialize};

/// Why a path does not work, or why it could not be verified. Never rename or reuse a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The source's DNS server reports that the name does not exist or has no address.
    DnsNameNotFound,
    /// The source has no DNS server, or none of them gives a usable response.
    DnsServerFailed,
    /// The source's DNS server works, but the upstream server to which it forwards does not.
    DnsUpstreamFailed,
    /// The name resolves to an address that the container with that name does not have.
    DnsWrongAddress,
    /// A container exists, but the `.local` name is not announced for it.
    NameNotAnnounced,
    /// The `.local` name leads to another container or device than one that asks for it.
    NameConflict,
    /// The container is running, but has no address on the LAN.
    NotExposed,
    /// The address is not in the LAN's subnet, and no router leads to it.
    OutsideLan,
    /// Trunkline closes the port, because it is not published for this client.
    PortClosed,
    /// The server does not speak the URL's protocol, such as HTTPS.
    WrongProtocol,
    /// The TLS handshake fails, usually because the server has no certificate for the name.
    TlsFailed,
    /// The server responds with an HTTP error.
    HttpError,
    /// The server redirects the browser to another scheme, name or port.
    HttpRedirect,
    /// The interface lacks the address that was assigned to it.
    AddressMissing,
    /// Another device answers for the address.
    DuplicateAddress,
    /// The DHCP lease is not being renewed, or has expired.
    DhcpFailed,
    /// There is no route, or the route rejects or discards packets.
    NoRoute,
    /// A route leads away from the destination.
    WrongRoute,
    /// IP forwarding is disabled on the interface that receives the packet.
    ForwardingDisabled,
    /// Reverse path filtering (`rp_filter`) discards the packet.
    ReversePathFilter,
    /// The gateway does not answer ARP or neighbor solicitations.
    GatewayUnreachable,
    /// The destination does not answer ARP or neighbor solicitations.
    NeighborUnreachable,
    /// A neighbor entry has a MAC address that is not the receiver's.
    WrongNeighbor,
    /// The host of the source or of the destination is down, or cut off from the network.
    HostFailed,
    /// The container is not running: it was stopped, has exited, keeps restarting or failed to start.
    ContainerStopped,
    /// The container is running, but is not connected to any network.
    ContainerDisconnected,
    /// An interface is administratively down.
    InterfaceDown,
    /// An interface has no carrier.
    NoCarrier,
    /// An interface or a namespace on the path does not exist.
    InterfaceMissing,
    /// A bridge port is detached, isolated or not forwarding.
    BridgePortBlocked,
    /// The driver or the network's settings keep the two sides apart, such as a macvlan interface and its host.
    Isolated,
    /// The switch passes frames with the host's MAC address, but not those with a container's.
    SwitchDropsMac,
    /// The LAN delivers frames to other MAC addresses on the port, but not to the container's.
    MacConflict,
    /// None of the probed devices answers in the VLAN, as when the switch does not carry it.
    VlanBlocked,
    /// The forwarding database has no entry for the destination's MAC address.
    FdbMissing,
    /// The forwarding database sends the destination's MAC address to the wrong place.
    FdbWrong,
    /// VXLAN or WireGuard packets do not get from one host to the other.
    TunnelBlocked,
    /// The packet leaves the host with a private source address that nothing routes back.
    NatMissing,
    /// Small packets arrive, but full-size packets do not.
    MtuExceeded,
    /// A firewall rule or policy drops or rejects the packet.
    FirewallDrop,
    /// A network policy isolates the source or the destination, and none of its rules allows the packet.
    PolicyDrop,
    /// A traffic control filter or queueing discipline, or an XDP program, drops the packet.
    TrafficControlDrop,
    /// The connection tracking table is full.
    ConntrackFull,
    /// Nothing listens on the port, or no container has joined the multicast group.
    NotListening,
    /// The service listens on the port, but only on another address, such as 127.0.0.1.
    WrongListenAddress,
    /// The service listens, but does not accept its connections.
    ListenQueueFull,
    /// The service answers other clients, but not the source.
    ClientIgnored,
    /// The source has no free ephemeral port for a new connection.
    SourcePortsExhausted,
    /// The destination is configured to ignore ICMP echo requests.
    EchoIgnored,
    /// A router or the destination responded with an ICMP error.
    IcmpError,
    /// The kernel counted the packet as discarded for another reason, which the evidence names.
    KernelDrop,
    /// The packet disappeared for an unknown reason. The step says where it was last seen.
    PacketLost,
    /// Warning: the name resolves only with a search domain, or matches a wildcard record in one.
    DnsSearchDomain,
    /// Warning: the destination's health check fails.
    ContainerUnhealthy,
    /// Warning: the source or the destination is paused, so only its kernel responds.
    ContainerPaused,
    /// Warning: the source's environment sends HTTP requests for the destination to a proxy.
    ProxyConfigured,
    /// The reply leaves through another interface than the one on which the request arrived.
    AsymmetricRoute,
    /// Inconclusive: nothing rejected the UDP datagram or the HTTP request, but nothing replied.
    NoReply,
    /// Inconclusive: small pings pass, but the destination ignores the large ones that test the path MTU.
    MtuUnverified,
    /// Inconclusive: a host or a device on the path could not be inspected.
    NotInspected,
    /// Inconclusive: the destination is a broadcast or multicast address, to which no probe is sent.
    NotProbed,
    /// A code from a newer version.
    #[serde(other)]
    Unknown,
}
