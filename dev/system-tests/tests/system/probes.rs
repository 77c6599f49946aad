//! Tests of address conflict detection against LAN devices and unmanaged containers on the same parent.

use testkit::{Host, Port};

use crate::fixtures::host;
use crate::fixtures::host::{TestHost, ip, lan};

const NETWORK: &str = "-o parent=eth0 --subnet 192.168.1.0/24 --subnet fd00:1::/64 mcv";

/// Attaches a sandbox and asserts that its addresses end in `v4` and `v6`.
#[track_caller]
fn attach(fixture: &TestHost<'_>, v4: u8, v6: u8) -> Host {
    let sandbox = fixture.attach("mcv", "");
    let shown = ip(&sandbox, "-br address show eth0");
    assert!(shown.contains(&format!("192.168.1.{v4}/24")), "{shown}");
    assert!(shown.contains(&format!("fd00:1::{v6}/64")), "{shown}");
    sandbox
}

/// A conflict in either address family makes the attach skip both candidate addresses.
#[test]
fn attach_skips_addresses_of_silent_devices() {
    let (_switch, host, neighbor) = lan();
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    let first = attach(&fixture, 2, 2);
    ip(&neighbor, "address add 192.168.1.3/24 dev eth0");
    let _second = attach(&fixture, 4, 4);
    ip(&neighbor, "address add fd00:1::5/64 dev eth0 nodad");
    host::ping(&neighbor, "fd00:1::5");
    let _third = attach(&fixture, 6, 6);
    // A probe sent from the parent itself would not reach this macvlan sibling.
    ip(&first, "address add 192.168.1.7/24 dev eth0");
    let _fourth = attach(&fixture, 8, 8);
    fixture.check();
}

#[test]
fn probing_resumes_on_recreated_parent() {
    let (switch, host, neighbor) = lan();
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    let _first = attach(&fixture, 2, 2);
    ip(&host, "link del eth0");
    testkit::until!(!fixture.degraded().is_empty());
    ip(&neighbor, "address add 192.168.1.3/24 dev eth0");
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    testkit::until!(fixture.degraded().is_empty());
    attach(&fixture, 4, 3);
}

#[test]
fn host_access_skips_used_address_and_releases_parent() {
    let (_switch, host, neighbor) = lan();
    ip(&neighbor, "address add 192.168.1.2/24 dev eth0");
    let fixture = TestHost::start(&host);
    fixture.create(&format!("-o host_access=true {NETWORK}"));
    let sandbox = fixture.attach("mcv", "");
    let own = ip(&host, "-br -4 address");
    assert!(own.contains("192.168.1.3/"), "{own}");
    assert!(!own.contains("192.168.1.2/"), "{own}");
    fixture.disconnect("mcv", &sandbox);
    fixture.remove("mcv");
    // Adding `eth0` to a bridge fails if a macvlan interface was left on it.
    ip(&host, "link add br0 type bridge");
    ip(&host, "link set eth0 master br0");
}

#[test]
fn sticky_address_is_probed_before_reuse() {
    let (_switch, host, neighbor) = lan();
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    let run = || fixture.ok("run --rm --net mcv --name web ip -br -4 address show eth0");
    assert!(run().contains("192.168.1.2/"));
    assert!(run().contains("192.168.1.2/"));
    ip(&neighbor, "address add 192.168.1.2/24 dev eth0");
    assert!(run().contains("192.168.1.3/"));
}

#[test]
fn host_loopback_addresses_count_as_conflicts() {
    let (_switch, host, _neighbor) = lan();
    ip(&host, "address add 192.168.1.201/32 dev lo");
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    fixture.assert_fails("run --rm --net mcv --ip 192.168.1.201 true", &["[address_in_use]", "this host on lo"]);
    let _sandbox = attach(&fixture, 2, 2);
    ip(&host, "address add 192.168.1.2/32 dev lo");
    let conflicts = || fixture.cli("check --filter code=address_conflict").stdout;
    testkit::until!(conflicts().lines().any(|line| line.contains("192.168.1.2 ") && line.contains(" lo")));
}

#[test]
fn conflicts_are_reported_when_carrier_returns() {
    let host = Host::new("host").unwrap();
    // Keep both veth ends on this host to control the carrier. A sandbox on the far end simulates a LAN device.
    for line in ["link add eth0 type veth peer name far", "link set eth0 up", "link set far up"] {
        ip(&host, line);
    }
    let fixture = TestHost::start(&host);
    fixture.create("--no-subnet -o parent=far machines");
    let machine = fixture.attach("machines", "");
    // Simulate another host's container, which derives the same MAC address from the same IP address.
    let twin = fixture.attach("machines", "--mac-address 02:42:c0:a8:01:c9");
    ip(&twin, "address add 192.168.1.201/24 dev eth0");
    ip(&machine, "address add 192.168.1.2/24 dev eth0");
    ip(&machine, "address add 192.168.1.200/24 dev eth0");
    fixture.create(NETWORK);
    let _first = attach(&fixture, 3, 2);
    ip(&host, "link set far down");
    testkit::until!(fixture.degraded().iter().any(|finding| finding == "eth0 parent_no_carrier"));
    fixture.assert_fails("run --rm --net mcv --ip 192.168.1.2 true", &["[address_in_use]", "on eth0"]);
    let _unknown = ["--ip 192.168.1.200", "--ip 192.168.1.201"].map(|flags| fixture.attach("mcv", flags));
    ip(&host, "link set far up");
    let events = || fixture.ok("events --since 1h --until 0s");
    let has_conflict = |ip| events().lines().any(|line| line.contains("address_conflict") && line.contains(ip));
    testkit::until!(has_conflict("192.168.1.200"));
    testkit::until!(has_conflict("192.168.1.201"));
    // A device that takes an address later is reported once it sends traffic.
    ip(&machine, "address add 192.168.1.3/24 dev eth0");
    let _unanswered = machine.run("ping", ["-c1", "-W1", "-I", "192.168.1.3", "192.168.1.99"]);
    testkit::until!(has_conflict("192.168.1.3"));
    let events = events();
    assert_eq!(events.matches("address_conflict").count(), 3, "{events}");
}

#[test]
fn arp_between_local_endpoints_is_not_a_conflict() {
    let (_switch, host, _neighbor) = lan();
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    let _first = attach(&fixture, 2, 2);
    let second = attach(&fixture, 3, 3);
    let resolve = "for i in $(seq 5000); do ip neighbor flush all; ping -qc 1 192.168.1.2 >/dev/null; done";
    let mut traffic = second.spawn(second.command("sh", ["-c", resolve])).unwrap();
    for _ in 0..10 {
        fixture.check();
    }
    traffic.kill().unwrap();
    traffic.wait().unwrap();
}

/// Linux answers ARP for all of a container's addresses on each of its interfaces.
#[test]
fn container_is_neither_its_own_rival_nor_its_own_copy() {
    let (switch, host, _neighbor) = lan();
    host.plug(&switch, "eth1", &Port::Plain).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create(NETWORK);
    fixture.create("-o parent=eth1 --subnet 10.7.0.0/24 second");

    // The runtime's own macvlan driver has given this container its second interface.
    let migrating = attach(&fixture, 2, 2);
    ip(&host, &format!("link add link eth0 name old netns {} type macvlan mode bridge", migrating.path().display()));
    ip(&migrating, "link set old up");
    ip(&migrating, "address add 192.168.1.200/24 dev old");
    fixture.check();

    // This one is on two networks whose parent interfaces are on the same switch.
    let doubled = attach(&fixture, 3, 3);
    fixture.ok(&fixture.connect_line("second", "", &doubled));
    fixture.check();
}
