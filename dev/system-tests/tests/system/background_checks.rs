//! Injects the faults that the background checks look for. Each test also shows that a healthy network raises nothing.

use std::time::Duration;

use serde_json::Value;
use testkit::{DhcpServer, Host, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::Encrypted;
use crate::fixtures::host::{TestHost, ip, lan};

fn cli(daemon: &TestDaemon<'_>, line: &str) -> String {
    daemon.cli(line.split(' ')).unwrap().stdout
}

/// Waits until `check` reports exactly the `expected` codes, and returns its table.
pub(crate) fn await_findings(daemon: &TestDaemon<'_>, expected: &[&str]) -> String {
    until(&format!("check reports {expected:?}"), || {
        let findings = advice::findings(daemon);
        let is_expected = findings.iter().map(|finding| finding["code"].as_str().unwrap()).eq(expected.iter().copied());
        // The checks take many seconds, so polling faster would only waste CPU time.
        std::thread::sleep(Duration::from_secs((!is_expected).into()));
        is_expected
    });
    cli(daemon, "check")
}

/// Returns the events of the background checks, as `ACTION CODE`.
pub(crate) fn finding_events(daemon: &TestDaemon<'_>) -> Vec<String> {
    let events = cli(daemon, "events --since 1h --until now --filter object=finding --format json");
    let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.map(|event| format!("{} {}", event["action"], event["attributes"]["code"]).replace('"', "")).collect()
}

/// Waits until a background check raises `code`, without the help of `check`.
pub(crate) fn await_raised(daemon: &TestDaemon<'_>, code: &str) {
    until(&format!("{code} is raised"), || {
        std::thread::sleep(Duration::from_secs(1));
        finding_events(daemon).last() == Some(&format!("raise {code}"))
    });
}

/// Replaces the rules of the table `fault` in the `family`, which apply to received packets.
fn filter(host: &Host, family: &str, rules: &str) {
    let chain = format!("chain c {{ type filter hook prerouting priority 0; {rules}; }}");
    let table = format!("table {family} fault");
    host.run("nft", [format!("{table}; delete {table}; {table} {{ {chain}; }}")]).unwrap();
}

/// Waits until `host` has received a packet that matches `rule`, which shows that a check ran.
fn await_probe(host: &Host, family: &str, rule: &str) {
    filter(host, family, &format!("{rule} counter"));
    until("a probe arrives", || {
        std::thread::sleep(Duration::from_secs(1));
        !host.run("nft", [format!("list table {family} fault")]).unwrap().stdout.contains("packets 0 ")
    });
}

#[test]
fn blocked_vxlan_is_reported_on_both_hosts_and_shown_once() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(2, "rm -f c2");
    let [h0, h1, h2] = &cluster.daemons[..] else { unreachable!() };
    await_probe(h1.host(), "ip", "ip saddr 192.168.56.11 udp dport 4789");
    // The tunnel to h2 does not matter, because it shares no overlay.
    filter(h2.host(), "ip", "udp dport 4789 drop");
    filter(h1.host(), "ip", "udp dport 4789 drop");
    for daemon in [h0, h1] {
        await_raised(daemon, "vxlan_blocked");
        let table = await_findings(daemon, &["vxlan_blocked"]);
        assert!(table.contains("from h0 (192.168.56.11) do not reach h1"), "{table}");
        assert!(table.contains("port 4789"), "{table}");
    }
    for view in ["host ls", "cluster status"] {
        let table = cli(h0, view);
        assert_eq!(table.matches("alive (vxlan_blocked)").count(), 1, "{table}");
    }
    let status = cli(h2, "status");
    assert_eq!(status.matches("[vxlan_blocked]").count(), 1, "{status}");
    assert!(status.lines().all(|line| line.chars().count() <= 80), "{status}");
    assert!(!status.contains('\u{1b}'), "{status}");
    filter(h1.host(), "ip", "accept");
    for daemon in [h0, h1] {
        await_findings(daemon, &[]);
        assert_eq!(finding_events(daemon), ["raise vxlan_blocked", "clear vxlan_blocked"]);
    }
    assert_eq!(finding_events(h2), [""; 0]);
}

/// Drops large UDP packets to h1, as a switch with a small MTU does, then follows the hint and cuts h1's cable.
fn assert_small_mtu_and_host_loss(underlay: &Underlay, cluster: &Cluster<'_>, fitting_mtu: u32) {
    let [h0, h1] = &cluster.daemons[..] else { unreachable!() };
    filter(h1.host(), "ip", "ip protocol udp ip length > 1400 drop");
    let table = await_findings(h0, &["path_mtu_too_small"]);
    assert!(table.contains("1400-byte packets do"), "{table}");
    assert!(table.contains(&format!("-o mtu={fitting_mtu} ")), "{table}");
    advice::follow_check(h0);
    let events = finding_events(h0);
    underlay.connect(1, false);
    let report = await_findings(h0, &["host_unreachable"]);
    await_findings(h1, &["underlay_down"]);
    assert_eq!(finding_events(h0), events);
    let status = cli(h0, "status");
    assert!(status.contains("? partial: "), "{status}");
    assert!(status.contains("─ net "), "{status}");

    advice::run(h0, &report, "cluster remove");
    await_findings(h0, &[]);
}

#[test]
fn small_path_mtu_is_reported_but_lost_host_is_no_tunnel_fault() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    assert_small_mtu_and_host_loss(&underlay, &Cluster::with_net(&underlay, &etcd), 1350);
}

#[test]
fn small_path_mtu_is_reported_through_wireguard() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let net = Encrypted::start(&underlay, &etcd);
    assert_small_mtu_and_host_loss(&underlay, &net, 1254);
}

#[test]
fn host_that_dies_behind_a_faulty_tunnel_is_not_blamed_on_wireguard() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let net = Encrypted::start(&underlay, &etcd);
    let h0 = &net.daemons[0];
    filter(&underlay.hosts[1], "ip", "ip protocol udp ip length > 1400 drop");
    await_findings(h0, &["path_mtu_too_small"]);
    underlay.connect(1, false);
    await_findings(h0, &["host_unreachable"]);
    let events = finding_events(h0);
    assert!(events.iter().all(|event| event.ends_with("path_mtu_too_small")), "{events:?}");
}

#[test]
fn firewall_that_also_hides_the_daemon_is_reported_once_the_lease_has_lasted() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let net = Encrypted::start(&underlay, &etcd);
    filter(&underlay.hosts[1], "ip", "ip saddr 192.168.56.11 drop");
    await_raised(&net.daemons[0], "wireguard_peer_unreachable");
    await_findings(&net.daemons[0], &["wireguard_peer_unreachable"]);
    filter(&underlay.hosts[1], "ip", "accept");
    await_findings(&net.daemons[0], &[]);
}

#[test]
fn blocked_wireguard_is_reported_before_the_session_expires() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let net = Encrypted::start(&underlay, &etcd);
    filter(&underlay.hosts[1], "ip", "udp dport 4799 drop");
    await_raised(&net.daemons[0], "wireguard_peer_unreachable");
    filter(&underlay.hosts[1], "ip", "accept");
    await_findings(&net.daemons[0], &[]);
    assert_eq!(
        finding_events(&net.daemons[0]),
        ["raise wireguard_peer_unreachable", "clear wireguard_peer_unreachable"]
    );
}

#[test]
fn switch_that_drops_container_macs_is_blamed_instead_of_dhcp_server() {
    let host = Host::new("host").unwrap();
    let switch = Host::new("switch").unwrap();
    let router = Host::new("router").unwrap();
    host.wire("eth0", &switch, "to-host").unwrap();
    router.wire("eth0", &switch, "to-router").unwrap();
    for line in ["add br0 up type bridge", "set to-host master br0", "set to-router master br0"] {
        ip(&switch, &format!("link {line}"));
    }
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &[]).unwrap();
    let fixture = TestHost::start(&host);
    fixture.ok("network create -o parent=eth0 -o dhcp=true -o dhcp_timeout=10 lan");
    fixture.ok("run -d --net lan --name web sleep 600");
    let web = fixture.json("endpoint ls --format json")[0]["mac"].as_str().unwrap().to_owned();
    await_probe(&switch, "bridge", &format!("ether saddr {web} arp daddr ip 192.168.1.1"));
    assert_eq!(finding_events(&fixture.daemon), [""; 0]);

    filter(&switch, "bridge", &format!("iifname to-host ether saddr != {} drop", host.mac("eth0").unwrap()));
    await_raised(&fixture.daemon, "mac_address_filtered");
    let table = await_findings(&fixture.daemon, &["mac_address_filtered"]);
    assert!(table.contains("gateway 192.168.1.1"), "{table}");
    assert!(table.contains("ipvlan"), "{table}");
    let failed = fixture.cli("run -d --net lan --name db sleep 600");
    assert!(failed.stderr.contains("not to container MAC"), "{failed}");
    assert!(!failed.stderr.contains("server is running"), "{failed}");
    await_findings(&fixture.daemon, &["mac_address_filtered"]);

    // Without a carrier, nothing else can be expected to work.
    ip(&switch, "link set to-host down");
    await_findings(&fixture.daemon, &["parent_no_carrier"]);
    filter(&switch, "bridge", "accept");
    ip(&switch, "link set to-host up");
    await_findings(&fixture.daemon, &[]);
    fixture.ok("rm -f web");
}

#[test]
fn dead_dhcp_server_is_reported_long_before_leases_expire() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,12h", &[]).unwrap();
    let fixture = TestHost::start(&host);
    fixture.ok("network create -o parent=eth0 -o dhcp=true -o dhcp_timeout=10 lan");
    fixture.ok("run -d --net lan --name web sleep 600");
    let addresses = fixture.ok("address ls");
    filter(&router, "ip", "udp dport 67 drop");
    let table = await_findings(&fixture.daemon, &["dhcp_server_unreachable"]);
    assert!(table.contains("eth0"), "{table}");
    assert!(!table.contains("multiple MAC"), "{table}");
    filter(&router, "ip", "accept");
    await_findings(&fixture.daemon, &[]);
    assert_eq!((server.leases().lines().count(), fixture.ok("address ls")), (1, addresses));

    // A failed attach is reported at once, and the finding clears even though no lease is left to test with.
    fixture.ok("rm -f web");
    filter(&router, "ip", "udp dport 67 drop");
    assert!(!fixture.cli("run -d --net lan --name db sleep 600").success());
    assert!(fixture.cli("check").stdout.contains("dhcp_server_unreachable"));
    filter(&router, "ip", "accept");
    await_findings(&fixture.daemon, &[]);
    assert!(!server.leases().contains('*'), "{}", server.leases());
    assert!(server.leases().lines().count() <= 1, "{}", server.leases());
    assert_eq!(
        finding_events(&fixture.daemon),
        ["raise dhcp_server_unreachable", "clear dhcp_server_unreachable"].repeat(2)
    );
}
