//! Tests each header against the bytes that its RFC specifies, and that no parser mistakes other data for it.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::net::IpAddr;
use std::time::Duration;

use model::MacAddr;
use trunkline_packet::icmp::{Echo, ErrorKind, ErrorMessage, unfragmentable};
use trunkline_packet::membership::{Message, Query};
use trunkline_packet::protocol::{ICMP, ICMPV6, IGMP, TCP, UDP};
use trunkline_packet::{
    Arp, Envelope, Ethernet, Frame, FrameTag, IpPacket, RawUdp, TcpSegment, Transport, UdpFrame, arp_request,
    ethertype, icmpv6_checksum, internet_checksum, multicast_mac, neighbor_probe, neighbor_solicitation, vxlan,
};

const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
/// A UDP datagram from port 67 to port 68.
const DATAGRAM: [u8; 10] = [0, 67, 0, 68, 0, 10, 0, 0, b'h', b'i'];

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Builds a packet from 10.0.0.1 to 10.0.0.2.
fn ipv4(protocol: u8, payload: &[u8]) -> Vec<u8> {
    let length = 20 + payload.len() as u8;
    [&[0x45, 0, 0, length, 0, 0, 0, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2], payload].concat()
}

/// Builds a packet from ::1 to ::2.
fn ipv6(next_header: u8, payload: &[u8]) -> Vec<u8> {
    let start = [0x60, 0, 0, 0, 0, payload.len() as u8, next_header, 64];
    [&start[..], &1_u128.to_be_bytes(), &2_u128.to_be_bytes(), payload].concat()
}

fn ethernet(ethertype: u16, payload: &[u8]) -> Vec<u8> {
    [&[0xff; 6][..], &MAC.0, &ethertype.to_be_bytes(), payload].concat()
}

fn envelope(source: &str, destination: &str) -> Envelope {
    Envelope { source_mac: MAC, destination_mac: MAC, source: ip(source), destination: ip(destination), hop_limit: 64 }
}

fn packet_in(frame: &[u8]) -> IpPacket<'_> {
    Ethernet::parse(frame).unwrap().ip().unwrap()
}

#[test]
fn datagram_from_another_vlan_or_with_the_wrong_ethertype_is_rejected() {
    let packet = ipv4(UDP, &DATAGRAM);
    assert!(UdpFrame::parse(&ethernet(ethertype::IPV4, &packet)).is_some());
    assert_eq!(UdpFrame::parse(&ethernet(ethertype::IPV6, &packet)), None);
    assert_eq!(UdpFrame::parse(&ethernet(ethertype::IPV4, &ipv6(UDP, &DATAGRAM))), None);
    assert_eq!(UdpFrame::parse(&ethernet(ethertype::IPV4, &ipv4(TCP, &DATAGRAM))), None);

    for tag in [ethertype::VLAN, ethertype::SERVICE_VLAN, ethertype::OLD_SERVICE_VLAN] {
        let frame = ethernet(tag, &[&[0, 10, 8, 0][..], &packet].concat());
        assert_eq!(packet_in(&frame).ports(), Some((67, 68)));
        assert_eq!(UdpFrame::parse(&frame), None);
    }
}

#[test]
fn only_the_first_fragment_has_ports() {
    for (offset, ports, transport) in [
        (0, Some((67, 68)), Transport::Udp { source: 67, destination: 68 }),
        (1, None, Transport::Fragment { protocol: UDP }),
    ] {
        // Both have the More Fragments flag.
        let mut fragment4 = ipv4(UDP, &DATAGRAM);
        fragment4[6..8].copy_from_slice(&[0x20, offset]);
        let fragment6 = ipv6(44, &[&[UDP, 0, 0, offset * 8 + 1, 0, 0, 0, 0][..], &DATAGRAM].concat());

        for bytes in [fragment4, fragment6] {
            let packet = IpPacket::parse(&bytes).unwrap();
            assert!(!packet.is_whole);
            assert_eq!(packet.size as usize, bytes.len());
            assert_eq!(packet.ports(), ports);
            assert_eq!(packet.transport(), transport);
        }
    }
}

#[test]
fn stripped_vlan_tag_is_decoded_like_one_in_the_frame() {
    for control in [0x0000_u16, 0x0fff, 0x1000, 0xa00a] {
        let frame = ethernet(ethertype::VLAN, &[control.to_be_bytes(), [8, 0]].concat());
        assert_eq!(Frame::parse(&frame).unwrap().tags, [FrameTag::new(ethertype::VLAN, control)]);
    }
}

#[test]
fn arp_is_either_a_request_or_a_reply() {
    let mut arp = arp_request(MAC, [10, 0, 0, 1].into(), [10, 0, 0, 2].into()).split_off(14);
    for (operation, expected) in [(1, Some(true)), (2, Some(false)), (3, None)] {
        arp[7] = operation;
        assert_eq!(Arp::parse(&arp).map(|arp| arp.request), expected);
    }
}

#[test]
fn solicitation_has_the_link_address_unless_it_is_a_probe() {
    let target = "fd00::2".parse().unwrap();
    let solicitation = neighbor_solicitation(MAC, "fd00::1".parse().unwrap(), target);
    assert_eq!(packet_in(&solicitation).payload[24..], [1, 1, 2, 0, 0, 0, 0, 1]);
    assert_eq!(packet_in(&neighbor_probe(MAC, target)).payload.len(), 24);
}

#[test]
fn built_packets_have_the_headers_of_their_envelope() {
    let frame = envelope("10.0.0.1", "10.0.0.2").udp([67, 68], b"hi");
    let mut header = frame[14..34].to_vec();
    assert_eq!(internet_checksum(&header), 0);
    header[10..12].fill(0);
    assert_eq!(header, ipv4(UDP, &DATAGRAM)[..20]);

    for (source, destination, protocol) in
        [("10.0.0.1", "10.0.0.2", ICMP), ("::1", "::2", ICMPV6), ("10.0.0.1", "::2", ICMPV6)]
    {
        let frame = envelope(source, destination).echo_request(7, 9);
        assert_eq!(packet_in(&frame).protocol, protocol);
        assert_eq!(packet_in(&frame).transport(), Transport::Echo { reply: false, id: 7, sequence: 9 });
    }
}

#[test]
fn icmpv6_checksum_covers_the_addresses_the_length_and_the_protocol() {
    let checksum = icmpv6_checksum("::1".parse().unwrap(), "::2".parse().unwrap(), &[0x80, 0, 0, 0]);
    assert_eq!(checksum, !(1 + 2 + 4 + 58 + 0x8000));
}

#[test]
fn tcp_handshake_has_its_flags_and_segment_size() {
    let envelope = envelope("10.0.0.1", "10.0.0.2");
    let plain = TcpSegment { syn: false, ack: false, rst: false, mss: None };
    assert_eq!(packet_in(&envelope.tcp_syn([1, 2], 0)).tcp(), Some(TcpSegment { syn: true, ..plain }));
    assert_eq!(packet_in(&envelope.tcp_reset([1, 2], 0)).tcp(), Some(TcpSegment { rst: true, ..plain }));

    let reply = ipv4(TCP, &[&[0; 12][..], &[0x60, 0x12], &[0; 6], &[2, 4, 0x05, 0xb4]].concat());
    let expected = TcpSegment { syn: true, ack: true, rst: false, mss: Some(1460) };
    assert_eq!(IpPacket::parse(&reply).unwrap().tcp(), Some(expected));
}

#[test]
fn vxlan_header_needs_its_flag_and_carries_the_vni() {
    let mut headers = vxlan::headers(0x01_0203, MAC, MacAddr([0xff; 6]), ethertype::ARP);
    assert_eq!(headers[..8], [8, 0, 0, 0, 1, 2, 3, 0]);
    assert_eq!(headers.len(), vxlan::HEADERS_LEN);

    let frame = envelope("10.0.0.1", "10.0.0.2").udp([1, 4789], &headers);
    assert_eq!(packet_in(&frame).vxlan(), Some((0x01_0203, &ethernet(ethertype::ARP, &[])[..])));
    headers[0] = 0;
    assert_eq!(vxlan::parse(&headers), None);
}

#[test]
fn size_of_a_raw_datagram_includes_the_ip_header() {
    assert_eq!(RawUdp::parse(&ipv4(UDP, &DATAGRAM), true), Some(RawUdp { size: 30, port: 68, payload: b"hi" }));
    assert_eq!(RawUdp::parse(&DATAGRAM, false), Some(RawUdp { size: 50, port: 68, payload: b"hi" }));
}

#[test]
fn icmp_errors_of_both_families_are_classified() {
    // Each row has the type and code in ICMP, and those in ICMPv6.
    for (start4, start6, expected) in [
        ([3, 0], [1, 0], Some((ErrorKind::Network, None))),
        ([3, 1], [1, 3], Some((ErrorKind::Host, None))),
        ([3, 3], [1, 4], Some((ErrorKind::Port, None))),
        ([3, 13], [1, 1], Some((ErrorKind::Prohibited, None))),
        ([3, 4], [2, 0], Some((ErrorKind::TooBig, Some(1280)))),
        ([11, 0], [3, 0], Some((ErrorKind::TimeExceeded, None))),
        ([8, 0], [128, 0], None),
    ] {
        let rest = [0, 0, 0, 0, 5, 0];
        let error4 = ipv4(ICMP, &[&start4[..], &rest, &ipv4(UDP, &DATAGRAM)].concat());
        let error6 = ipv6(ICMPV6, &[&start6[..], &rest, &ipv6(UDP, &DATAGRAM)].concat());
        for bytes in [error4, error6] {
            let error = ErrorMessage::parse(&IpPacket::parse(&bytes).unwrap());
            assert_eq!(error.map(|error| (error.kind, error.mtu)), expected);
            assert!(error.is_none_or(|error| error.quoted.ports() == Some((67, 68))));
        }
    }
    assert_eq!(ErrorKind::Prohibited.to_string(), "administratively prohibited");
}

#[test]
fn echo_request_fills_a_packet_of_the_given_size() {
    let echo = Echo { id: 7, sequence: 9, data: b"hi" };
    assert_eq!(echo.request(ip("::2"), 1500).len(), 1460);

    let packet = unfragmentable([10, 0, 0, 2].into(), 3, &echo.request(ip("10.0.0.2"), 1500));
    assert_eq!(packet.len(), 1500);
    assert_eq!(packet[6..10], [0x40, 0, 3, ICMP]);
}

#[test]
fn echo_request_does_not_count_as_its_own_reply() {
    let echo = Echo { id: 7, sequence: 9, data: b"hi" };
    let message = |kind| [kind, 0, 0, 0, 0, 7, 0, 9, b'h', b'i'];
    assert_eq!(Echo::parse_reply(ip("::1"), &message(128)), None);
    assert_eq!(Echo::parse_reply(ip("::1"), &message(129)), Some(echo));
    assert_eq!(Echo::parse_reply(ip("10.0.0.1"), &ipv4(ICMP, &message(8))), None);

    let reply = ipv4(ICMP, &message(0));
    assert_eq!(Echo::parse_reply(ip("10.0.0.1"), &reply), Some(echo));
    assert_eq!(IpPacket::parse(&reply).unwrap().transport(), Transport::Echo { reply: true, id: 7, sequence: 9 });
}

#[test]
fn mac_address_of_an_ipv4_group_has_its_last_23_bits() {
    assert_eq!(multicast_mac(ip("239.129.2.3")), MacAddr([1, 0, 0x5e, 1, 2, 3]));
}

#[test]
fn membership_query_goes_to_all_systems() {
    let query = Query { source: MAC, response_time: Duration::ZERO, interval: Duration::ZERO };
    assert_eq!(packet_in(&query.igmp(MAC)).destination, ip("224.0.0.1"));
    assert_eq!(packet_in(&query.mld(MAC)).destination, ip("ff02::1"));
}

#[test]
fn auxiliary_data_in_a_report_joins_no_group() {
    // The first record has two words of auxiliary data, which look like another record.
    let report = [
        [0x22, 0, 0, 0, 0, 0, 0, 2],
        [4, 2, 0, 0, 239, 0, 0, 1],
        [4, 0, 0, 0, 239, 0, 0, 2],
        [3, 0, 0, 0, 239, 0, 0, 3],
    ];
    let frame = ethernet(ethertype::IPV4, &ipv4(IGMP, &report.concat()));
    let groups = vec![(ip("239.0.0.1"), true), (ip("239.0.0.3"), false)];
    assert_eq!(Message::parse(&frame), Some(Message::Report { station: MAC, groups }));
}
