//! Tests for pool validation.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use fixture::*;
use trunkline_ipam::PoolSpec;

/// Asserts that adding `specs` fails without changing the allocator, and returns the error message.
fn add_error(specs: &[PoolSpec]) -> String {
    let mut space = space(&[reserving(spec("10.9.0.0/16"), Some("10.9.0.1"), &[])]);
    let before = space.clone();
    let error = space.add_network("m", specs).unwrap_err();
    assert_eq!(space, before, "a failed call must not change the state");
    error.to_string()
}

#[test]
fn inconsistent_spec_is_rejected() {
    let s = "10.0.0.0/24";
    for (spec, message) in [
        (spec("10.50.9.5/24"), "invalid subnet 10.50.9.5/24: it should be 10.50.9.0/24"),
        (spec("2001:db8::1/64"), "invalid subnet 2001:db8::1/64: it should be 2001:db8::/64"),
        (ranged(s, "10.0.0.9/28"), "invalid ip-range 10.0.0.9/28: it should be 10.0.0.0/28"),
        (
            ranged(s, "10.0.0.0/16"),
            "invalid ip-range 10.0.0.0/16: CIDR block is bigger than its parent subnet 10.0.0.0/24",
        ),
        (
            ranged(s, "10.51.0.0/28"),
            "invalid ip-range 10.51.0.0/28: parent subnet 10.0.0.0/24 doesn't contain ip-range",
        ),
        (
            ranged(s, "10.0.0.200-10.0.1.3"),
            "invalid ip-range 10.0.0.200-10.0.1.3: parent subnet 10.0.0.0/24 doesn't contain ip-range",
        ),
        (
            ranged(s, "2001:db8::/120"),
            "invalid ip-range 2001:db8::/120: parent subnet 10.0.0.0/24 doesn't contain ip-range",
        ),
        (reserving(spec(s), Some("::1"), &[]), "invalid gateway ::1: address family does not match subnet 10.0.0.0/24"),
        (
            reserving(spec(s), None, &[("k", "10.1.0.1")]),
            "auxiliary address: (k:10.1.0.1) must belong to the master pool: 10.0.0.0/24",
        ),
        (
            reserving(spec(s), Some("10.0.0.1"), &[("k", "10.0.0.1")]),
            "address 10.0.0.1 is specified as both gateway and auxiliary address \"k\"",
        ),
        (
            reserving(spec(s), None, &[("k", "10.0.0.1"), ("l", "10.0.0.1")]),
            "address 10.0.0.1 is specified as both auxiliary address \"k\" and auxiliary address \"l\"",
        ),
        (
            reserving(spec(s), Some("10.0.0.0"), &[]),
            "address 10.0.0.0 is already in use: network address of 10.0.0.0/24",
        ),
        (
            reserving(spec(s), None, &[("k", "10.0.0.255")]),
            "address 10.0.0.255 is already in use: broadcast address of 10.0.0.0/24",
        ),
        (
            reserving(spec("2001:db8::/64"), Some("2001:db8::"), &[]),
            "address 2001:db8:: is already in use: subnet-router anycast address of 2001:db8::/64",
        ),
    ] {
        assert_eq!(add_error(&[spec]), message);
    }
}

#[test]
fn add_network_is_atomic() {
    let good = spec("10.1.0.0/24");
    assert_eq!(
        add_error(&[good.clone(), spec("10.1.0.0/25")]),
        "subnet 10.1.0.0/25 overlaps with 10.1.0.0/24 of network m; hint: choose a different subnet"
    );
    let twice = [ranged("10.1.0.0/24", "10.1.0.0/25"), ranged("10.1.0.0/24", "10.1.0.128/25")];
    assert!(add_error(&twice).contains("overlaps with 10.1.0.0/24 of network m"));

    let mut space = space(&[good]);
    let before = space.clone();
    assert_eq!(
        space.add_network("n", &[spec("10.2.0.0/24")]).unwrap_err().to_string(),
        "address pools for network n already exist"
    );
    assert!(space.add_pool("n", ranged("10.1.0.0/24", "10.1.0.0/25")).is_err());
    assert_eq!(space, before);
    space.add_pool("n", spec("10.2.0.0/24")).unwrap();
    assert_eq!(space.subnets(&"n").unwrap(), [net("10.1.0.0/24"), net("10.2.0.0/24")]);
    assert_eq!(space.specs(&"n").unwrap()[1], &spec("10.2.0.0/24"));
}
