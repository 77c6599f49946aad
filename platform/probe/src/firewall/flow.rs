//! Flows, and the nftables expressions that match their packets.

use std::net::IpAddr;

/// The kind of packets in a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// ICMP or ICMPv6 echo requests and replies.
    Icmp,
    /// ARP or IPv6 neighbor discovery for the destination address.
    Neighbor,
}

/// The direction of a packet within its flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the source to the destination.
    Request,
    /// From the destination to the source.
    Reply,
}

/// The packets to trace, described by a request as it enters the namespace. Replies and address translation are
/// followed automatically. A field that is `None` matches any value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// The kind of packets.
    pub protocol: Protocol,
    /// The sender's address.
    pub source: Option<IpAddr>,
    /// The sender's port, or the identifier of an echo request. It distinguishes a probe from other traffic.
    pub source_port: Option<u16>,
    /// The receiver's address.
    pub destination: IpAddr,
    /// The receiver's TCP or UDP port.
    pub destination_port: Option<u16>,
    /// The VXLAN network identifier, to match only one overlay's packets in a UDP flow.
    pub vni: Option<u32>,
}

impl Flow {
    /// Returns the flow of all `protocol` packets to `destination`.
    pub fn new(protocol: Protocol, destination: IpAddr) -> Self {
        Self { protocol, source: None, source_port: None, destination, destination_port: None, vni: None }
    }

    pub(crate) fn is_arp(&self) -> bool {
        self.protocol == Protocol::Neighbor && self.destination.is_ipv4()
    }

    /// Returns the nftables keyword of the network header.
    pub(crate) fn network(&self) -> &'static str {
        if self.destination.is_ipv4() { "ip" } else { "ip6" }
    }

    /// Returns the nftables keyword of the transport header.
    pub(crate) fn transport(&self) -> &'static str {
        match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Icmp | Protocol::Neighbor if self.destination.is_ipv4() => "icmp",
            Protocol::Icmp | Protocol::Neighbor => "icmpv6",
        }
    }

    /// Returns alternative expressions that match the packets in one direction by their headers.
    pub(crate) fn header_matches(&self, direction: Direction) -> Vec<String> {
        if self.protocol == Protocol::Neighbor {
            return vec![self.neighbor_match(direction)];
        }

        let network = self.network();
        let transport = self.transport();
        let (client, server, echo) = match direction {
            Direction::Request => ('s', 'd', "echo-request"),
            Direction::Reply => ('d', 's', "echo-reply"),
        };

        let source = optional(&format!("{network} {client}addr"), self.source);
        let mut destination = vec![format!("{network} {server}addr {}", self.destination)];
        let mut common = vec![format!("meta l4proto {transport}")];
        if self.protocol == Protocol::Icmp {
            common.push(format!("{transport} type {echo}"));
            common.push(optional(&format!("{transport} id"), self.source_port));
        } else {
            common.push(optional(&format!("{transport} {client}port"), self.source_port));
            destination.push(optional(&format!("{transport} {server}port"), self.destination_port));
        }
        // The VNI follows the UDP header and four bytes of flags (RFC 7348 section 5).
        common.push(optional("@th,96,24", self.vni));

        let destination = destination.join(" ");
        let common = common.join(" ");
        if self.source.is_none() || self.source_port.is_none() {
            return vec![format!("{source} {destination} {common}")];
        }
        // NAT usually keeps the source port and one of the addresses. Matching on those also works in hooks that have
        // no connection tracking, such as the netdev family's.
        vec![format!("{source} {common}"), format!("{destination} {common}")]
    }

    fn neighbor_match(&self, direction: Direction) -> String {
        match (self.destination, direction) {
            (IpAddr::V4(target), Direction::Request) => {
                format!("arp operation request arp daddr ip {target} {}", optional("arp saddr ip", self.source))
            }
            (IpAddr::V4(target), Direction::Reply) => {
                format!("arp operation reply arp saddr ip {target} {}", optional("arp daddr ip", self.source))
            }
            (IpAddr::V6(target), _) => {
                let kind = if direction == Direction::Request { "solicit" } else { "advert" };
                // The target address starts at byte 8 of both messages (RFC 4861 sections 4.3 and 4.4).
                format!("icmpv6 type nd-neighbor-{kind} @th,64,128 {:#x}", target.to_bits())
            }
        }
    }

    /// Returns an expression that matches the packets in one direction after any translation, or `None` if the
    /// protocol has no ports.
    pub(crate) fn conntrack_match(&self, direction: Direction) -> Option<String> {
        if !matches!(self.protocol, Protocol::Tcp | Protocol::Udp) {
            return None;
        }

        let network = self.network();
        let transport = self.transport();
        let direction = if direction == Direction::Request { "original" } else { "reply" };
        let parts = [
            format!("meta l4proto {transport} ct direction {direction}"),
            optional(&format!("ct original {network} saddr"), self.source),
            format!("ct original {network} daddr {}", self.destination),
            optional("ct original proto-src", self.source_port),
            optional("ct original proto-dst", self.destination_port),
            optional("@th,96,24", self.vni),
        ];
        Some(parts.join(" "))
    }
}

/// Formats a match, or nothing if there is no value.
pub(crate) fn optional(key: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map(|value| format!("{key} {value}")).unwrap_or_default()
}
