//! Networks that share a subnet, and networks that come and go.

#![allow(clippy::unwrap_used, clippy::panic)]

mod shorthand;

use shorthand::*;
use trunkline_ipam::{Error, Holder, Outsider, Outsiders, PoolSpec};

const S: &str = "10.0.0.0/24";

#[test]
fn a_shared_subnet_has_one_set_of_addresses() {
    let mut space = Space::new();
    // The order does not matter: a range of one's own, then none.
    space.add_pool("low", ranged(S, "10.0.0.0/29")).unwrap();
    space.add_pool("all", spec(S)).unwrap();
    assert_eq!(next4(&mut space, "low"), "10.0.0.1");
    assert_eq!(next4(&mut space, "all"), "10.0.0.2");
    assert_eq!(next4(&mut space, "low"), "10.0.0.3");
    let error = space.claim(&"low", ip("10.0.0.2")).unwrap_err();
    assert_eq!(error.to_string(), "address 10.0.0.2 is already in use: endpoint of network all");
    assert_eq!(space.holder(ip("10.0.0.2")), Some(Holder::Endpoint("all")));
    assert_eq!(space.holder(ip("10.0.0.4")), None);
    assert_eq!(space.holder(ip("10.0.1.4")), None);
}

#[test]
fn an_address_freed_by_one_network_is_a_freed_one_for_all() {
    let mut space = Space::new();
    space.add_pool("a", ranged(S, "10.0.0.0/29")).unwrap();
    space.add_pool("b", ranged(S, "10.0.0.0/28")).unwrap();
    for _ in 0..3 {
        next4(&mut space, "a");
    }
    space.release(&"a", ip("10.0.0.2")).unwrap();
    space.release(&"a", ip("10.0.0.1")).unwrap();
    // A network that joins later knows the history too.
    space.add_pool("c", ranged(S, "10.0.0.0/30")).unwrap();
    assert_eq!(next4(&mut space, "b"), "10.0.0.4");
    assert_eq!(next4(&mut space, "c"), "10.0.0.2");
    assert_eq!(next4(&mut space, "c"), "10.0.0.1");
    assert!(next4(&mut space, "c").starts_with("no available"));
    assert_eq!(next4(&mut space, "a"), "10.0.0.5");
}

#[test]
fn subnets_of_different_lengths_share_what_both_have() {
    let parts = [("half", "10.0.0.0/25"), ("rest", "10.0.0.128/25"), ("whole", S), ("more", "10.0.0.0/16")];
    for reversed in [false, true] {
        let mut parts = parts;
        if reversed {
            parts.reverse();
        }
        let mut space = Space::new();
        for (i, (network, subnet)) in parts.iter().enumerate() {
            space.add_pool(network, spec(subnet)).unwrap();
            // Claims of before are claims after others came.
            space
                .claim(
                    network,
                    ip(&format!("10.0.0.{}", [20, 200, 30, 40][i] % 128 + 128 * u8::from(*network == "rest"))),
                )
                .unwrap();
        }
        assert_eq!(next4(&mut space, "half"), "10.0.0.1");
        assert_eq!(next4(&mut space, "whole"), "10.0.0.2");
        assert_eq!(next4(&mut space, "more"), "10.0.0.3");
        assert_eq!(next4(&mut space, "rest"), "10.0.0.129");
        for network in ["whole", "more"] {
            let error = space.claim(&network, ip("10.0.0.127")).unwrap_err();
            assert_eq!(error.to_string(), "address 10.0.0.127 is already in use: broadcast address of 10.0.0.0/25");
        }
        // The smaller subnets go, and with them what they kept free.
        for claim in space.claims(&"half").unwrap() {
            space.release(&"half", claim.address).unwrap();
        }
        space.remove_network(&"half").unwrap();
        space.claim(&"whole", ip("10.0.0.127")).unwrap();
        space.add_pool("half", spec("10.0.0.0/25")).unwrap();
        // It is on record: a restart reads it again.
        space.release(&"whole", ip("10.0.0.127")).unwrap();
        assert!(space.claim(&"whole", ip("10.0.0.127")).is_err());
        space.replay(&"whole", ip("10.0.0.127")).unwrap();
    }
}

#[test]
fn plans_know_nothing_of_each_other() {
    let mut space = Space::new();
    let second = || PoolSpec { plan: 1, ..spec(S) };
    space.add_pool("east", spec(S)).unwrap();
    space.add_pool("west", second()).unwrap();
    space.add_pool("west too", PoolSpec { plan: 1, ..spec("10.0.0.0/25") }).unwrap();
    assert_eq!(["east", "west", "west too"].map(|n| next4(&mut space, n)), ["10.0.0.1", "10.0.0.1", "10.0.0.2"]);
    space.claim(&"east", ip("10.0.0.9")).unwrap();
    space.claim(&"west", ip("10.0.0.9")).unwrap();
    assert!(space.claim(&"west too", ip("10.0.0.9")).is_err());
    space.release(&"east", ip("10.0.0.9")).unwrap();
    assert!(space.claim(&"west too", ip("10.0.0.9")).is_err());
    assert_eq!(space.specs(&"west").unwrap(), [&second()]);
}

#[test]
fn outsiders_keep_their_addresses() {
    let mut space = space(&[spec(S)]);
    let who = |who: &str, strict| Outsider { who: who.into(), strict };
    let outsiders = || -> Outsiders {
        [
            ((Some(0), ip("10.0.0.1")), who("this host's own address on eth0", true)),
            ((None, ip("10.0.0.2")), who("a name server of this host", false)),
            ((Some(1), ip("10.0.0.3")), who("of another LAN", true)),
        ]
        .into()
    };
    assert!(space.set_outsiders(outsiders()) && !space.set_outsiders(outsiders()));
    assert_eq!(
        space.upcoming(&"n", 2).unwrap().iter().map(|c| c.address).collect::<Vec<_>>(),
        [ip("10.0.0.3"), ip("10.0.0.4")]
    );
    assert_eq!(next4(&mut space, "n"), "10.0.0.3");
    assert_eq!(
        space.claim(&"n", ip("10.0.0.1")).unwrap_err().to_string(),
        "address 10.0.0.1 is already in use: this host's own address on eth0"
    );
    // A name server in a container asks for its own address, and keeps it from others when it stops.
    space.claim(&"n", ip("10.0.0.2")).unwrap();
    space.release(&"n", ip("10.0.0.2")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.4");
    // What is on record stands.
    space.replay(&"n", ip("10.0.0.1")).unwrap();
    // A network that comes later knows them too; and who is gone has left his address.
    space.add_pool("late", ranged("10.0.0.0/16", "10.0.0.0/29")).unwrap();
    assert_eq!(next4(&mut space, "late"), "10.0.0.5");
    space.set_outsiders(Outsiders::new());
    assert_eq!(["late", "late", "late"].map(|n| next4(&mut space, n)), ["10.0.0.6", "10.0.0.7", "10.0.0.2"]);
}

#[test]
fn excluded_addresses_are_for_who_asks() {
    let excluded = [ip("10.0.0.1"), ip("10.0.0.3")].into();
    let mut space = space(&[PoolSpec { excluded, ..spec(S) }]);
    assert_eq!((next4(&mut space, "n"), next4(&mut space, "n")), ("10.0.0.2".into(), "10.0.0.4".into()));
    space.claim(&"n", ip("10.0.0.3")).unwrap();
    // An endpoint that has one already is in nobody's way.
    space.add_pool("later", PoolSpec { excluded: [ip("10.0.0.3")].into(), ..spec(S) }).unwrap();
}

#[test]
fn the_usual_routers_address_is_for_who_asks() {
    let mut space = space(&[PoolSpec { usual_router: Some(ip("10.0.0.1")), ..spec(S) }]);
    assert_eq!(next4(&mut space, "n"), "10.0.0.2");
    space.claim(&"n", ip("10.0.0.1")).unwrap();
    space.release(&"n", ip("10.0.0.1")).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.3");
}

#[test]
fn reservations_hold_for_all_and_may_be_shared() {
    let mut space = Space::new();
    let gateway = Some("10.0.0.1");
    space.add_pool("a", reserving(ranged(S, "10.0.0.0/25"), gateway, &[])).unwrap();
    // The same router for both; what one calls its gateway may be an auxiliary address elsewhere.
    space.add_pool("b", reserving(ranged(S, "10.0.0.128/25"), gateway, &[])).unwrap();
    space.add_pool("c", reserving(spec(S), None, &[("router", "10.0.0.1")])).unwrap();
    assert_eq!(counts(&space, "c", S), (3, 253));
    let error = space.claim(&"c", ip("10.0.0.1")).unwrap_err();
    assert_eq!(error.to_string(), "address 10.0.0.1 is already in use: gateway of network a");

    space.remove_network(&"a").unwrap();
    space.remove_network(&"b").unwrap();
    assert_eq!(space.holder(ip("10.0.0.1")), Some(Holder::Auxiliary { network: "c", name: "router".into() }));
}

#[test]
fn a_reservation_must_not_take_an_endpoints_address() {
    let mut space = space(&[spec(S)]);
    space.claim(&"n", ip("10.0.0.7")).unwrap();
    let before = space.clone();
    for spec in [
        reserving(ranged(S, "10.0.0.128/25"), Some("10.0.0.7"), &[]),
        reserving(ranged(S, "10.0.0.128/25"), None, &[("k", "10.0.0.7")]),
    ] {
        let error = space.add_pool("m", spec).unwrap_err();
        assert_eq!(error.to_string(), "address 10.0.0.7 is already in use: endpoint of network n");
        assert_eq!(space, before);
    }
}

#[test]
fn a_released_reservation_comes_last_like_any_freed_address() {
    let mut space = Space::new();
    space.add_pool("a", ranged(S, "10.0.0.0/30")).unwrap();
    space.add_pool("b", reserving(spec(S), Some("10.0.0.1"), &[])).unwrap();
    space.remove_network(&"b").unwrap();
    assert_eq!(next4(&mut space, "a"), "10.0.0.2");
    assert_eq!(next4(&mut space, "a"), "10.0.0.3");
    assert_eq!(next4(&mut space, "a"), "10.0.0.1");
}

#[test]
fn a_network_with_claims_stays() {
    let mut space = space(&[spec(S), spec("2001:db8::/64")]);
    next4(&mut space, "n");
    next6(&mut space, "n");
    let before = space.clone();
    assert_eq!(
        space.remove_network(&"n").unwrap_err().to_string(),
        "network n still has 2 allocated addresses; hint: detach its endpoints first"
    );
    assert_eq!(space, before);
    for claim in space.claims(&"n").unwrap() {
        space.release(&"n", claim.address).unwrap();
    }
    space.remove_network(&"n").unwrap();
    assert_eq!(space, Space::new());
}

#[test]
fn the_history_of_a_subnet_goes_with_its_last_network() {
    let mut space = space(&[spec(S)]);
    assert_eq!(next4(&mut space, "n"), "10.0.0.1");
    space.release(&"n", ip("10.0.0.1")).unwrap();
    space.remove_network(&"n").unwrap();
    space.add_pool("n", spec(S)).unwrap();
    assert_eq!(next4(&mut space, "n"), "10.0.0.1");
}

#[test]
fn unknown_networks_and_subnets_are_errors() {
    let mut space = space(&[spec(S)]);
    let network = || "x".to_owned();
    let unknown = Error::UnknownNetwork { network: network() };
    assert_eq!(space.release(&"x", ip("10.0.0.1")), Err(unknown.clone()));
    assert_eq!(space.counts(&"x", &net(S)), Err(unknown.clone()));
    assert_eq!(space.claims(&"x"), Err(unknown));
    let no_subnet = Error::UnknownSubnet { network: "n".into(), subnet: net("10.0.1.0/24") };
    assert_eq!(space.counts(&"n", &net("10.0.1.0/24")), Err(no_subnet.clone()));
    assert_eq!(space.claim_dynamic_in(&"n", &net("10.0.1.0/24")), Err(no_subnet));
    // A subnet that only another network has.
    space.add_pool("m", spec("10.0.1.0/24")).unwrap();
    assert!(matches!(space.counts(&"n", &net("10.0.1.0/24")), Err(Error::UnknownSubnet { .. })));
    // A reservation is no claim.
    let error = space.release(&"n", ip("10.0.0.0")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "address 10.0.0.0 is not allocated to an endpoint of network n (in use: network address of 10.0.0.0/24)"
    );
}
