//! ARP and NDP frames for announcing addresses and probing for conflicts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{ArpEthIpv4Packet, ArpOperation, Icmpv6Type, PacketBuilder};
use model::MacAddr;

use crate::build::encode;
use crate::{Envelope, multicast_mac};

/// ff02::1, every node on the link (RFC 4291 section 2.7.1).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Receivers drop NDP messages with any other hop limit (RFC 4861 section 7.1).
const NDP_HOP_LIMIT: u8 = 255;

// The type and length of the link-layer address options (RFC 4861 section 4.6.1).
const SOURCE_OPTION: [u8; 2] = [1, 1];
const TARGET_OPTION: [u8; 2] = [2, 1];

/// Builds a broadcast ARP request from `sender` for `target` (RFC 826).
pub fn arp_request(mac: MacAddr, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let request = ArpEthIpv4Packet {
        operation: ArpOperation::REQUEST,
        sender_mac: mac.0,
        sender_ipv4: sender.octets(),
        target_mac: [0; 6],
        target_ipv4: target.octets(),
    };
    encode(|frame| PacketBuilder::ethernet2(mac.0, [0xff; 6]).arp(request.into()).write_to_vec(frame))
}

/// Builds a frame with an NDP message to a multicast group.
fn ndp(mac: MacAddr, source: Ipv6Addr, group: Ipv6Addr, kind: Icmpv6Type, body: &[u8]) -> Vec<u8> {
    let envelope = Envelope {
        source_mac: mac,
        destination_mac: multicast_mac(group.into()),
        source: source.into(),
        destination: group.into(),
        hop_limit: NDP_HOP_LIMIT,
    };
    encode(|frame| envelope.builder().icmpv6(kind).write_to_vec(frame, body))
}

/// Builds an ARP announcement (RFC 5227 section 2.3), which updates stale cache entries for `address` to `mac`.
pub fn gratuitous_arp(mac: MacAddr, address: Ipv4Addr) -> Vec<u8> {
    arp_request(mac, address, address)
}

/// Builds an unsolicited neighbor advertisement to all nodes (RFC 4861 sections 4.4 and 7.2.6).
///
/// Only the Override flag is set, and `mac` is included as the target link-layer address.
pub fn unsolicited_advertisement(mac: MacAddr, address: Ipv6Addr) -> Vec<u8> {
    let flags = NeighborAdvertisementHeader { router: false, solicited: false, r#override: true };
    let body = [&address.octets()[..], &TARGET_OPTION, &mac.0].concat();
    ndp(mac, address, ALL_NODES, Icmpv6Type::NeighborAdvertisement(flags), &body)
}

/// Builds an ARP probe (RFC 5227 section 2.1.1). The sender address is 0.0.0.0 so that ARP caches are not updated.
pub fn arp_probe(mac: MacAddr, address: Ipv4Addr) -> Vec<u8> {
    arp_request(mac, Ipv4Addr::UNSPECIFIED, address)
}

/// Builds a neighbor solicitation for duplicate address detection (RFC 4862 section 5.4.2).
///
/// It is sent from `::` to the solicited-node multicast group of `address` (RFC 4291 section 2.7.1).
pub fn neighbor_probe(mac: MacAddr, address: Ipv6Addr) -> Vec<u8> {
    neighbor_solicitation(mac, Ipv6Addr::UNSPECIFIED, address)
}

/// Builds a multicast neighbor solicitation from `sender` for `address` (RFC 4861 section 4.3).
pub fn neighbor_solicitation(mac: MacAddr, sender: Ipv6Addr, address: Ipv6Addr) -> Vec<u8> {
    let [.., x, y, z] = address.octets();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | u16::from(x), u16::from_be_bytes([y, z]));

    let mut body = address.octets().to_vec();
    if !sender.is_unspecified() {
        body.extend(SOURCE_OPTION);
        body.extend(mac.0);
    }
    ndp(mac, sender, group, Icmpv6Type::NeighborSolicitation, &body)
}

/// Builds an ARP or NDP probe that checks whether `address` is in use.
pub fn probe(mac: MacAddr, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_probe(mac, address),
        IpAddr::V6(address) => neighbor_probe(mac, address),
    }
}

/// Builds a gratuitous ARP or unsolicited neighbor advertisement for `address`.
pub fn announcement(mac: MacAddr, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => gratuitous_arp(mac, address),
        IpAddr::V6(address) => unsolicited_advertisement(mac, address),
    }
}

#[cfg(test)]
mod tests {
    use model::MacAddr;

    use super::{ALL_NODES, gratuitous_arp, unsolicited_advertisement};
    use crate::{Arp, Frame, Payload, Transport, icmpv6_checksum};

    const MAC: MacAddr = MacAddr([0x02, 0x42, 192, 168, 1, 20]);

    #[test]
    fn gratuitous_arp_matches_expected_bytes() {
        let bytes = gratuitous_arp(MAC, [192, 168, 1, 20].into());
        let expected = [
            0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02, 0x42, 192, 168, 1, 20, 0x08, 0x06, 0, 1, 8, 0, 6, 4, 0, 1, 0x02,
            0x42, 192, 168, 1, 20, 192, 168, 1, 20, 0, 0, 0, 0, 0, 0, 192, 168, 1, 20,
        ];
        assert_eq!(bytes, expected);
        let frame = Frame::parse(&bytes).unwrap();
        assert!(matches!(frame.payload, Payload::Arp(Arp { request: true, .. })));
        assert_eq!(
            frame.to_string(),
            "02:42:c0:a8:01:14 > ff:ff:ff:ff:ff:ff, ARP, Announcement 192.168.1.20, length 42"
        );
    }

    #[test]
    fn probes_use_unspecified_source_address() {
        let bytes = super::probe(MAC, [192, 168, 1, 20].into());
        let Payload::Arp(arp) = Frame::parse(&bytes).unwrap().payload else { panic!("no ARP") };
        assert!(arp.request);
        assert!(arp.sender.is_unspecified());
        assert!(arp.sender_mac == MAC);
        assert!(bytes.len() == 42);
        assert_eq!(arp.target, std::net::Ipv4Addr::new(192, 168, 1, 20));
        let address: std::net::Ipv6Addr = "2001:db8::12:3456".parse().unwrap();
        let frame = Frame::parse(&super::probe(MAC, address.into())).unwrap();
        assert_eq!(frame.destination, MacAddr([0x33, 0x33, 0xff, 0x12, 0x34, 0x56]));
        let Payload::Ip(datagram) = frame.payload else { panic!("no IP") };
        assert_eq!(datagram.transport, Transport::NeighborSolicitation { target: address });
        let group = "ff02::1:ff12:3456".parse().unwrap();
        assert_eq!(
            icmpv6_checksum(std::net::Ipv6Addr::UNSPECIFIED, group, &super::probe(MAC, address.into())[54..]),
            0
        );
    }

    #[test]
    fn advertisement_has_valid_checksum_and_flags() {
        let address = "2001:db8::20".parse().unwrap();
        let bytes = unsolicited_advertisement(MAC, address);
        assert_eq!(bytes.len(), 86);
        assert_eq!(icmpv6_checksum(address, ALL_NODES, &bytes[54..]), 0);
        let Payload::Ip(datagram) = Frame::parse(&bytes).unwrap().payload else { panic!("not IP") };
        assert_eq!(datagram.hop_limit, 255);
        let expected = Transport::NeighborAdvertisement {
            target: address,
            router: false,
            solicited: false,
            overrides: true,
            link_address: Some(MAC),
        };
        assert_eq!(datagram.transport, expected);
    }
}
