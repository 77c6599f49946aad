//! The IPAM cases of moby's macvlan integration tests and a transcript of Docker's allocator.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use fixture::*;
use trunkline_ipam::{Error, Family};

/// Ports the dual-stack, IPv4-only and IPv6-only cases of Moby's `TestMacvlanIPAM`.
#[test]
fn usage_counts_match_moby() {
    let v4 = reserving(
        ranged("10.66.77.0/24", "10.66.77.64/30"),
        Some("10.66.77.1"),
        &[("inrange", "10.66.77.65"), ("outofrange", "10.66.77.128")],
    );
    let v6 = ranged("2001:db8:abcd::/64", "2001:db8:abcd::/120");
    for specs in [vec![v4.clone(), v6.clone()], vec![v4], vec![v6]] {
        let mut space = space(&specs);
        for spec in &specs {
            let family = Family::of_net(&spec.subnet);
            space.claim_dynamic(&"n", family).unwrap(); // the container
            let counts = counts(&space, "n", &spec.subnet.to_string());
            match family {
                // In use: network, gateway, broadcast, container and two auxiliary addresses. The container and
                // `inrange` occupy two of the four dynamic addresses.
                Family::Ipv4 => assert_eq!(counts, (6, 2)),
                // In use: subnet-router anycast, container.
                Family::Ipv6 => assert_eq!(counts, (2, 254)),
            }
        }
    }
}

/// Ports the "no ipam" case of Moby's `TestMacvlanIPAM`.
#[test]
fn claims_fail_without_subnets() {
    let mut space = space(&[]);
    let result = space.claim_dynamic(&"n", Family::Ipv4);
    assert_eq!(result, Err(Error::NoSubnet { network: "n".into(), family: Family::Ipv4 }));
    assert_eq!(
        space.claim(&"n", ip("10.0.0.1")).unwrap_err().to_string(),
        "invalid address 10.0.0.1: it does not belong to any of this network's subnets (none)"
    );
    space.remove_network(&"n").unwrap();
}

/// Ports Moby's `TestMacvlanIPAMOverlap`.
#[test]
fn overlapping_networks_share_usage_counts() {
    const V4: &str = "192.168.0.0/24";
    const V6: &str = "2001:db8:abcd::/64";
    let mut space = Space::new();

    let v4 = reserving(ranged(V4, "192.168.0.0/25"), Some("192.168.0.1"), &[("reserved", "192.168.0.100")]);
    space.add_network("net1", &[v4, ranged(V6, "2001:db8:abcd::/124")]).unwrap();
    assert_eq!(counts(&space, "net1", V4), (4, 125));
    assert_eq!(counts(&space, "net1", V6), (1, 15));

    space.add_network("net2", &[ranged(V4, V4), ranged(V6, "2001:db8:abcd::/120")]).unwrap();
    assert_eq!(counts(&space, "net2", V4), (4, 252));
    assert_eq!(counts(&space, "net2", V6), (1, 255));

    let high = [ranged(V4, "192.168.0.128/25"), ranged(V6, "2001:db8:abcd::80/124")];
    space.add_network("net3", &high).unwrap();
    assert_eq!(counts(&space, "net3", V4), (4, 127));
    assert_eq!(counts(&space, "net3", V6), (1, 16));

    // A claim on the first network appears in the usage of all three networks.
    assert_eq!(next4(&mut space, "net1"), "192.168.0.2");
    assert_eq!(next6(&mut space, "net1"), "2001:db8:abcd::1");
    assert_eq!(counts(&space, "net1", V4), (5, 124));
    assert_eq!(counts(&space, "net1", V6), (2, 14));
    assert_eq!(counts(&space, "net2", V4), (5, 251));
    assert_eq!(counts(&space, "net2", V6), (2, 254));
    assert_eq!(counts(&space, "net3", V4), (5, 127));
    assert_eq!(counts(&space, "net3", V6), (2, 16));

    // Networks can be removed in any order, and each removal releases that network's reservations.
    space.release(&"net1", ip("192.168.0.2")).unwrap();
    space.release(&"net1", ip("2001:db8:abcd::1")).unwrap();
    space.remove_network(&"net1").unwrap();
    assert_eq!(counts(&space, "net2", V4), (2, 254));
    space.remove_network(&"net3").unwrap();
    space.remove_network(&"net2").unwrap();
    assert_eq!(space, Space::new());
}

/// Ports Moby's `TestPointToPoint` and extends it to an IPv6 /127.
#[test]
fn point_to_point_subnet_has_two_usable_addresses() {
    let mut space = space(&[spec("192.168.135.0/31"), spec("2001:db8::4/127")]);
    assert_eq!(next4(&mut space, "n"), "192.168.135.0");
    assert_eq!(next4(&mut space, "n"), "192.168.135.1");
    assert!(next4(&mut space, "n").starts_with("no available IPv4 addresses"));
    assert_eq!(next6(&mut space, "n"), "2001:db8::4");
    assert_eq!(next6(&mut space, "n"), "2001:db8::5");
    assert!(next6(&mut space, "n").starts_with("no available IPv6 addresses"));
}

/// The expected values were recorded from a Docker macvlan network with the same configuration.
#[test]
fn allocation_skips_auxiliary_addresses_like_docker() {
    let mut space = space(&[reserving(
        ranged("10.53.0.0/24", "10.53.0.128/29"),
        Some("10.53.0.254"),
        &[("ex1", "10.53.0.129"), ("favorite_ip_ever", "10.53.0.130")],
    )]);
    for last in [128, 131, 132, 133, 134, 135] {
        assert_eq!(next4(&mut space, "n"), format!("10.53.0.{last}"));
    }
    assert_eq!(
        next4(&mut space, "n"),
        "no available IPv4 addresses on this network's address pools: n (10.53.0.128/29); hint: all addresses are in \
         use by containers or other devices on the LAN; remove a container, or widen the range with \
         `trunkline network update --ip-range RANGE n`"
    );
    space.claim(&"n", ip("10.53.0.20")).unwrap();
    for (address, by) in [
        ("10.53.0.129", "auxiliary address \"ex1\" of network n"),
        ("10.53.0.254", "gateway of network n"),
        ("10.53.0.0", "network address of 10.53.0.0/24"),
        ("10.53.0.255", "broadcast address of 10.53.0.0/24"),
        ("10.53.0.128", "container on network n"),
    ] {
        let error = space.claim(&"n", ip(address)).unwrap_err();
        assert_eq!(error.to_string(), format!("address {address} is already in use: {by}"));
    }
}

/// As in Docker, dynamic addresses come from the first subnet, and a static address selects its own subnet.
#[test]
fn allocation_from_multiple_subnets_matches_docker() {
    let mut space = space(&[
        reserving(spec("192.168.216.0/24"), Some("192.168.216.1"), &[]),
        reserving(spec("192.168.218.0/24"), Some("192.168.218.1"), &[]),
        reserving(spec("2001:db8:abc8::/64"), Some("2001:db8:abc8::10"), &[]),
    ]);
    assert_eq!(next4(&mut space, "n"), "192.168.216.2");
    assert_eq!(next6(&mut space, "n"), "2001:db8:abc8::1");
    let claim = space.claim(&"n", ip("192.168.218.9")).unwrap();
    assert_eq!(claim.cidr().to_string(), "192.168.218.9/24");
    let claim = space.claim(&"n", ip("2001:db8:abc8::80")).unwrap();
    assert_eq!(claim.subnet, net("2001:db8:abc8::/64"));
    assert_eq!(next6(&mut space, "n"), "2001:db8:abc8::2");
    assert_eq!(
        space.claim(&"n", ip("10.0.0.1")).unwrap_err().to_string(),
        "invalid address 10.0.0.1: it does not belong to any of this network's subnets \
         (192.168.216.0/24, 192.168.218.0/24, 2001:db8:abc8::/64)"
    );
}
