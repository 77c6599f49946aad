//! Tests for networks that change while they have containers.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use fixture::*;
use trunkline_ipam::{Error, ExternalDevice, Holder, Order, SplitPool};

const SUBNET: &str = "10.0.0.0/24";

#[test]
fn renamed_network_keeps_its_own_claims() {
    let mut space = space(&[spec(SUBNET)]);
    space.add_pool("other", spec(SUBNET)).unwrap();
    next4(&mut space, "n");
    next4(&mut space, "other");
    assert!(matches!(space.rename_network(&"n", "other"), Err(Error::NetworkExists { .. })));

    space.rename_network(&"n", "new").unwrap();
    assert_eq!(space.holder_for(&"other", ip("10.0.0.1")), Some(Holder::Endpoint("new")));
    assert_eq!(space.holder_for(&"new", ip("10.0.0.2")), Some(Holder::Endpoint("other")));
    assert_eq!([next4(&mut space, "new"), next4(&mut space, "other")], ["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn wider_subnet_keeps_the_order_of_earlier_releases() {
    let mut space = space(&[spec("10.0.0.0/30")]);
    next4(&mut space, "n");
    next4(&mut space, "n");
    space.release(&"n", ip("10.0.0.2")).unwrap();
    space.add_pool("wide", spec(SUBNET)).unwrap();
    space.release(&"n", ip("10.0.0.1")).unwrap();
    assert_eq!([next4(&mut space, "n"), next4(&mut space, "n")], ["10.0.0.2", "10.0.0.1"]);
}

#[test]
fn update_keeps_claims_and_reserves_them_once_they_are_released() {
    let mut space = space(&[reserving(spec(SUBNET), Some("10.0.0.254"), &[])]);
    next4(&mut space, "n");
    assert!(space.update_network(&"n", &[spec("10.0.1.0/24")]).is_err());

    space.update_network(&"n", &[reserving(ranged(SUBNET, "10.0.0.64/26"), Some("10.0.0.1"), &[])]).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.64");
    assert!(!space.is_in_use(&"n", ip("10.0.0.254")));
    space.release(&"n", ip("10.0.0.1")).unwrap();
    assert!(space.is_in_use(&"n", ip("10.0.0.1")));
    assert!(space.claim(&"n", ip("10.0.0.1")).is_err());
}

#[test]
fn subnet_can_be_removed_only_without_claims() {
    let mut space = space(&[spec(SUBNET), spec("10.0.1.0/24")]);
    next4(&mut space, "n");
    assert!(matches!(space.remove_pool(&"n", &net(SUBNET)), Err(Error::HasClaims { claims: 1, .. })));
    space.release(&"n", ip("10.0.0.1")).unwrap();
    space.remove_pool(&"n", &net(SUBNET)).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.1.1");
}

#[test]
fn free_addresses_of_a_range_come_in_allocation_order() {
    let mut space = space(&[spec(SUBNET)]);
    space.add_pool("part", ranged(SUBNET, "10.0.0.4/30")).unwrap();
    for address in ["10.0.0.4", "10.0.0.5", "10.0.0.9"] {
        space.claim(&"n", ip(address)).unwrap();
    }
    space.release(&"n", ip("10.0.0.9")).unwrap();
    space.release(&"n", ip("10.0.0.4")).unwrap();

    let ranges = space.dynamic_ranges(&"part", |_| true);
    assert_eq!(Vec::from_iter(space.free_within(&"n", &ranges)), ["10.0.0.6", "10.0.0.7", "10.0.0.4"].map(ip));
    space.set_order(Order::Descending);
    assert_eq!(Vec::from_iter(space.free_within(&"n", &ranges)), ["10.0.0.7", "10.0.0.6", "10.0.0.4"].map(ip));
}

#[test]
fn existing_container_keeps_an_address_that_a_device_has_taken() {
    let mut space = space(&[spec(SUBNET)]);
    let device = ExternalDevice { description: "this host".into(), strict: true };
    space.set_external_devices([((None, ip("10.0.0.1")), device)].into());
    assert!(space.claim(&"n", ip("10.0.0.1")).is_err());
    space.claim_recorded(&"n", ip("10.0.0.1")).unwrap();
}

#[test]
fn default_pool_recognizes_only_its_own_subnets() {
    let pool = SplitPool::new(net("10.0.0.0/16"), 24).unwrap();
    assert_eq!(pool.size(), 24);
    assert!(pool.has_block(&net("10.0.7.0/24")));
    assert!(!pool.has_block(&net("10.0.7.0/25")) && !pool.has_block(&net("10.1.7.0/24")));
}
