//! Tests of the ipvlan driver's modes and flags. Cases ported from Moby's integration tests keep their upstream names.

use std::net::Ipv4Addr;

use packet::Payload;
use testkit::{DhcpServer, DnsServer, Host, until};

use crate::fixtures::host::{
    TestHost, assert_no_route, cases, default_routes, host_with_dummy, ip, lan, mask_link_state, no_ping, ping,
    ping_both, unwrapped,
};
use crate::fixtures::iperf::{Direction, Iperf};
use crate::fixtures::mdns;

#[test]
fn ipvlan_persistence() {
    let host = host_with_dummy("di-dummy0");
    let mut fixture = TestHost::start(&host);
    let id = fixture.create("-d ipvlan --no-subnet -o parent=di-dummy0.70 di-persist");
    fixture.daemon.restart().unwrap();
    assert_eq!(fixture.ok("network ls -q --filter driver=ipvlan"), &id[..12]);
    assert!(fixture.has_link("di-dummy0.70"));
    fixture.check();
    fixture.remove("di-persist");
    assert_eq!(host.links().unwrap(), ["lo", "di-dummy0"]);
}

#[test]
fn subinterface() {
    let host = host_with_dummy("di-dummy0");
    host.add_vlan("di-dummy0", "di-dummy0.60", 60).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan --no-subnet -o parent=di-dummy0.60 di-subinterface");
    fixture.remove("di-subinterface");
    assert!(fixture.has_link("di-dummy0.60"));
}

/// Using a second mode on a parent would silently change the mode of its existing ipvlan interfaces.
#[test]
fn overlap_parent() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=di-dummy0.30 --subnet 10.1.0.0/24 first");
    let sandbox = fixture.attach("first", "");
    let before = mask_link_state(&ip(&sandbox, "-d link show eth0"));
    assert!(before.contains("ipvlan  mode l2 bridge"), "{before}");
    let links = mask_link_state(&ip(&host, "-d link"));
    for options in ["-o ipvlan_mode=l3", "-o ipvlan_mode=l3s", "-o ipvlan_flag=private", "-o ipvlan_flag=vepa"] {
        fixture.assert_fails(
            &format!("network create -d ipvlan -o parent=di-dummy0.30 {options} --subnet 10.2.0.0/24 second"),
            &["[parent_in_use]", "di-dummy0.30", "network first (ipvlan mode l2", "must use the same"],
        );
    }
    assert_eq!(mask_link_state(&ip(&sandbox, "-d link show eth0")), before);
    assert_eq!(mask_link_state(&ip(&host, "-d link")), links);
    // Networks with the same mode and flag can share a parent, which is deleted with the last of them.
    fixture.create("-d ipvlan -o parent=di-dummy0.30 --subnet 10.2.0.0/24 second");
    let other = fixture.attach("second", "");
    assert!(ip(&other, "address show eth0").contains("inet 10.2.0.2/24"));
    fixture.disconnect("first", &sandbox);
    fixture.remove("first");
    assert!(fixture.has_link("di-dummy0.30"));
    fixture.disconnect("second", &other);
    fixture.remove("second");
    assert_eq!(host.links().unwrap(), ["lo", "di-dummy0"]);
}

/// The mode conflict check also covers ipvlan interfaces that Trunkline does not manage.
#[test]
fn mode_conflict_with_unmanaged_interface_is_rejected() {
    let host = host_with_dummy("di-dummy0");
    ip(&host, "link add link di-dummy0 name by-hand type ipvlan mode l3");
    let fixture = TestHost::start(&host);
    fixture.assert_fails(
        "network create -d ipvlan -o parent=di-dummy0 --subnet 10.1.0.0/24 n",
        &["[invalid_parent]", "di-dummy0", "by-hand"],
    );
    assert!(ip(&host, "-d link show by-hand").contains("ipvlan  mode l3 "));
    fixture.create("-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3 --subnet 10.1.0.0/24 n");
}

#[test]
fn l2_nil_parent() {
    let host = Host::new("host").unwrap();
    cases::nil_parent(&TestHost::start(&host), "-d ipvlan");
}

#[test]
fn l3_nil_parent() {
    let host = Host::new("host").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o ipvlan_mode=l3 --subnet 172.28.230.0/24 --subnet 172.28.220.0/24 nil");
    let one = fixture.attach("nil", "--ip 172.28.220.10");
    let two = fixture.attach("nil", "--ip 172.28.230.10");
    ping_both((&one, "172.28.220.10"), (&two, "172.28.230.10"));
    fixture.check();
}

#[test]
fn l2_internal_mode() {
    let host = host_with_dummy("di-dummy0");
    cases::internal_mode(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0");
}

#[test]
fn l3_internal_mode() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create(
        "-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3 --internal \
         --subnet 172.28.230.0/24 --subnet 172.28.220.0/24 internal",
    );
    let one = fixture.attach("internal", "--ip 172.28.220.10");
    let two = fixture.attach("internal", "--ip 172.28.230.10");
    assert_no_route(&one, "8.8.8.8");
    assert_eq!(default_routes(&one), "");
    ping_both((&one, "172.28.220.10"), (&two, "172.28.230.10"));
    fixture.check();
}

#[test]
fn l2_multi_subnet_with_parent() {
    let host = host_with_dummy("di-dummy0");
    cases::multi_subnet(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0", true);
}

#[test]
fn l2_multi_subnet_no_parent() {
    let host = Host::new("host").unwrap();
    cases::multi_subnet(&TestHost::start(&host), "-d ipvlan", false);
}

const DUAL: &str = "--subnet 172.28.10.0/24 --subnet 172.28.12.0/24 --gateway 172.28.12.254 \
                    --ipv6 --subnet 2001:db8:abc9::/64 --subnet 2001:db8:abc7::/64 --gateway 2001:db8:abc7::254";

/// Attaches four sandboxes and pings within and between two subnets, over IPv4 and IPv6.
fn check_two_subnets(fixture: &TestHost, network: &str) {
    let one = fixture.attach(network, "--ip 172.28.10.20 --ip6 2001:db8:abc9::20");
    let _two = fixture.attach(network, "--ip 172.28.10.21 --ip6 2001:db8:abc9::21");
    let three = fixture.attach(network, "--ip 172.28.12.20 --ip6 2001:db8:abc7::20");
    let _four = fixture.attach(network, "--ip 172.28.12.21 --ip6 2001:db8:abc7::21");
    for peer in ["172.28.10.21", "172.28.12.20", "2001:db8:abc9::21", "2001:db8:abc7::20"] {
        ping(&one, peer);
    }
    for peer in ["172.28.12.21", "172.28.10.20", "2001:db8:abc7::21", "2001:db8:abc9::20"] {
        ping(&three, peer);
    }
    fixture.check();
}

#[test]
fn l3_multi_subnet() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    let message = fixture.create_with_warning(&format!("-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3 {DUAL} l3"));
    assert!(message.contains("gateways are ignored in ipvlan l3"), "{message}");
    check_two_subnets(&fixture, "l3");
}

#[test]
fn l3s_multi_subnet() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(&format!("-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3s {DUAL} l3s"));
    check_two_subnets(&fixture, "l3s");
    let sandbox = fixture.attach("l3s", "");
    assert!(ip(&sandbox, "-d link show eth0").contains("ipvlan  mode l3s "));
}

#[test]
fn l2_gateway() {
    let host = host_with_dummy("di-dummy0");
    cases::addressing(&TestHost::start(&host), "-d ipvlan -o ipvlan_mode=l2 -o parent=di-dummy0");
}

#[test]
fn l3_addressing() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(
        "-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3 --subnet 172.28.160.0/24 --gateway 172.28.160.254 \
         --ipv6 --subnet 2001:db8:abcd::/64 --gateway 2001:db8:abcd::254 l3",
    );
    let sandbox = fixture.attach("l3", "");
    let routes = default_routes(&sandbox);
    let lines: Vec<&str> = routes.lines().collect();
    assert!(
        matches!(*lines, [v4, v6] if v4.starts_with("default dev eth0") && v6.starts_with("default dev eth0")),
        "{routes}"
    );
    fixture.check();
}

#[test]
fn test_ipvlan_ipam() {
    let host = Host::new("host").unwrap();
    cases::ipam(&TestHost::start(&host), "-d ipvlan");
}

#[test]
fn test_ipvlan_ipam_overlap() {
    let host = host_with_dummy("di-dummy0");
    cases::ipam_overlap(&TestHost::start(&host), "-d ipvlan", "di-dummy0.1");
    assert_eq!(host.links().unwrap(), ["lo", "di-dummy0"]);
}

#[test]
fn test_point_to_point_l2() {
    let host = Host::new("host").unwrap();
    cases::point_to_point(&TestHost::start(&host), "-d ipvlan");
}

#[test]
fn test_point_to_point_internal() {
    let host = host_with_dummy("di-dummy0");
    cases::point_to_point(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0 --internal");
}

#[test]
fn test_point_to_point_l3() {
    let host = host_with_dummy("di-dummy0");
    cases::point_to_point(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3");
}

#[test]
fn test_point_to_point_l3s() {
    let host = host_with_dummy("di-dummy0");
    cases::point_to_point(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0 -o ipvlan_mode=l3s");
}

#[test]
fn endpoint_with_custom_ifname() {
    let host = host_with_dummy("di-dummy0");
    cases::custom_ifname(&TestHost::start(&host), "-d ipvlan -o parent=di-dummy0");
}

#[test]
fn l2_endpoint_reaches_lan_with_parent_mac() {
    let (_switch, host, other) = lan();
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 l2");
    let sandbox = Host::new("sandbox").unwrap();
    fixture.assert_fails(
        &fixture.connect_line("l2", "--mac-address 02:00:00:00:00:01", &sandbox),
        &["[unsupported]", "--mac-address"],
    );
    fixture.ok(&fixture.connect_line("l2", "", &sandbox));
    assert_eq!(sandbox.mac("eth0").unwrap(), host.mac("eth0").unwrap());
    ping_both((&sandbox, "192.168.1.2"), (&other, "192.168.1.1"));
    fixture.check();
}

#[test]
fn private_and_vepa_flags_isolate_endpoints() {
    for flag in ["private", "vepa"] {
        let (_switch, host, other) = lan();
        other.add_address("eth0", "192.168.1.1/24").unwrap();
        let fixture = TestHost::start(&host);
        fixture.create(&format!(
            "-d ipvlan -o parent=eth0 -o ipvlan_flag={flag} --subnet 192.168.1.0/24 --gateway 192.168.1.1 n"
        ));
        let one = fixture.attach("n", "");
        let _two = fixture.attach("n", "");
        ping(&one, "192.168.1.1");
        no_ping(&one, "192.168.1.3");
        let shown = ip(&one, "-d link show eth0");
        assert!(shown.contains(&format!("ipvlan  mode l2 {flag}")), "{shown}");
        fixture.check();
    }
}

#[test]
fn l3_has_no_arp_and_no_broadcast() {
    let (_switch, host, other) = lan();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(
        "-d ipvlan -o parent=eth0 -o ipvlan_mode=l3 --subnet 192.168.1.0/24 --subnet 10.1.0.0/24 l3",
    );
    let one = fixture.attach("l3", "--ip 192.168.1.10");
    let two = fixture.attach("l3", "--ip 10.1.0.10");
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let inside = one.capture("eth0").unwrap();
    let outside = other.capture("eth0").unwrap();
    ping_both((&one, "192.168.1.10"), (&two, "10.1.0.10"));
    // ARP requests and broadcast pings from a LAN neighbor get no reply.
    no_ping(&other, "192.168.1.10");
    let broadcast = other.output("ping", ["-b", "-c", "1", "-W", "1", "192.168.1.255"]).unwrap();
    assert!(!broadcast.success(), "{broadcast}");
    let sender = host.mac("eth0").unwrap();
    let is_arp = |frame: &packet::Frame| matches!(frame.payload, Payload::Arp(_));
    let is_request = |frame: &packet::Frame| {
        matches!(frame.payload, Payload::Arp(arp)
        if arp.target == Ipv4Addr::new(192, 168, 1, 10))
    };
    assert!(outside.count(is_request) >= 1);
    let replies: Vec<_> =
        outside.frames().into_iter().filter(|frame| is_arp(frame) && frame.source == sender).collect();
    assert!(replies.is_empty(), "{replies:?}");
    // The kernel delivers ARP requests for the endpoint's address (`ipvlan_handle_mode_l3`), but it does not reply.
    let neighbor = other.mac("eth0").unwrap();
    assert_eq!(inside.count(|frame| is_arp(frame) && frame.source != neighbor), 0);
    assert_eq!(
        inside.count(
            |frame| matches!(&frame.payload, Payload::Ip(ip) if ip.destination == Ipv4Addr::new(192, 168, 1, 255))
        ),
        0
    );
    assert!(ip(&one, "link show eth0").contains("NOARP"));
    // The endpoint is reachable once the neighbor has a route through the host.
    host.add_address("eth0", "192.168.9.2/24").unwrap();
    other.add_address("eth0", "192.168.9.1/24").unwrap();
    ip(&other, "route replace 10.1.0.0/24 via 192.168.9.2");
    ping(&other, "10.1.0.10");
}

/// The DNS server uses its own ipvlan interface, so it is reachable even in modes without broadcast.
#[test]
fn names_resolve_in_all_modes() {
    let (_switch, host, _other) = lan();
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    let subnets = ["192.168.1.0/24", "fd00:1::/64"];
    for (mode, subnet) in ["l2", "l3", "l3s"].into_iter().flat_map(|mode| subnets.map(|subnet| (mode, subnet))) {
        let flags = format!("-d ipvlan -o parent=eth0 -o ipvlan_mode={mode} -o dns=true --subnet {subnet} n");
        if mode == "l2" {
            fixture.create(&flags);
        } else {
            assert!(fixture.create_with_warning(&flags).contains("no default route on eth0"));
        }
        for name in ["a", "b"] {
            fixture.ok(&format!("run -d --net n --name {name} sleep 3600"));
        }
        until(&format!("{mode}, {subnet}: names are known"), || fixture.cli("exec a getent ahosts b").success());
        fixture.ok("exec b ping -c 1 a.n.internal");
        fixture.check();
        fixture.ok("rm -f a b");
        fixture.remove("n");
    }
}

#[test]
fn local_names_resolve_on_the_lan_the_host_and_in_containers() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture
        .ok("network create -d ipvlan -o parent=eth0 -o mdns=true --subnet 192.168.1.0/24 --gateway 192.168.1.1 lan");
    fixture.ok("run -d --net lan --name web --ip 192.168.1.20 sleep 3600");

    for (client, address) in [(&router, "192.168.1.1"), (&host, "192.168.1.250")] {
        until!(mdns::ask(client, address, "web") == [Ipv4Addr::new(192, 168, 1, 20)]);
    }
    // The host cannot reach the container, but a simulated request does.
    let explained = fixture.cli("explain http://web.local");
    assert!(explained.stdout.contains("Nothing listens on TCP port 80 in web"), "{explained}");
    until!(fixture.cli("exec web getent -s dns ahostsv4 web.local").success());
    until!(fixture.ok("endpoint ls --format json").contains("web.local"));
    assert!(unwrapped(&fixture.finished_check("-v")).contains(".local name (1)"));
}

/// All endpoints share the parent's MAC address, so the DHCP server distinguishes them by client ID.
#[test]
fn dhcp_assigns_one_lease_per_endpoint() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &[]).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning("-d ipvlan -o parent=eth0 -o dhcp=true lan");
    for name in ["a", "b"] {
        fixture.ok(&format!("run -d --net lan --name {name} sleep 3600"));
        fixture.ok(&format!("exec {name} ping -c 1 192.168.1.1"));
    }
    assert_eq!(server.leases().lines().count(), 2, "{}", server.leases());
    fixture.check();
    fixture.ok("run --rm --net lan ping -c 1 192.168.1.1");
    until!("the job's address is released", server.leases().lines().count() == 2);
    fixture.ok("rm -f a b");
    fixture.remove("lan");
}

#[test]
fn bandwidth_limits_apply_in_l2_and_l3_modes() {
    let host = host_with_dummy("di-dummy0");
    let fixture = TestHost::start(&host);
    for mode in ["l2", "l3"] {
        fixture.create(&format!("-d ipvlan -o parent=di-dummy0 -o ipvlan_mode={mode} --subnet 10.1.0.0/24 n"));
        let client = fixture.attach("n", "--ingress-rate 2mbit --egress-rate 1mbit");
        let server = fixture.attach("n", "--ip 10.1.0.9");
        let iperf = Iperf { client: client.path(), servers: vec![(server.path(), "10.1.0.9".into())] };
        iperf.expect(Direction::In, 2.0).unwrap();
        iperf.expect(Direction::Out, 1.0).unwrap();
        fixture.check();
        fixture.disconnect("n", &client);
        fixture.disconnect("n", &server);
        assert!(!client.links().unwrap().iter().any(|link| link.starts_with("tl")));
        fixture.remove("n");
    }
}
