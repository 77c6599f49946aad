//! Tests for parsing valid and malformed frames.

use proptest::prelude::*;
use trunkline_packet::{Frame, FrameTag, Payload, Transport, announcement, ethertype};

/// Builds an ICMP echo request with an 802.1ad and an 802.1Q tag.
fn tagged_echo() -> Vec<u8> {
    let mut bytes = vec![0x02, 0, 0, 0, 0, 2, 0x02, 0, 0, 0, 0, 1];
    bytes.extend([0x88, 0xa8, 0x00, 0x64, 0x81, 0x00, 0x60, 0x0a, 0x08, 0x00]);
    bytes.extend([0x45, 0, 0, 28, 0, 0, 0x40, 0, 64, 1, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2]);
    bytes.extend([8, 0, 0, 0, 0x12, 0x34, 0, 7]);
    bytes
}

#[test]
fn double_tagged_echo_request_is_parsed() {
    let frame = Frame::parse(&tagged_echo()).unwrap();
    assert_eq!(frame.vlans(), [100, 10]);
    assert_eq!(
        frame.to_string(),
        "02:00:00:00:00:01 > 02:00:00:00:00:02, 802.1ad vlan 100, vlan 10 p 3, \
         IP 10.0.0.1 > 10.0.0.2: ICMP echo request, id 4660, seq 7, length 50"
    );
}

#[test]
fn with_outer_tag_restores_stripped_vlan() {
    let bytes = announcement("02:42:c0:a8:01:14".parse().unwrap(), "192.168.1.20".parse().unwrap());
    let frame = Frame::parse(&bytes).unwrap().with_outer_tag(FrameTag::new(ethertype::VLAN, 215));
    assert_eq!(
        frame.to_string(),
        "02:42:c0:a8:01:14 > ff:ff:ff:ff:ff:ff, vlan 215, ARP, Announcement 192.168.1.20, length 42"
    );
}

#[test]
fn parse_skips_padding_and_extension_headers() {
    // Build an ICMPv6 echo reply with a hop-by-hop header and trailing Ethernet padding.
    let mut bytes = vec![0; 12];
    bytes.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, 16, 0, 64]);
    bytes.extend([0; 15]);
    bytes.push(1);
    bytes.extend([0; 15]);
    bytes.push(2);
    bytes.extend([58, 0, 0, 0, 0, 0, 0, 0]);
    bytes.extend([129, 0, 0, 0, 0, 9, 0, 1]);
    bytes.extend([0xee; 6]);
    let frame = Frame::parse(&bytes).unwrap();
    let Payload::Ip(datagram) = &frame.payload else { panic!("{frame}") };
    assert_eq!(datagram.transport, Transport::Echo { reply: true, id: 9, sequence: 1 });
    assert!(frame.to_string().contains("IP6 ::1 > ::2: ICMP6 echo reply, id 9, seq 1"), "{frame}");
}

#[test]
fn truncated_frame_parses_if_header_is_complete() {
    let whole = tagged_echo();
    for length in 0..whole.len() {
        let read = Frame::parse(&whole[..length]);
        assert_eq!(read.is_some(), length >= 22, "{length} bytes");
        if let Some(frame) = read {
            assert!(!frame.to_string().is_empty());
        }
    }
}

proptest! {
    #[test]
    fn parse_never_panics_on_random_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Some(frame) = Frame::parse(&bytes) {
            prop_assert!(frame.to_string().lines().count() == 1);
        }
    }

    #[test]
    fn membership_parser_never_panics(ipv6 in any::<bool>(), edits in any::<Vec<(proptest::sample::Index, u8)>>()) {
        let (source, time) = (model::MacAddr([2; 6]), std::time::Duration::ZERO);
        let query = trunkline_packet::membership::Query { source, response_time: time, interval: time };
        let (mut bytes, at, report) = if ipv6 { (query.mld(source), 62, 143) } else { (query.igmp(source), 38, 0x22) };
        bytes[at] = report;
        for (index, value) in edits.into_iter().take(8) {
            *index.get_mut(&mut bytes) = value;
            let _ = trunkline_packet::membership::Message::parse(&bytes);
        }
    }

    /// Uses plausible headers so that the random bytes reach the inner parsers.
    #[test]
    fn parse_never_panics_on_random_payload(
        kind in prop::sample::select(vec![0x0800_u16, 0x0806, 0x86dd, 0x8100, 0x88a8]),
        version in prop::sample::select(vec![0x45_u8, 0x4f, 0x60, 0x00]),
        protocol in any::<u8>(),
        mut body in proptest::collection::vec(any::<u8>(), 1..120),
    ) {
        body[0] = version;
        for at in [6, 9] {
            if let Some(byte) = body.get_mut(at) {
                *byte = protocol;
            }
        }
        let mut bytes = vec![2; 12];
        bytes.extend(kind.to_be_bytes());
        bytes.extend(body);
        if let Some(frame) = Frame::parse(&bytes) {
            prop_assert!(frame.to_string().lines().count() == 1);
        }
    }

    #[test]
    fn announcements_round_trip(mac in any::<[u8; 6]>(), v4 in any::<u32>(), v6 in any::<u128>()) {
        let mac = model::MacAddr(mac);
        for address in [std::net::IpAddr::V4(v4.into()), std::net::IpAddr::V6(v6.into())] {
            let frame = Frame::parse(&announcement(mac, address)).unwrap();
            prop_assert_eq!(frame.source, mac);
            match frame.payload {
                Payload::Arp(arp) => prop_assert_eq!(std::net::IpAddr::V4(arp.target), address),
                Payload::Ip(datagram) => prop_assert_eq!(datagram.source, address),
                Payload::Other => prop_assert!(false, "the payload was not parsed"),
            }
        }
    }
}
