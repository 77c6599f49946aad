//! Tests the addresses and messages that a container may send to a bridge.

use std::net::IpAddr;

use model::MacAddr;
use plan::port_filter::Role;

use super::Filter;
use super::frames::{MAC, Packet, UDP, ethernet, octets};

const OTHER_MAC: MacAddr = MacAddr([0x02, 0x42, 10, 9, 0, 3]);

fn arp(mac: MacAddr, sender: IpAddr) -> Vec<u8> {
    ethernet(0x0806, &[&[0, 1, 8, 0, 6, 4, 0, 1][..], &mac.0, &octets(sender), &[0; 10]].concat())
}

#[test]
fn container_can_speak_only_for_itself() {
    let filter = Filter::load();
    let [own4, other4, own6, other6]: [IpAddr; 4] =
        ["10.9.0.2", "10.9.0.3", "fd09::2", "fd09::3"].map(|address| address.parse().unwrap());
    filter.allow_source(own4);
    filter.allow_source(own6);

    let datagram = |from, to| Packet::new(UDP, (from, 1).into(), (to, 1).into());
    let discovery = |kind, target, option, mac: MacAddr| {
        Packet::icmp(kind, own6, other6, &[&octets(target)[..], &[option, 1], &mac.0].concat())
    };
    // Puts `count` destination options headers before the message.
    let behind = |count: usize, message: Packet| {
        let mut payload = [60, 0, 1, 4, 0, 0, 0, 0].repeat(count - 1);
        payload.extend([message.protocol, 0, 1, 4, 0, 0, 0, 0]);
        payload.extend(message.payload.iter().flatten());
        Packet { protocol: 60, payload: Some(payload), ..message }.frame()
    };
    let with_bytes = |offset, bytes: &[u8]| {
        let mut frame = datagram(own4, other4).frame();
        frame[offset..][..bytes.len()].copy_from_slice(bytes);
        frame
    };

    let honest = [
        datagram(own4, other4).frame(),
        datagram(own6, other6).frame(),
        datagram(plan::overlay::link_local(MAC), other6).frame(),
        arp(MAC, own4),
        arp(MAC, [0; 4].into()),
        discovery(135, other6, 1, MAC).frame(),
        discovery(136, own6, 2, MAC).frame(),
        behind(4, Packet::icmp(128, own6, other6, &[])),
    ];
    let forged = [
        datagram(other4, own4).frame(),
        datagram(other6, own6).frame(),
        datagram("::ffff:10.9.0.2".parse().unwrap(), other6).frame(),
        datagram(plan::overlay::link_local(OTHER_MAC), other6).frame(),
        with_bytes(6, &OTHER_MAC.0),
        with_bytes(0, &[0x01, 0x80, 0xc2, 0, 0, 0x0e]),
        with_bytes(12, &[0x81, 0]),
        arp(MAC, other4),
        arp(OTHER_MAC, own4),
        Packet::icmp(5, own4, other4, &[]).frame(),
        Packet::icmp(134, own6, other6, &[0; 8]).frame(),
        discovery(135, other6, 1, OTHER_MAC).frame(),
        discovery(136, own6, 2, OTHER_MAC).frame(),
        discovery(136, other6, 2, MAC).frame(),
        // The link-layer address would follow in the next fragment.
        Packet { fragment: Some((1, 0)), ..Packet::icmp(136, own6, other6, &octets(other6)) }.frame(),
        behind(1, discovery(136, other6, 2, MAC)),
        behind(5, discovery(136, other6, 2, MAC)),
    ];

    for role in [Role::host_access(Some(MAC)), Role::on_host(Some(MAC))] {
        for (index, frame) in honest.iter().enumerate() {
            assert!(filter.passes_as(role, frame), "honest frame {index} on {role:?}");
        }
        for (index, frame) in forged.iter().enumerate() {
            assert!(!filter.passes_as(role, frame), "forged frame {index} on {role:?}");
        }
    }
}
