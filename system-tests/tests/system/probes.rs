//! Machines on a LAN, and others' containers on the same card, keep their addresses whenever they take them.

use crate::fixtures::site;
use crate::fixtures::site::{Site, ip, lan};
use lab::{Host, Port};

const NETWORK: &str = "-o parent=eth0 --subnet 192.168.1.0/24 --subnet fd00:1::/64 mcv";

/// Attaches a sandbox, which must get the addresses that end in these numbers.
#[track_caller]
fn attach(site: &Site<'_>, v4: u8, v6: u8) -> Host {
    let sandbox = site.attach("mcv", "");
    let shown = ip(&sandbox, "-br address show eth0");
    assert!(shown.contains(&format!("192.168.1.{v4}/24")) && shown.contains(&format!("fd00:1::{v6}/64")), "{shown}");
    sandbox
}

/// Each attach that meets an owner gives up both of its addresses.
#[test]
fn addresses_that_are_taken_without_a_word_are_passed_over() {
    let (_switch, host, neighbour) = lan();
    let site = Site::start(&host);
    site.create(NETWORK);
    let first = attach(&site, 2, 2);
    ip(&neighbour, "address add 192.168.1.3/24 dev eth0");
    let _second = attach(&site, 4, 4);
    ip(&neighbour, "address add fd00:1::5/64 dev eth0 nodad");
    site::ping(&neighbour, "fd00:1::5");
    let _third = attach(&site, 6, 6);
    // The parent's own frames would not reach this one.
    ip(&first, "address add 192.168.1.7/24 dev eth0");
    let _fourth = attach(&site, 8, 8);
    site.check();
}

#[test]
fn a_parent_that_was_made_anew_is_probed_anew() {
    let (switch, host, neighbour) = lan();
    let site = Site::start(&host);
    site.create(NETWORK);
    let _first = attach(&site, 2, 2);
    ip(&host, "link del eth0");
    lab::until!(!site.degraded().is_empty());
    ip(&neighbour, "address add 192.168.1.3/24 dev eth0");
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    lab::until!(site.degraded().is_empty());
    attach(&site, 4, 3);
}

#[test]
fn the_host_takes_a_free_address_and_leaves_the_parent_free() {
    let (_switch, host, neighbour) = lan();
    ip(&neighbour, "address add 192.168.1.2/24 dev eth0");
    let site = Site::start(&host);
    site.create(&format!("-o host_access=true {NETWORK}"));
    let own = ip(&host, "-br -4 address");
    assert!(own.contains("192.168.1.3/") && !own.contains("192.168.1.2/"), "{own}");
    site.remove("mcv");
    // A bridge takes no port that has a macvlan link.
    ip(&host, "link add br0 type bridge");
    ip(&host, "link set eth0 master br0");
}

#[test]
fn a_container_that_returns_at_once_takes_no_machines_address() {
    let (_switch, host, neighbour) = lan();
    let site = Site::start(&host);
    site.create(NETWORK);
    let run = || site.ok("run --rm --net mcv --name web ip -br -4 address show eth0");
    assert!(run().contains("192.168.1.2/") && run().contains("192.168.1.2/"));
    ip(&neighbour, "address add 192.168.1.2/24 dev eth0");
    assert!(run().contains("192.168.1.3/"));
}

#[test]
fn the_hosts_service_addresses_count_on_the_lan() {
    let (_switch, host, _neighbour) = lan();
    ip(&host, "address add 192.168.1.201/32 dev lo");
    let site = Site::start(&host);
    site.create(NETWORK);
    site.refuse("run --rm --net mcv --ip 192.168.1.201 true", &["[address_in_use]", "this host on lo"]);
    let _sandbox = attach(&site, 2, 2);
    ip(&host, "address add 192.168.1.2/32 dev lo");
    let conflicts = || site.cli("check --filter code=address_conflict").stdout;
    lab::until!(conflicts().lines().any(|line| line.contains("192.168.1.2 ") && line.contains(" lo")));
}

#[test]
fn without_a_carrier_owners_are_remembered_and_conflicts_are_told_afterwards() {
    let host = Host::new("host").unwrap();
    // The cable's other end is in reach here. The LAN's machine is a sandbox on that end.
    for line in ["link add eth0 type veth peer name far", "link set eth0 up", "link set far up"] {
        ip(&host, line);
    }
    let site = Site::start(&host);
    site.create_warned("-o parent=far machines");
    let machine = site.attach("machines", "");
    // Another host's container, whose MAC address follows from its address as ours does.
    let twin = site.attach("machines", "--mac-address 02:42:c0:a8:01:c9");
    ip(&twin, "address add 192.168.1.201/24 dev eth0");
    ip(&machine, "address add 192.168.1.2/24 dev eth0");
    ip(&machine, "address add 192.168.1.200/24 dev eth0");
    site.create(NETWORK);
    let _first = attach(&site, 3, 2);
    ip(&host, "link set far down");
    lab::until!(site.degraded().iter().any(|finding| finding.contains("mcv")));
    site.refuse("run --rm --net mcv --ip 192.168.1.2 true", &["[address_in_use]", "on eth0"]);
    let _unknown = ["--ip 192.168.1.200", "--ip 192.168.1.201"].map(|flags| site.attach("mcv", flags));
    ip(&host, "link set far up");
    let events = || site.ok("events --since 1h --until 0s");
    let has_conflict = |ip| events().lines().any(|line| line.contains("address_conflict") && line.contains(ip));
    lab::until!(has_conflict("192.168.1.200"));
    lab::until!(has_conflict("192.168.1.201"));
    // A machine that comes later is told of when it speaks.
    ip(&machine, "address add 192.168.1.3/24 dev eth0");
    let _unanswered = machine.run("ping", ["-c1", "-W1", "-I", "192.168.1.3", "192.168.1.99"]);
    lab::until!(has_conflict("192.168.1.3"));
    assert_eq!(events().matches("address_conflict").count(), 3);
}
