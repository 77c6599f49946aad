//! Tests ported from Moby's `defaultipam` package. Comments note where Trunkline deliberately differs.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use fixture::*;
use trunkline_ipam::{AddressSpace, Error, Family};

fn fill(space: &mut Space) -> Option<String> {
    let mut last = None;
    loop {
        match space.claim_dynamic(&"n", Family::Ipv4) {
            Ok(claim) => last = Some(claim.cidr().to_string()),
            Err(Error::Exhausted { .. }) => return last,
            Err(other) => panic!("{other}"),
        }
    }
}

/// Unlike Moby (`TestAddSubnets`), Trunkline accepts overlapping subnets and allocates them from a shared pool.
#[test]
fn overlapping_subnets_are_accepted() {
    let mut space = Space::new();
    for (network, spec) in [
        ("a", spec("10.0.0.0/8")),
        ("b", spec("10.0.0.0/8")),
        ("c", spec("10.128.0.0/9")),
        ("d", ranged("10.0.0.0/8", "10.128.0.0/9")),
        ("e", spec("10.20.2.0/24")),
        ("f", spec("1003:1:2:3:4:5:6::/112")),
        ("g", spec("1003:1:2:3::/64")),
    ] {
        space.add_pool(network, spec).unwrap();
    }
    assert_eq!(
        ["a", "b", "c", "d", "e"].map(|n| next4(&mut space, n)),
        ["10.0.0.1", "10.0.0.2", "10.128.0.1", "10.128.0.2", "10.20.2.1"]
    );
}

#[test]
fn separate_allocators_accept_same_subnet() {
    let mut local = Space::new();
    let mut global = Space::new();
    local.add_pool("a", spec("10.0.0.0/8")).unwrap();
    global.add_pool("a", spec("10.0.0.0/8")).unwrap();
}

#[test]
fn removing_network_twice_fails() {
    let mut space = space(&[spec("10.0.0.0/8")]);
    space.remove_network(&"n").unwrap();
    assert_eq!(space.remove_network(&"n"), Err(Error::UnknownNetwork { network: "n".into() }));
}

#[test]
fn shared_pool_is_removed_with_last_network() {
    let mut space = space(&[spec("10.0.0.0/8")]);
    space.add_pool("sub", ranged("10.0.0.0/8", "10.0.0.0/16")).unwrap();
    space.remove_network(&"sub").unwrap();
    assert_eq!(counts(&space, "n", "10.0.0.0/8").0, 2, "the master pool stays");
    space.remove_network(&"n").unwrap();
    assert_eq!(space, Space::new());
    space.add_pool("n", spec("10.0.0.0/8")).unwrap();
}

#[test]
fn removing_all_networks_empties_allocator() {
    let mut space = Space::new();
    let networks = [
        ("a", "192.168.0.0/16"),
        ("b", "172.17.0.0/16"),
        ("c", "10.0.0.0/8"),
        ("d", "2001:db8:1:2:3:4:ffff:0/112"),
        ("e", "2001:db8:1:2:3:4:5:0/112"),
    ];
    for (network, subnet) in networks {
        space.add_pool(network, spec(subnet)).unwrap();
    }
    for (network, _) in networks {
        space.remove_network(&network).unwrap();
    }
    assert_eq!(space, Space::new());
}

#[test]
fn claiming_address_twice_fails() {
    let mut space = space(&[spec("192.168.100.0/24")]);
    space.claim(&"n", ip("192.168.100.250")).unwrap();
    assert!(matches!(space.claim(&"n", ip("192.168.100.250")), Err(Error::InUse { .. })));
}

#[test]
fn networks_with_same_range_get_distinct_addresses() {
    let mut space = Space::new();
    space.add_pool("a", ranged("10.0.0.0/8", "10.10.0.0/16")).unwrap();
    space.add_pool("b", ranged("10.0.0.0/8", "10.10.0.0/16")).unwrap();
    space.add_pool("c", ranged("10.0.0.0/8", "10.11.0.0/16")).unwrap();
    // Moby rejects the second network. Trunkline lets both allocate from the same range.
    assert_eq!(
        ["a", "b", "a", "c"].map(|n| next4(&mut space, n)),
        ["10.10.0.0", "10.10.0.1", "10.10.0.2", "10.11.0.0"]
    );
}

#[test]
fn range_equal_to_subnet_skips_network_address() {
    let mut space = space(&[ranged("172.18.0.0/16", "172.18.0.0/16")]);
    assert_eq!(next4(&mut space, "n"), "172.18.0.1");
}

/// Unlike Moby (`TestRequestReleaseAddressFromSubPool`), Trunkline reuses an address only when no unused one remains.
#[test]
fn released_address_is_reused_only_when_range_is_full() {
    for (range, last, released) in
        [("172.28.30.0/24", "172.28.30.255/16", "172.28.30.97"), ("172.28.0.0/24", "172.28.0.255/16", "172.28.0.79")]
    {
        let mut space = space(&[ranged("172.28.0.0/16", range)]);
        assert_eq!(fill(&mut space).unwrap(), last);
        space.release(&"n", ip(released)).unwrap();
        assert_eq!(next4(&mut space, "n"), released);
    }

    // Dynamic allocation skips a static address.
    let mut space = space(&[ranged("10.2.0.0/16", "10.2.2.0/24")]);
    space.claim(&"n", ip("10.2.2.1")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.2.2.0");
    assert_eq!(next4(&mut space, "n"), "10.2.2.2");
    space.release(&"n", ip("10.2.2.0")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.2.2.3");
    space.release(&"n", ip("10.2.2.1")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.2.2.4");
}

#[test]
fn every_host_address_can_be_allocated() {
    for len in 16..=31 {
        let mut space = space(&[spec(&format!("10.0.0.0/{len}"))]);
        let mut got = 0u32;
        while space.claim_dynamic(&"n", Family::Ipv4).is_ok() {
            got += 1;
        }
        let reserved = if len == 31 { 0 } else { 2 };
        assert_eq!(got, (1 << (32 - len)) - reserved, "/{len}");
    }
}

#[test]
fn requests_fail_for_unknown_network_or_subnet() {
    let mut space = space(&[ranged("192.168.0.0/16", "192.168.0.0/24")]);
    assert!(matches!(space.claim(&"other", ip("192.168.0.50")), Err(Error::UnknownNetwork { .. })));
    assert!(matches!(space.claim(&"n", ip("172.17.0.23")), Err(Error::NotInSubnets { .. })));
    space.claim(&"n", ip("192.168.0.50")).unwrap();
    assert!(matches!(space.release(&"other", ip("192.168.0.50")), Err(Error::UnknownNetwork { .. })));
    space.release(&"n", ip("192.168.0.50")).unwrap();
}

#[test]
fn addresses_are_allocated_sequentially() {
    for (subnet, requests, last) in [
        ("192.168.59.0/24", 254, "192.168.59.254"),
        ("192.168.240.0/20", 255, "192.168.240.255"),
        ("192.168.0.0/16", 255, "192.168.0.255"),
        ("192.168.0.0/16", 256, "192.168.1.0"),
        ("10.16.0.0/16", 255, "10.16.0.255"),
        ("10.128.0.0/12", 255, "10.128.0.255"),
        ("10.0.0.0/8", 256, "10.0.1.0"),
        ("192.168.128.0/18", 4 * 256 - 1, "192.168.131.255"),
        ("192.168.0.0/16", 256 * 256 - 2, "192.168.255.254"),
    ] {
        let mut space = space(&[spec(subnet)]);
        let mut got = String::new();
        for _ in 0..requests {
            got = next4(&mut space, "n");
        }
        assert_eq!(got, last, "{subnet}");
    }
}

/// Uses the cases from Moby's `TestOverlappingRequests`. Subnets that Moby rejects share a pool instead.
#[test]
fn overlapping_subnets_share_claims() {
    for (existing, subnet, disjoint) in [
        ("10.0.0.0/8", "11.0.0.0/8", true),
        ("74.0.0.0/7", "9.111.99.72/30", true),
        ("110.192.0.0/10", "16.0.0.0/10", true),
        // The existing subnet contains the new one.
        ("10.0.0.0/8", "10.0.0.0/8", false),
        ("0.0.0.0/1", "16.182.0.0/15", false),
        ("16.0.0.0/4", "17.11.66.0/23", false),
        // The existing subnet overlaps the start of the new one.
        ("0.0.0.0/1", "0.0.0.0/0", false),
        ("64.0.0.0/6", "64.0.0.0/3", false),
        ("112.0.0.0/6", "112.0.0.0/4", false),
        // The existing subnet overlaps the end of the new one.
        ("96.0.0.0/3", "0.0.0.0/1", false),
        ("192.0.0.0/2", "128.0.0.0/1", false),
        ("95.0.0.0/8", "92.0.0.0/6", false),
        // The new subnet contains the existing one.
        ("10.0.0.0/8", "8.0.0.0/6", false),
        ("25.173.144.0/20", "0.0.0.0/0", false),
        // IPv6 versions of the four overlap cases.
        ("::/0", "f656:3484:c878:a05:e540:a6ed:4d70:3740/123", false),
        ("8000::/1", "8fe8:e7c4:5779::/49", false),
        ("f000::/4", "ffc7:6000::/19", false),
        ("::/2", "::/0", false),
        ("::/3", "::/1", false),
        ("::/6", "::/5", false),
        ("c000::/2", "8000::/1", false),
        ("7c00::/6", "::/1", false),
        ("cf80::/9", "c000::/4", false),
        ("ff77:93f8::/29", "::/0", false),
        ("9287:2e20:5134:fab6:9061:a0c6:bfe3:9400/119", "8000::/1", false),
        ("3ea1:bfa9:8691:d1c6:8c46:519b:db6d:e700/120", "3000::/4", false),
        // IPv4 and IPv6 subnets never overlap.
        ("0.0.0.0/0", "::/0", true),
    ] {
        let mut space = space(&[spec(existing)]);
        space.add_pool("m", spec(subnet)).unwrap();
        let small = if net(existing).contains(&net(subnet)) { "m" } else { "n" };
        let family = if existing.contains(':') { Family::Ipv6 } else { Family::Ipv4 };
        let first = space.claim_dynamic(&small, family).unwrap().address;
        let other = if small == "m" { "n" } else { "m" };
        match (space.claim(&other, first), disjoint) {
            (Err(Error::InUse { .. }), false) | (Err(Error::NotInSubnets { .. }), true) => {}
            (result, _) => panic!("{existing} then {subnet}: {result:?}"),
        }
    }
}

/// Extends Moby's `TestUnusualSubnets` from a /31 (RFC 3021) to other very small subnets.
#[test]
fn tiny_subnets_allocate_all_usable_addresses() {
    for (subnet, usable) in [
        ("192.168.0.2/31", &["192.168.0.2", "192.168.0.3"][..]),
        ("192.168.0.7/32", &["192.168.0.7"]),
        ("192.168.0.0/30", &["192.168.0.1", "192.168.0.2"]),
        ("2001:db8::2/127", &["2001:db8::2", "2001:db8::3"]),
        ("2001:db8::7/128", &["2001:db8::7"]),
        ("2001:db8::/126", &["2001:db8::1", "2001:db8::2", "2001:db8::3"]),
    ] {
        let mut space = space(&[spec(subnet)]);
        let family = Family::of_net(&net(subnet));
        for outside in ["192.168.0.4", "192.168.0.100", "2001:db8::8", "::"] {
            let claim = space.claim(&"n", ip(outside));
            assert!(matches!(claim, Err(Error::NotInSubnets { .. })), "{outside} in {subnet}");
        }
        for expected in usable {
            let claim = space.claim_dynamic_in(&"n", &net(subnet)).unwrap();
            assert_eq!(claim.address, ip(expected));
        }
        let full = space.claim_dynamic(&"n", family);
        assert!(matches!(full, Err(Error::Exhausted { .. })), "{subnet}: {full:?}");
        assert_eq!(counts(&space, "n", subnet).1, 0);
    }
}

/// Ports Moby's `TestRelease`.
#[test]
fn full_pool_reuses_released_address() {
    let mut space = space(&[spec("192.168.0.0/23")]);
    fill(&mut space);
    for freed in ["0.1", "0.2", "0.10", "0.30", "1.32", "0.254", "1.1", "1.253", "1.254"] {
        let freed = format!("192.168.{freed}");
        space.release(&"n", ip(&freed)).unwrap();
        assert_eq!(next4(&mut space, "n"), freed);
    }
}

/// Ports Moby's `TestAllocateRandomDeallocate` without threads, because locking is the caller's responsibility.
#[test]
fn scattered_releases_cause_no_duplicates() {
    for pool in [spec("172.25.0.0/16"), ranged("172.25.0.0/16", "172.25.252.0/22")] {
        let mut space = space(&[pool]);
        let mut held: Vec<String> = (0..384).map(|_| next4(&mut space, "n")).collect();
        for i in 0..192 {
            let freed = held.swap_remove((i * 131) % held.len());
            space.release(&"n", ip(&freed)).unwrap();
        }
        held.extend((0..192).map(|_| next4(&mut space, "n")));
        held.sort();
        held.dedup();
        assert_eq!(held.len(), 384);
        assert_eq!(space.claims(&"n").unwrap().len(), 384);
    }
}

/// Ports Moby's `TestRequestReleaseAddressDuplicate`.
#[test]
fn release_fails_unless_network_holds_address() {
    let mut space = AddressSpace::new();
    space.add_pool("a", ranged("198.168.0.0/23", "198.168.0.0/24")).unwrap();
    space.add_pool("b", ranged("198.168.0.0/23", "198.168.1.0/24")).unwrap();
    let claim = space.claim_dynamic(&"a", Family::Ipv4).unwrap();
    let error = space.release(&"b", claim.address).unwrap_err();
    assert_eq!(
        error.to_string(),
        "address 198.168.0.1 is not allocated to a container on network b (in use: container on network a)"
    );
    space.release(&"a", claim.address).unwrap();
    let error = space.release(&"a", claim.address).unwrap_err();
    assert_eq!(error.to_string(), "address 198.168.0.1 is not allocated to a container on network a");
}
