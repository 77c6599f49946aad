use model::MacAddr;
use netlink_packet_core::Emitable;
use netlink_packet_route::RouteNetlinkMessage;
use proptest::prelude::*;

use super::neighbors::Change;
use super::{addresses, links, neighbors, peers, routes, socket};

/// Serializes a message without its netlink header.
fn body(message: RouteNetlinkMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.emit(&mut bytes).unwrap();
    bytes
}

#[test]
fn route_messages_round_trip() {
    for (destination, via, metric) in [
        ("0.0.0.0/0", Some("10.0.0.1"), None),
        ("0.0.0.0/0", Some("10.0.0.1"), Some(100)),
        ("10.1.0.0/16", None, None),
        ("::/0", Some("fd00::1"), None),
        ("::/0", Some("fd00::1"), Some(1124)),
        ("fd07::/64", None, None),
        ("0.0.0.0/0", Some("fe80::1"), None),
    ] {
        let route = plan::Route {
            metric,
            ..plan::Route::new(destination.parse().unwrap(), via.map(|via| via.parse().unwrap()))
        };
        let read = routes::read(routes::RTM_NEWROUTE, &body(routes::add(7, &route))).unwrap();
        assert_eq!(read, [routes::ObservedRoute { link: 7, route, automatic: false }]);
    }
}

#[test]
fn address_messages_round_trip() {
    for text in ["10.0.0.2/24", "10.0.0.2/31", "fd00::2/64"] {
        let address = text.parse().unwrap();
        let read = addresses::read(addresses::RTM_NEWADDR, &body(addresses::add(7, address, false))).unwrap();
        assert_eq!(
            read,
            addresses::ObservedAddress {
                link: 7,
                address,
                automatic: false,
                leased: false,
                temporary: false,
                tentative: false,
                duplicate: false,
            }
        );
    }
}

#[test]
fn link_parses_when_alias_is_invalid_utf8() {
    let mut bytes = body(links::set_alias(9, "alias"));
    let alias = bytes.windows(5).position(|part| part == b"alias").unwrap();
    bytes[alias] = 0xff;
    // Append IFLA_MTU, without which the parser would skip the message as a wireless event.
    bytes.extend([8, 0, 4, 0]);
    bytes.extend(1500_u32.to_ne_bytes());
    let link = links::read(&bytes).unwrap();
    assert_eq!((link.index, link.mtu, link.alias.as_deref()), (9, 1500, Some("\u{fffd}lias")));
}

#[test]
fn neighbor_and_fdb_changes_match_wire_format() {
    let mac = MacAddr([0x02, 0x42, 10, 9, 0, 3]);
    let written = |change: Change| {
        let mut bytes = Vec::new();
        let kind = neighbors::write(&change, &mut bytes);
        (kind, bytes)
    };
    let index = 7_u32.to_ne_bytes();
    // `ndmsg` is family, 3 padding bytes, index, state, flags and type. NDA_DST is 1 and NDA_LLADDR is 2.
    let head = |family: u8, state: u8, flags: u8| [&[family, 0, 0, 0][..], &index, &[state, 0, flags, 0]].concat();
    let lladdr = [10, 0, 2, 0, 0x02, 0x42, 10, 9, 0, 3, 0, 0];
    let dst = [8, 0, 1, 0, 10, 9, 0, 3];
    // RTM_NEWNEIGH with NLM_F_CREATE and NLM_F_REPLACE; RTM_DELNEIGH.
    let put = (28, 0x500);
    let delete = (29, 0);

    let neighbor = Change::PutNeighbor { link: 7, address: [10, 9, 0, 3].into(), mac };
    assert_eq!(written(neighbor), (put, [&head(2, 0x80, 0)[..], &dst, &lladdr].concat()));
    let v6 = Change::DeleteNeighbor { link: 7, address: "fd09::3".parse().unwrap() };
    let fd09 = [&[20, 0, 1, 0, 0xfd, 0x09][..], &[0; 13], &[3]].concat();
    assert_eq!(written(v6), (delete, [head(10, 0, 0), fd09].concat()));
    let fdb = Change::PutFdb { link: 7, mac, vtep: [10, 9, 0, 3].into() };
    assert_eq!(written(fdb), (put, [&head(7, 0x80, 2)[..], &lladdr, &dst].concat()));
    let fdb = Change::DeleteFdb { link: 7, mac, vtep: [10, 9, 0, 3].into() };
    assert_eq!(written(fdb), (delete, [&head(7, 0x80, 2)[..], &lladdr, &dst].concat()));
    // The state is NUD_NOARP, and the flags are NTF_MASTER and NTF_STICKY.
    let station = Change::PutStation { link: 7, mac };
    assert_eq!(written(station), (put, [&head(7, 0x40, 0x44)[..], &lladdr].concat()));
}

#[test]
fn peer_entries_round_trip() {
    let mac = MacAddr([0x02, 0x42, 10, 9, 0, 3]);
    let name = "vxlan0".parse::<model::LinkName>().unwrap();
    for address in ["10.9.0.3", "fd09::3"].map(|text| text.parse().unwrap()) {
        let read = |change| {
            let mut bytes = Vec::new();
            neighbors::write(&change, &mut bytes);
            peers::entry(&neighbors::read(&bytes).unwrap(), 7, &name)
        };
        let link = name.clone();
        let neighbor = plan::PeerEntry::Neighbor { link: link.clone(), address, mac };
        assert_eq!(read(Change::PutNeighbor { link: 7, address, mac }), Some(neighbor));
        assert_eq!(read(Change::PutNeighbor { link: 8, address, mac }), None);
        let fdb = plan::PeerEntry::Fdb { link, mac, vtep: address };
        assert_eq!(read(Change::PutFdb { link: 7, mac, vtep: address }), Some(fdb));
        // The default destination and bridge FDB entries are not peer entries.
        assert_eq!(read(Change::PutFdb { link: 7, mac: MacAddr([0; 6]), vtep: address }), None);
        assert_eq!(read(Change::PutStation { link: 7, mac }), None);
    }
}

/// Encodes `link` as RTM_NEWLINK, appends the MTU that the parser requires, and returns the parsed kind.
fn round_trip_kind(link: &plan::Link, lower: Option<u32>) -> plan::ObservedKind {
    let mut bytes = body(links::create(link, "new", lower, None));
    bytes.extend([8, 0, 4, 0]);
    bytes.extend(1500_u32.to_ne_bytes());
    links::read(&bytes).unwrap().kind
}

fn new(kind: plan::LinkKind) -> plan::Link {
    plan::Link {
        name: plan::LinkNameSpec::Numbered("new".into()),
        kind,
        lower: None,
        mac: None,
        mtu: Some(1450),
        broadcast_queue: None,
        origin: None,
        tag: plan::LinkTag(3),
        alias: String::new(),
    }
}

#[test]
fn vxlan_link_messages_round_trip() {
    for (local, remote) in [
        (None, None),
        (Some("192.168.56.1"), None),
        (Some("192.168.56.1"), Some("192.168.56.2")),
        (None, Some("239.1.1.1")),
        (Some("fd56::1"), Some("ff05::100")),
    ] {
        for flag in [false, true] {
            let vxlan = plan::Vxlan {
                vni: 0xab_cdef.try_into().unwrap(),
                port: 4789,
                local: local.map(|text: &str| text.parse().unwrap()),
                remote: remote.map(|text: &str| text.parse().unwrap()),
                learning: flag,
                proxy: !flag,
                misses: flag,
            };
            let link = new(plan::LinkKind::Vxlan(vxlan));
            assert_eq!(round_trip_kind(&link, Some(9)), plan::ObservedKind::Vxlan(vxlan));
            // The lower link is in IFLA_VXLAN_LINK rather than IFLA_LINK, and the port is in network byte order.
            let bytes = body(links::create(&link, "new", Some(9), None));
            let below = [&[8, 0, 3, 0][..], &9_u32.to_ne_bytes()].concat();
            assert!(bytes.windows(8).any(|part| part == below));
            assert!(bytes.windows(6).any(|part| part == [6, 0, 15, 0, 0x12, 0xb5]));
        }
    }
    assert_eq!(round_trip_kind(&new(plan::LinkKind::Bridge), None), plan::ObservedKind::Bridge);
    assert_eq!(round_trip_kind(&new(plan::LinkKind::Veth(None)), None), plan::ObservedKind::Veth);
}

#[test]
fn veth_request_includes_peer_attributes() {
    let peer = plan::VethPeer {
        netns: None,
        name: plan::LinkNameSpec::Numbered("veth".into()),
        tag: plan::LinkTag(5),
        mac: None,
    };
    let bytes = body(links::create(&new(plan::LinkKind::Veth(Some(peer))), "eth%d", None, None));
    let has = |part: &[u8]| bytes.windows(part.len()).filter(|there| *there == part).count();
    // IFLA_IFNAME is 3, IFLA_GROUP is 27 and IFLA_MTU is 4. Both ends have an MTU.
    assert_eq!(has(b"\x0a\0\x03\0eth%d\0"), 1);
    assert_eq!(has(b"\x0b\0\x03\0veth%d\0"), 1);
    assert_eq!(has(&[&[8, 0, 27, 0][..], &5_u32.to_ne_bytes()].concat()), 1);
    assert_eq!(has(&[&[8, 0, 4, 0][..], &1450_u32.to_ne_bytes()].concat()), 2);
}

proptest! {
    #[test]
    fn parsers_do_not_panic_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = links::read(&bytes);
        let _ = addresses::read(addresses::RTM_NEWADDR, &bytes);
        let _ = routes::read(routes::RTM_NEWROUTE, &bytes);
        let _ = routes::read_lookup(routes::RTM_NEWROUTE, &bytes);
        let _ = neighbors::read(&bytes);
        prop_assert!(socket::Messages(&bytes).count() <= bytes.len() / 16);
    }
}
