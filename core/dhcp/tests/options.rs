//! Tests that replies are understood in the formats that real servers use.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use model::{Lease, LeaseClient, MacAddr, Timestamp};
use trunkline_dhcp::{Policy, Reply};

const MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const MASK: (u8, &[u8]) = (1, &[255, 255, 255, 0]);
const ROUTER: (u8, &[u8]) = (3, &[10, 0, 0, 1]);
/// A route to 192.0.2.0/24 through 10.0.0.7.
const ROUTE: &[u8] = &[24, 192, 0, 2, 10, 0, 0, 7];

type Options<'a> = &'a [(u8, &'a [u8])];

fn encode(options: Options<'_>) -> Vec<u8> {
    options.iter().flat_map(|(code, value)| [&[*code, value.len() as u8], *value].concat()).collect()
}

/// Builds a DHCPACK for 10.0.0.9 from 10.0.0.2. It is shorter than a BOOTP message and has no end option.
fn ack(options: Options<'_>, file: Options<'_>, sname: Options<'_>) -> Vec<u8> {
    let mut message = vec![2, 1, 6, 0];
    for (offset, field) in [(16, vec![10, 0, 0, 9]), (28, MAC.0.to_vec()), (44, encode(sname)), (108, encode(file))] {
        message.resize(offset, 0);
        message.extend(field);
    }
    message.resize(236, 0);
    message.extend([99, 130, 83, 99, 53, 1, 5]);
    message.extend(encode(options));
    packet::udp_broadcast(MacAddr([2, 0, 0, 0, 0, 1]), [10, 0, 0, 2].into(), [67, 68], &message)
}

fn lease_with(frame: &[u8], policy: &Policy) -> Lease {
    let client = LeaseClient::new(MAC, MAC);
    Reply::read(frame).unwrap().lease(&client, Timestamp(0), policy).unwrap()
}

fn lease(options: Options<'_>) -> Lease {
    lease_with(&ack(options, &[], &[]), &Policy::default())
}

fn describe_routes(lease: &Lease) -> String {
    let via = |gateway: Option<_>| gateway.map_or("on-link".to_owned(), |gateway| format!("via {gateway}"));
    let listed = lease.routes.iter().map(|route| format!("{} {}", route.destination, via(route.gateway)));
    lease.gateway.iter().map(|gateway| format!("gateway {gateway}")).chain(listed).collect::<Vec<_>>().join(", ")
}

#[test]
fn long_lists_are_cut_short() {
    // Each domain is one more label in front of a pointer to the previous one.
    let mut domains = b"\x01a\0".to_vec();
    let mut previous = 0;
    for _ in 0..60 {
        let start = domains.len() as u8;
        domains.extend([1, b'a', 0xc0, previous]);
        previous = start;
    }
    let servers: Vec<u8> = (1..=60).flat_map(|last| [10, 0, 1, last]).collect();

    let lease = lease(&[(119, &domains), (6, &servers)]);
    assert_eq!((lease.search.len(), lease.dns.len()), (32, 16));
}

#[test]
fn search_domains_are_decoded() {
    let cases: &[(Options<'_>, &[&str])] = &[
        (&[(15, b"corp.example\0")], &["corp.example"]),
        (&[(15, b"corp.example.")], &["corp.example"]),
        (&[(15, b"a.example b.example,c.example a.example")], &["a.example", "b.example", "c.example"]),
        (&[(15, b"a.example\nnameserver")], &[]),
        (&[(15, b"corp."), MASK, (15, b"example")], &["corp.example"]),
        // The example in RFC 3397 section 3, which is split in the middle of a label and uses compression.
        (
            &[(119, b"\x03eng\x05appl"), (15, b"unused"), (119, b"e\x03com\0\x09ma"), (119, b"rketing\xc0\x04")],
            &["eng.apple.com", "marketing.apple.com"],
        ),
        (&[(119, b"\x04_msd\x03lan\0\x03cut")], &["_msd.lan"]),
        (&[(119, b"\xc0\x00"), (15, b"lan")], &["lan"]),
    ];
    for (options, expected) in cases {
        assert_eq!(lease(options).search, *expected, "{options:?}");
    }
}

#[test]
fn routes_are_decoded() {
    let with_default = "192.0.2.0/24 via 10.0.0.7, 0.0.0.0/0 via 10.0.0.1";
    let cases: &[(Options<'_>, &str)] = &[
        (&[MASK], ""),
        (&[MASK, (3, &[0, 0, 0, 0])], ""),
        (&[MASK, (3, &[10, 0, 0, 1, 10, 0, 0, 2])], "gateway 10.0.0.1"),
        (&[MASK, (3, &[192, 0, 2, 1])], "gateway 192.0.2.1"),
        (&[(1, &[255; 4]), ROUTER], "gateway 10.0.0.1"),
        (&[MASK, (3, &[10, 0, 0, 9])], "0.0.0.0/0 on-link"),
        (&[MASK, ROUTER, (121, &[0, 10, 0, 0, 7])], "gateway 10.0.0.7"),
        (&[MASK, ROUTER, (121, ROUTE)], with_default),
        (&[MASK, ROUTER, (249, ROUTE)], with_default),
        (&[MASK, ROUTER, (249, &[8, 9, 10, 0, 0, 8]), (121, ROUTE)], with_default),
        (&[MASK, (121, &ROUTE[..3]), ROUTER, (121, &ROUTE[3..])], with_default),
        // A duplicate, the connected subnet, a broadcast next hop, and an impossible prefix length.
        (&[MASK, ROUTER, (121, ROUTE), (121, &[24, 192, 0, 2, 10, 0, 0, 8])], with_default),
        (&[MASK, ROUTER, (121, &[24, 10, 0, 0, 0, 0, 0, 0]), (121, ROUTE)], with_default),
        (&[MASK, ROUTER, (121, &[8, 9, 10, 0, 0, 255]), (121, ROUTE)], with_default),
        (&[MASK, ROUTER, (121, ROUTE), (121, &[33, 1, 2, 3, 4, 5, 10, 0, 0, 7])], with_default),
        (
            &[(1, &[255; 4]), (121, &[32, 10, 0, 0, 1, 0, 0, 0, 0, 0, 10, 0, 0, 1])],
            "10.0.0.1/32 on-link, 0.0.0.0/0 via 10.0.0.1",
        ),
    ];
    for (options, expected) in cases {
        assert_eq!(describe_routes(&lease(options)), *expected, "{options:?}");
    }
    let ignoring = Policy { ignore_routes: true, ..Policy::default() };
    let frame = ack(&[MASK, ROUTER, (121, ROUTE)], &[], &[]);
    assert_eq!(describe_routes(&lease_with(&frame, &ignoring)), "gateway 10.0.0.1");
}

#[test]
fn overloaded_fields_are_read_only_if_announced() {
    for (overload, search, has_router) in [(0, "a", false), (1, "a.b", false), (2, "a.c", true), (3, "a.b.c", true)] {
        let frame = ack(&[(52, &[overload]), (15, b"a")], &[(15, b".b")], &[(15, b".c"), ROUTER]);
        let lease = lease_with(&frame, &Policy::default());
        assert_eq!((lease.search, lease.gateway.is_some()), (vec![search.to_owned()], has_router));
    }
}

#[test]
fn missing_options_get_defaults() {
    let bare = lease(&[]);
    assert_eq!((bare.address.prefix_len(), bare.server, bare.seconds), (8, [10, 0, 0, 2].into(), 3600));
    let known = Policy { subnets: vec!["10.0.0.0/22".parse().unwrap()], ..Policy::default() };
    assert_eq!(lease_with(&ack(&[], &[], &[]), &known).address.prefix_len(), 22);
}

#[test]
fn unusual_values_are_accepted() {
    assert_eq!(lease(&[(51, &[255; 4]), (58, &[255; 4])]).renew_at(), None);
    assert_eq!(lease(&[MASK, ROUTER, MASK]).address.prefix_len(), 24);
    assert_eq!(lease(&[(6, &[10, 0, 0, 53, 0, 0, 0, 0])]).dns, [std::net::Ipv4Addr::new(10, 0, 0, 53)]);
    assert_eq!(Reply::read(&ack(&[(56, b"no\0")], &[], &[])).unwrap().reason.unwrap(), "no");
    // With checksum offload, a frame from a local server has only a partial UDP checksum.
    let mut frame = ack(&[MASK], &[], &[]);
    frame[40] ^= 0xff;
    assert!(Reply::read(&frame).is_some());
}

#[test]
fn address_without_a_mask_has_that_of_its_class() {
    for (first, expected) in [(10, 8), (128, 16), (191, 16), (192, 24)] {
        let mut reply = Reply::read(&ack(&[], &[], &[])).unwrap();
        reply.address = [first, 16, 0, 9].into();
        let lease = reply.lease(&LeaseClient::new(MAC, MAC), Timestamp(0), &Policy::default()).unwrap();
        assert_eq!(lease.address.prefix_len(), expected);
    }
}
