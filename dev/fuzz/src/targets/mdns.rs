//! Fuzzes the multicast DNS responder with sequences of messages.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ::dns_core::mdns::{LocalQuestion, Resolution, Responder, Sender};
use ::packet::UdpFrame;
use model::dns::{DnsEndpoint, LocalDnsEndpoint};
use model::mdns::{GROUP_IPV4, GROUP_IPV6, MdnsEndpoint, MdnsName, PORT};
use model::{EndpointId, MacAddr, Timestamp};

pub(super) const DICTIONARY: &[&[u8]] = &[
    b"\x03web\x05local\0",
    b"\x07printer\x05local\0",
    b"\xc0\x0c",
    b"\0\x01\x80\x01",
    b"\0\x1c\0\x01",
    b"\0\xff\0\x01",
    b"\0\0\0\x78\0\x04\x0a\0\0\x02",
    b"\x84\0",
    b"TL",
];

const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
const ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2)),
    IpAddr::V6(std::net::Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 2)),
];
const OFF_LINK: [u8; 4] = [203, 0, 113, 9];

fn endpoint() -> DnsEndpoint {
    let names = vec![MdnsName { label: "web".into(), owner: "shop".into() }];
    let subnets = "10.0.0.0/24".parse().into_iter().collect();
    let mdns = MdnsEndpoint { names, mac: None, link_local: None, held: Vec::new(), subnets, created: Timestamp(0) };
    let remote = DnsEndpoint::new(EndpointId::from_entropy([1; 32]), "web".into(), "lan".into(), ADDRESSES.into());
    DnsEndpoint { mdns: Some(mdns), local: Some(LocalDnsEndpoint::default()), ..remote }
}

/// Wraps `payload` in a frame from a neighbor, the container itself or a distant sender, as `control` selects.
fn frame(control: u8, payload: &[u8]) -> Vec<u8> {
    let sources = [[10, 0, 0, 9].into(), ADDRESSES[0], OFF_LINK.into(), [0xfe80, 0, 0, 0, 0, 0, 0, 9].into()];
    let source: IpAddr = sources[usize::from(control & 3)];
    let group: IpAddr = if source.is_ipv4() { GROUP_IPV4.into() } else { GROUP_IPV6.into() };
    let source = SocketAddr::new(source, if control & 4 == 0 { PORT } else { 40_000 });
    let destination = SocketAddr::new(group, PORT);
    UdpFrame { source_mac: MAC, destination_mac: MAC, source, destination, hop_limit: 255, payload }.build()
}

/// Runs a sequence of messages. Each follows a byte that selects its sender and delay, and a byte with its length.
pub(super) fn responder(input: &[u8]) {
    let mut now = Duration::ZERO;
    let mut responder = Responder::new(BTreeMap::new(), 0, now);
    responder.set_link(Some(MAC), now);
    responder.set_endpoints(vec![endpoint()], now);
    responder.receive(input, now);

    let printer = LocalQuestion { label: "printer".into(), is_ipv6: false };
    let mut rest = input;
    while let Some((&[control, length], tail)) = rest.split_first_chunk() {
        let (payload, tail) = tail.split_at(usize::from(length).min(tail.len()));
        rest = tail;
        now = run(&mut responder, now, now + Duration::from_millis(100) * u32::from(control >> 3));
        responder.receive(&frame(control, payload), now);

        if let Resolution::Found(addresses) = responder.resolve(&printer, &Sender::of(&endpoint()), now) {
            assert!(addresses.len() <= 16 && !addresses.iter().any(IpAddr::is_loopback), "{addresses:?}");
        }
    }

    run(&mut responder, now, now + Duration::from_secs(60));
    assert_eq!(responder.held("web"), Some(ADDRESSES.into()), "the name does not return on a silent LAN");
    assert_eq!(responder.due(), None, "the responder does not become idle");
}

/// Advances the time to `end`, and checks every frame that is sent.
fn run(responder: &mut Responder, mut now: Duration, end: Duration) -> Duration {
    loop {
        for bytes in responder.poll(now) {
            let frame = UdpFrame::parse(&bytes);
            let is_valid =
                |frame: UdpFrame<'_>| frame.source.port() == PORT && frame.destination.ip() != IpAddr::from(OFF_LINK);
            assert!(bytes.len() <= 1280 && frame.is_some_and(is_valid), "{frame:?}");
        }
        if now == end {
            return end;
        }

        let next = responder.due().map_or(end, |due| due.min(end));
        assert!(next > now, "the responder would keep its task busy");
        now = next;
    }
}
