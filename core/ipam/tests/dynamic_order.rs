//! Tests for dynamic allocation order, including nearly full pools and restarts.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use std::net::IpAddr;

use fixture::*;
use trunkline_ipam::{Error, Family};

#[test]
fn allocation_prefers_unused_then_least_recently_released() {
    let mut space = space(&[spec("10.0.0.0/29")]); // .1 to .6
    for last in 1..=4 {
        assert_eq!(next4(&mut space, "n"), format!("10.0.0.{last}"));
    }
    for freed in ["10.0.0.3", "10.0.0.1", "10.0.0.2"] {
        space.release(&"n", ip(freed)).unwrap();
    }
    let order: Vec<String> = (0..5).map(|_| next4(&mut space, "n")).collect();
    assert_eq!(order, ["10.0.0.5", "10.0.0.6", "10.0.0.3", "10.0.0.1", "10.0.0.2"]);
    assert!(next4(&mut space, "n").starts_with("no available"));
}

#[test]
fn address_released_again_is_reused_last() {
    let mut space = space(&[spec("10.0.0.0/30")]); // .1 and .2
    next4(&mut space, "n");
    next4(&mut space, "n");
    space.release(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.0.2")).unwrap();
    space.claim(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.0.1")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.2");
    assert_eq!(next4(&mut space, "n"), "10.0.0.1");
}

#[test]
fn released_static_address_is_not_reused_immediately() {
    let mut space = space(&[spec("10.0.0.0/29")]);
    space.claim(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.0.1")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.2");
}

#[test]
fn restored_release_history_delays_reuse() {
    let mut space = space(&[spec("10.0.0.0/29")]); // .1 to .6
    space.replay(&"n", ip("10.0.0.2")).unwrap();
    // The last three addresses are ignored: .2 is claimed, .7 is the broadcast address and 10.0.9.1 is out of range.
    for released in ["10.0.0.3", "10.0.0.1", "10.0.0.2", "10.0.0.7", "10.0.9.1"] {
        space.mark_released(&"n", ip(released));
    }
    let spare = |n: u8| space.is_allocatable(&"n", ip(&format!("10.0.0.{n}")));
    assert_eq!((0..9).filter(|n| spare(*n)).collect::<Vec<_>>(), [1, 3, 4, 5, 6]);
    let order: Vec<String> = (0..5).map(|_| next4(&mut space, "n")).collect();
    assert_eq!(order, ["10.0.0.4", "10.0.0.5", "10.0.0.6", "10.0.0.3", "10.0.0.1"]);
}

#[test]
fn deprioritized_address_is_allocated_last() {
    let mut space = space(&[spec("10.0.0.0/29")]); // .1 to .6
    space.deprioritize(&"n", ip("10.0.0.1"));
    for n in [5, 2] {
        let address = ip(&format!("10.0.0.{n}"));
        space.claim(&"n", address).unwrap();
        space.release(&"n", address).unwrap();
    }
    let order: Vec<String> = (0..6).map(|_| next4(&mut space, "n")).collect();
    assert_eq!(order, ["10.0.0.3", "10.0.0.4", "10.0.0.6", "10.0.0.5", "10.0.0.2", "10.0.0.1"]);
    // After it has been allocated once, the address has normal priority again.
    space.release(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.0.2")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.1");
}

/// The release history is capped because it would otherwise grow without bound in a /64.
#[test]
fn address_is_reused_after_65536_later_releases() {
    let mut space = space(&[spec("2001:db8::/64")]);
    let mut use_one = |expected: u32| {
        let claim = space.claim_dynamic(&"n", Family::Ipv6).unwrap();
        assert_eq!(claim.address, ip(&format!("2001:db8::{:x}:{:x}", expected >> 16, expected & 0xffff)));
        space.release(&"n", claim.address).unwrap();
    };
    (1..=65537).for_each(&mut use_one);
    (1..=3).for_each(&mut use_one);
}

#[test]
fn pools_of_the_family_are_tried_in_order() {
    let mut space = space(&[spec("10.0.1.0/30"), spec("2001:db8::/64"), spec("10.0.0.0/30")]);
    let order: Vec<String> = (0..4).map(|_| next4(&mut space, "n")).collect();
    assert_eq!(order, ["10.0.1.1", "10.0.1.2", "10.0.0.1", "10.0.0.2"]);
    assert_eq!(
        next4(&mut space, "n"),
        "no available IPv4 addresses on this network's address pools: n (10.0.1.0/30, 10.0.0.0/30); hint: all \
         addresses are in use by containers or other devices on the LAN; remove a container, or create a new network \
         with a larger subnet"
    );
    assert_eq!(next6(&mut space, "n"), "2001:db8::1");
    // A released address in the first pool is preferred over any address in the second.
    space.release(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.1.2")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.1.2");
    let second = space.claim_dynamic_in(&"n", &net("10.0.0.0/30")).unwrap();
    assert_eq!(second.address, ip("10.0.0.1"));
}

/// Simulates a restart that replays claims out of order and with duplicates.
#[test]
fn allocation_skips_replayed_claims() {
    let mut space = space(&[reserving(spec("10.0.0.0/24"), Some("10.0.0.1"), &[])]);
    for address in ["10.0.0.200", "10.0.0.2", "10.0.0.4", "10.0.0.2"] {
        let claim = space.replay(&"n", ip(address)).unwrap();
        assert_eq!(claim.subnet, net("10.0.0.0/24"));
    }
    assert_eq!(counts(&space, "n", "10.0.0.0/24"), (6, 250));
    assert_eq!(next4(&mut space, "n"), "10.0.0.3");
    assert_eq!(next4(&mut space, "n"), "10.0.0.5");
    assert!(matches!(space.replay(&"n", ip("10.0.0.1")), Err(Error::InUse { .. })));
    assert!(matches!(space.replay(&"n", ip("10.1.0.1")), Err(Error::NotInSubnets { .. })));
    space.release(&"n", ip("10.0.0.200")).unwrap();
}

/// Runs 100,000 operations on a full /16 and again at 99% usage. This is fast only if claims do not scan the pool.
#[test]
fn allocation_stays_fast_when_pool_is_nearly_full() {
    let mut space = space(&[spec("10.0.0.0/16")]);
    let mut held = std::collections::VecDeque::new();
    for _ in 0..65534 {
        held.push_back(space.claim_dynamic(&"n", Family::Ipv4).unwrap().address);
    }
    for _ in 0..100_000 {
        assert!(matches!(space.claim_dynamic(&"n", Family::Ipv4), Err(Error::Exhausted { .. })));
    }
    let mut freed = std::collections::VecDeque::new();
    for _ in 0..655 {
        let address = held.pop_front().unwrap();
        space.release(&"n", address).unwrap();
        freed.push_back(address);
    }
    for _ in 0..100_000 {
        let address = space.claim_dynamic(&"n", Family::Ipv4).unwrap().address;
        assert_eq!(Some(address), freed.pop_front());
        held.push_back(address);
        let address: IpAddr = held.pop_front().unwrap();
        space.release(&"n", address).unwrap();
        freed.push_back(address);
    }
    assert_eq!(counts(&space, "n", "10.0.0.0/16"), (65536 - 655, 655));
}

/// Claims every other address first, which is the worst case for an interval set.
#[test]
fn allocation_stays_fast_when_pool_is_fragmented() {
    let mut space = space(&[spec("10.0.0.0/16")]);
    let at = |n: u32| IpAddr::V4((0x0a00_0000 + n).into());
    for n in (1..65535).step_by(2) {
        space.claim(&"n", at(n)).unwrap();
    }
    for n in (2..65535).step_by(2) {
        assert_eq!(space.claim_dynamic(&"n", Family::Ipv4).unwrap().address, at(n));
    }
    assert_eq!(counts(&space, "n", "10.0.0.0/16"), (65536, 0));
}

/// A /64 needs memory only for claimed addresses, and its last address is usable.
#[test]
fn ipv6_subnet_supports_sparse_allocation() {
    let mut space = space(&[spec("2001:db8::/64")]);
    space.claim(&"n", ip("2001:db8::ffff:ffff:ffff:ffff")).unwrap();
    space.claim(&"n", ip("2001:db8::2")).unwrap();
    for expected in ["2001:db8::1", "2001:db8::3"] {
        assert_eq!(next6(&mut space, "n"), expected);
    }
    for _ in 0..100_000 {
        space.claim_dynamic(&"n", Family::Ipv6).unwrap();
    }
    let total = 1u128 << 64;
    assert_eq!(counts(&space, "n", "2001:db8::/64"), (100_005, total - 100_005));
    assert_eq!(space.claims(&"n").unwrap().len(), 100_004);
}

/// The size of `::/0` (2^128) does not fit in a `u128`.
#[test]
fn counts_do_not_overflow_for_entire_ipv6_space() {
    let mut space = space(&[spec("::/0")]);
    assert_eq!(counts(&space, "n", "::/0"), (1, u128::MAX));
    assert_eq!(next6(&mut space, "n"), "::1");
    space.claim(&"n", ip("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")).unwrap();
    assert_eq!(counts(&space, "n", "::/0"), (3, u128::MAX - 2));
}
