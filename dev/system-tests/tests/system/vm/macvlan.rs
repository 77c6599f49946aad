//! Tests of the macvlan driver's four modes. Cases ported from Moby's integration tests keep their upstream names.

use testkit::Host;

use crate::fixtures::host::{TestHost, cases, default_routes, host_with_dummy, ip, lan, no_ping, ping, ping_both};

#[test]
fn macvlan_persistence() {
    let host = host_with_dummy("dm-dummy0");
    let mut fixture = TestHost::start(&host);
    let id = fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.60 dm-persist");
    assert!(fixture.has_link("dm-dummy0.60"));
    fixture.daemon.restart().unwrap();
    assert_eq!(fixture.ok("network ls -q --filter name=dm-persist"), &id[..12]);
    assert!(fixture.has_link("dm-dummy0.60"));
    fixture.check();
    fixture.remove("dm-persist");
    assert_eq!(host.links().unwrap(), ["lo", "dm-dummy0"]);
}

#[test]
fn subinterface() {
    let host = host_with_dummy("dm-dummy0");
    host.add_vlan("dm-dummy0", "dm-dummy0.20", 20).unwrap();
    let fixture = TestHost::start(&host);
    // An existing parent is not modified, so it stays down.
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.20 dm-subinterface");
    assert_eq!(fixture.inspect("dm-subinterface")["parent_provisioned"], false);
    assert!(!ip(&host, "link show dm-dummy0.20").contains(",UP"));
    fixture.remove("dm-subinterface");
    assert!(fixture.has_link("dm-dummy0.20"));
}

#[test]
fn overlap_parent() {
    let host = host_with_dummy("dm-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 first");
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 second");
    fixture.remove("second");
    assert!(fixture.has_link("dm-dummy0.40"));
    fixture.remove("first");
    assert_eq!(host.links().unwrap(), ["lo", "dm-dummy0"]);
}

#[test]
fn overlap_parent_passthru_first() {
    let host = host_with_dummy("dm-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 -o macvlan_mode=passthru first");
    fixture.assert_fails(
        "network create -d macvlan -o parent=dm-dummy0.40 second",
        &["[parent_in_use]", "dm-dummy0.40", "network first (macvlan mode passthru)"],
    );
    fixture.remove("first");
    assert_eq!(host.links().unwrap(), ["lo", "dm-dummy0"]);
}

#[test]
fn overlap_parent_passthru_second() {
    let host = host_with_dummy("dm-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 first");
    fixture.assert_fails(
        "network create -d macvlan -o parent=dm-dummy0.40 -o macvlan_mode=passthru second",
        &["[parent_in_use]", "dm-dummy0.40", "macvlan mode passthru", "network first"],
    );
    assert!(fixture.has_link("dm-dummy0.40"));
}

#[test]
fn overlap_delete_created_second() {
    let host = host_with_dummy("dm-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 first");
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0.40 second");
    fixture.remove("first");
    assert!(fixture.has_link("dm-dummy0.40"));
    fixture.remove("second");
    assert_eq!(host.links().unwrap(), ["lo", "dm-dummy0"]);
}

#[test]
fn overlap_keep_existing_parent() {
    let host = host_with_dummy("dm-dummy0");
    host.add_dummy("dm-dummy0-40").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0-40 first");
    fixture.create("-d macvlan --no-subnet -o parent=dm-dummy0-40 second");
    fixture.ok("network rm first second");
    assert_eq!(host.links().unwrap(), ["lo", "dm-dummy0", "dm-dummy0-40"]);
}

#[test]
fn nil_parent() {
    let host = Host::new("host").unwrap();
    cases::nil_parent(&TestHost::start(&host), "-d macvlan");
}

#[test]
fn internal_mode() {
    let host = host_with_dummy("dm-dummy0");
    cases::internal_mode(&TestHost::start(&host), "-d macvlan -o parent=dm-dummy0");
}

#[test]
fn multi_subnet_with_parent() {
    let host = host_with_dummy("dm-dummy0");
    cases::multi_subnet(&TestHost::start(&host), "-d macvlan -o parent=dm-dummy0", true);
}

#[test]
fn multi_subnet_no_parent() {
    let host = Host::new("host").unwrap();
    cases::multi_subnet(&TestHost::start(&host), "-d macvlan", false);
}

#[test]
fn addressing() {
    let host = host_with_dummy("dm-dummy0");
    cases::addressing(&TestHost::start(&host), "-d macvlan -o macvlan_mode=bridge -o parent=dm-dummy0");
}

#[test]
fn test_macvlan_ipam() {
    let host = Host::new("host").unwrap();
    cases::ipam(&TestHost::start(&host), "-d macvlan");
}

#[test]
fn test_macvlan_ipam_overlap() {
    let host = host_with_dummy("dm-dummy0");
    cases::ipam_overlap(&TestHost::start(&host), "-d macvlan", "dm-dummy0");
}

#[test]
fn test_point_to_point() {
    let host = Host::new("host").unwrap();
    cases::point_to_point(&TestHost::start(&host), "-d macvlan");
}

#[test]
fn endpoint_with_custom_ifname() {
    let host = host_with_dummy("dm-dummy0");
    cases::custom_ifname(&TestHost::start(&host), "-d macvlan -o parent=dm-dummy0");
}

/// Endpoints can be attached while the parent is down (Moby: TestParentDown).
#[test]
fn parent_down() {
    let host = Host::new("host").unwrap();
    host.add_dummy("dummytap0").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=dummytap0 --subnet 172.28.160.0/24 --gateway 172.28.160.1 down");
    assert_eq!(fixture.degraded(), ["dummytap0 parent_down"]);
    let one = fixture.attach("down", "");
    let two = fixture.attach("down", "");
    assert!(default_routes(&one).starts_with("default via 172.28.160.1 dev eth0"));
    host.set_up("dummytap0").unwrap();
    ping_both((&one, "172.28.160.2"), (&two, "172.28.160.3"));
    assert!(fixture.degraded().is_empty());
    fixture.check();
}

#[test]
fn bridge_mode_networks_share_parent() {
    let (_switch, host, other) = lan();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 one");
    fixture.create("-d macvlan -o parent=eth0 --subnet 192.168.2.0/24 --gateway 192.168.2.1 two");
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    other.add_address("eth0", "192.168.2.1/24").unwrap();
    let sandboxes = ["one", "one", "two", "two"].map(|network| fixture.attach(network, ""));
    let [a, b, c, d] = &sandboxes;
    ping_both((a, "192.168.1.2"), (b, "192.168.1.3"));
    ping_both((c, "192.168.2.2"), (d, "192.168.2.3"));
    ping_both((&other, "192.168.1.1"), (a, "192.168.1.2"));
    ping_both((&other, "192.168.2.1"), (d, "192.168.2.3"));
    // As in Docker, the MAC address is 02:42 followed by the IPv4 address.
    assert_eq!(a.mac("eth0").unwrap().to_string(), "02:42:c0:a8:01:02");
    fixture.check();
}

#[test]
fn private_mode_isolates_endpoints() {
    let (_switch, host, other) = lan();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0 -o macvlan_mode=private --subnet 192.168.1.0/24 --gateway 192.168.1.1 p");
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let one = fixture.attach("p", "");
    let two = fixture.attach("p", "");
    ping(&one, "192.168.1.1");
    ping(&two, "192.168.1.1");
    no_ping(&one, "192.168.1.3");
    assert!(ip(&one, "-d link show eth0").contains("macvlan mode private"));
    fixture.check();
}

/// In VEPA mode, frames between endpoints are sent to the switch, which must reflect them.
#[test]
fn vepa_mode_requires_hairpin_switch() {
    let host = Host::new("host").unwrap();
    let bridge = Host::new("reflecting switch").unwrap();
    host.wire("eth0", &bridge, "port1").unwrap();
    ip(&bridge, "link add br0 type bridge mcast_snooping 0");
    ip(&bridge, "link set br0 up");
    ip(&bridge, "link set port1 master br0");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0 -o macvlan_mode=vepa --subnet 192.168.1.0/24 v");
    let one = fixture.attach("v", "");
    let two = fixture.attach("v", "");
    no_ping(&one, "192.168.1.3");
    bridge.run("bridge", ["link", "set", "dev", "port1", "hairpin", "on"]).unwrap();
    // The first ping's ARP resolution may be about to fail, and would take the next packet with it.
    ip(&one, "neigh flush all");
    ping_both((&one, "192.168.1.2"), (&two, "192.168.1.3"));
    fixture.check();
}

#[test]
fn passthru_mode_allows_one_endpoint_with_parent_mac() {
    let (_switch, host, other) = lan();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0 -o macvlan_mode=passthru --subnet 192.168.1.0/24 p");
    other.add_address("eth0", "192.168.1.254/24").unwrap();
    let sandbox = Host::new("sandbox").unwrap();
    fixture.assert_fails(
        &fixture.connect_line("p", "--mac-address 02:00:00:00:00:01", &sandbox),
        &["[unsupported]", "--mac-address"],
    );
    fixture.ok(&fixture.connect_line("p", "", &sandbox));
    assert_eq!(sandbox.mac("eth0").unwrap(), host.mac("eth0").unwrap());
    ping_both((&sandbox, "192.168.1.2"), (&other, "192.168.1.254"));
    let second = Host::new("second").unwrap();
    fixture.assert_fails(&fixture.connect_line("p", "", &second), &["[parent_in_use]", "network p"]);
    fixture.check();
    fixture.disconnect("p", &sandbox);
    fixture.ok(&fixture.connect_line("p", "", &second));
    // Unused addresses are allocated before released ones, so the new endpoint gets .3.
    ping(&other, "192.168.1.3");
}
