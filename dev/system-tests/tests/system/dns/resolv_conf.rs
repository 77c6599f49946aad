//! Tests the resolver configuration that `trunkline run` applies, and the data that the DNS server learns from the LAN.

use testkit::{DhcpServer, DnsServer, until};

use super::dig;
use super::fixture::{Behavior, NXDOMAIN, Upstream};
use crate::fixtures::host::{TestHost, lan};

#[test]
fn lease_settings_reach_the_container() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let options = ["--dhcp-option=option:dns-server,127.0.0.1,192.168.1.1", "--domain=home.test"];
    let _dhcp = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let _leased = Upstream::start(&router, "192.168.1.1", 1, Behavior::Normal);
    let _of_host = Upstream::start(&host, "127.0.0.1", 2, NXDOMAIN);
    host.configure("resolv.conf", "nameserver 127.0.0.1\nsearch corp.test").unwrap();
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    let resolv_conf = |network: &str| {
        assert!(fixture.ok(&format!("run --rm --net {network} getent ahostsv4 nas")).starts_with("203.0.113.1 "));
        fixture.ok(&format!("run --rm --net {network} cat /etc/resolv.conf"))
    };
    fixture.ok("network create -o parent=eth0 -o dhcp=true plain");
    assert_eq!(resolv_conf("plain"), "nameserver 192.168.1.1\nsearch home.test");
    fixture.remove("plain");

    // The host cannot forward to the leased server until it has an address on the LAN.
    fixture.ok("network create -o parent=eth0 -o dhcp=true -o dns=true lan");
    let search = "search dns.trunkline home.test corp.test";
    assert_eq!(resolv_conf("lan"), format!("nameserver 169.254.53.53\nnameserver 192.168.1.1\n{search}"));
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    until!(resolv_conf("lan") == format!("nameserver 169.254.53.53\n{search}"));
}

#[test]
fn resolv_conf_follows_networks_and_survives_replacement_of_the_hosts_file() {
    let (_switch, host, _other) = lan();
    host.configure("resolv.conf", "nameserver 192.0.2.1\nsearch a.test").unwrap();
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.create("-o parent=eth0 --subnet 10.8.0.0/24 plain");
    fixture.create("-o parent=eth0 -o dns=true --subnet 10.9.0.0/24 named");
    fixture.ok("run -d --net plain --name web sleep 3600");
    fixture.ok("run -d --net plain --dns 192.0.2.9 --name fixed sleep 3600");
    let resolv_conf = |name: &str| fixture.cli(&format!("exec {name} cat /etc/resolv.conf")).stdout;
    fixture.ok("network connect named web");
    fixture.ok("network connect named fixed");
    let expected = ["nameserver 169.254.53.53\nsearch dns.trunkline a.test\n", "nameserver 192.0.2.9\nsearch a.test\n"];
    assert_eq!(["web", "fixed"].map(resolv_conf), expected);
    host.configure("resolv.conf", "nameserver 192.0.2.2").unwrap();
    until!(["web", "fixed"].map(resolv_conf) == expected);
    fixture.ok("network disconnect named web");
    assert_eq!(resolv_conf("web"), "nameserver 192.0.2.2\n");
}

#[test]
fn overlay_uses_dns_server_by_default_if_the_host_runs_one() {
    let (_switch, host, _other) = lan();
    host.configure("resolv.conf", "nameserver 192.0.2.1\nsearch a.test").unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.create("-d overlay --subnet 10.9.0.0/24 app");
    fixture.ok("run -d --net app --name web sleep 3600");
    let resolv_conf = |fixture: &TestHost<'_>| fixture.ok("run --rm --net app cat /etc/resolv.conf");
    assert_eq!(resolv_conf(&fixture), "nameserver 192.0.2.1\nsearch a.test");
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    let expected = "nameserver 10.9.0.1\nsearch dns.trunkline a.test";
    until!(resolv_conf(&fixture) == expected);
    assert!(fixture.ok("run --rm --net app getent hosts web").starts_with("10.9.0.2 "));
    // The result must not depend on how quickly the server reconnects.
    fixture.daemon.kill9().unwrap();
    fixture.daemon.launch().unwrap();
    assert_eq!(resolv_conf(&fixture), expected);
}

#[test]
fn autoconfigured_address_gets_a_record() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "fd00:5::1/64").unwrap();
    let _advertiser =
        DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110", &["--dhcp-range=fd00:5::,ra-only"]).unwrap();
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.create("-o parent=eth0 -o dns=true -o accept_ra=true --subnet 192.168.1.0/24 lan");
    fixture.ok("run -d --net lan --name web sleep 3600");
    until!(dig(&fixture.daemon, "web", "-t AAAA web.lan.internal").starts_with("fd00:5:"));
}
