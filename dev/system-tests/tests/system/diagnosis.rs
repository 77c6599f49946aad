//! Tests under Docker that every view reports a dead router, and that only real traffic decides what is a fault.

use testkit::{DnsServer, Host, until};

use crate::background_checks::{await_findings, await_raised, finding_events};
use crate::fixtures::docker::{self, DockerHost};
use crate::fixtures::host::ip;
use crate::fixtures::setup::{self, Setup};
use crate::fixtures::{advice, views};

const CREATE: &str = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0";
const LAN: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.64/27";

/// Returns a host and its default router.
fn routed_lan() -> (Host, Host) {
    let (host, router) = docker::lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    (host, router)
}

/// Runs a script with the host's tools in a container's network namespace.
fn inside(node: &DockerHost<'_>, container: &str, script: &str) {
    let netns = node.docker(&format!("inspect -f {{{{.NetworkSettings.SandboxKey}}}} {container}"));
    node.host.run("nsenter", [&format!("--net={netns}"), "sh", "-ec", script]).unwrap();
}

fn codes(node: &DockerHost<'_>) -> Vec<String> {
    advice::findings(&node.daemon).iter().map(|finding| finding["code"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn dead_router_is_one_finding_in_every_view_before_anyone_checks() {
    let (host, router) = routed_lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} {LAN} lan"));
    node.start_container("--net lan", "web");
    node.start_container("--net lan --dns 192.168.1.254", "db");

    ip(&router, "address flush dev eth0");
    await_raised(&node.daemon, "gateway_unreachable");
    let expected = ["gateway_unreachable".to_owned()].into();
    assert_eq!(views::of_metrics(&node.daemon), expected);
    assert_eq!(views::of_status(&node.daemon), expected);
    until!(views::of_map(&node.daemon) == expected);
    assert!(node.ok("status").starts_with("Health:      1 problem\n"));
    await_findings(&node.daemon, &["gateway_unreachable"]);

    node.docker("rm -f db");
    router.add_address("eth0", "192.168.1.254/24").unwrap();
    until!(views::of_metrics(&node.daemon).is_empty());
    until!(finding_events(&node.daemon).last().is_some_and(|event| event == "clear gateway_unreachable"));
}

#[test]
fn only_broken_traffic_is_a_fault() {
    let (host, router) = routed_lan();
    // This LAN has no DNS server, so the host uses one behind its router.
    host.configure("resolv.conf", "nameserver 198.51.100.53").unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} {LAN} -o host_access=true lan"));
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline idle");
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --internal -o dns=false back");
    for (name, host) in [("web", 10), ("paused", 11), ("exited", 12)] {
        node.start_container(&format!("--net lan --ip 192.168.1.{host} --stop-timeout 0"), name);
    }
    node.start_container("--net back", "db");
    node.docker("pause paused");
    node.docker("stop exited");
    let ignore_pings = "table ip f { chain c { type filter hook input priority 0; icmp type echo-request drop; }; }";
    router.run("nft", [ignore_pings]).unwrap();
    // This is what the CNI plugin `sbr` does.
    let own_table = "ip route add default via 192.168.1.254 table 100; ip rule add from 192.168.1.0/24 lookup 100; \
                     ip route add 192.168.1.0/24 dev eth0 table 100; ip route del default";
    inside(&node, "web", own_table);

    let report = node.ok("check");
    node.docker("unpause paused");
    assert_eq!(report.starts_with("No problems found"), !report.contains("warning: "), "{report}");
    for left_out in ["idle", "exited", "interface_modified"] {
        assert!(!report.contains(left_out), "{report}");
    }

    inside(&node, "web", "ip route flush table 100");
    assert_eq!(codes(&node), ["interface_modified"]);
    node.docker("rm -f web paused");

    // This server has never responded.
    node.start_container("--net lan --dns 203.0.113.10", "app");
    let report = await_findings(&node.daemon, &["dns_upstream_unreachable"]);
    assert!(report.contains("203.0.113.10"), "{report}");

    // A VPN's kill switch is no fault, unlike a rule that blocks only DNS.
    let filter = |rule| format!("nft 'table ip f; delete table ip f; table ip f {{ chain c {{ {rule}; }}; }}'");
    inside(&node, "app", &filter("type filter hook output priority 0; oifname != lo drop"));
    await_findings(&node.daemon, &[]);
    inside(&node, "app", &filter("type filter hook output priority 0; oifname != lo udp dport 53 drop"));
    assert_eq!(codes(&node), ["dns_upstream_unreachable"]);
}

#[test]
fn every_service_is_tested_and_the_printed_fix_works() {
    let (host, router) = setup::home();
    let _server = setup::dhcp_server(&router, "192.168.1");
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    assert_eq!(Setup::new().report(&node.daemon, "")["test"]["service"]["runtime"], "docker");
    assert_eq!(node.docker("ps -aq") + &node.docker("images -q localhost/trunkline-setup"), "");

    for n in 0..9 {
        node.ok(&format!("run -d --name idle{n} --net lan --ip 192.168.1.5{n} sleep 1000"));
    }
    node.start_container("--net lan -p 80:8080 --stop-timeout 0", "vpn");
    until!(node.ok("check").contains("container_not_ready"));
    node.docker("run -d --name client --stop-timeout 0 --net container:vpn busybox busybox httpd -f -p 8080");
    until!(node.ok("check") == "No problems found on this host.");
    until!(node.ok("check -v").contains("gateway (10)"));

    inside(&node, "vpn", "nft 'table ip f { chain c { type filter hook input priority 0; tcp dport 8080 drop; }; }'");
    assert_eq!(codes(&node), ["service_unreachable"]);

    node.docker("restart vpn");
    let report = await_findings(&node.daemon, &["sidecar_stranded"]);
    node.docker(&advice::arguments(&report, "docker restart client"));
    await_findings(&node.daemon, &[]);

    ip(&host, "-4 address flush dev eth0");
    await_findings(&node.daemon, &["parent_address_lost"]);
}

#[test]
fn dead_resolver_of_the_host_is_a_warning_unless_the_host_is_offline() {
    let (host, _router) = routed_lan();
    host.configure("resolv.conf", "nameserver 203.0.113.53").unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} {LAN} lan"));
    node.start_container("--net lan", "web");
    node.start_container("--net lan", "db");

    let check = || node.daemon.cli(["check"]).unwrap();
    let output = testkit::wait_for("a warning", || {
        Some(check()).filter(|output| output.success() && output.stdout.contains("host_resolver_silent"))
    });
    assert_eq!(output.stdout.matches("host_resolver_silent").count(), 1, "{output}");
    let summary = format!("Found {} warning", output.stdout.matches("warning: ").count());
    for expected in ["203.0.113.53", &summary] {
        assert!(output.stdout.contains(expected), "{output}");
    }

    ip(&host, "route del default");
    until!(!check().stdout.contains("host_resolver_silent"));
}

#[test]
fn restarts_of_the_parent_and_of_a_project_are_no_repeated_repairs() {
    let (host, _router) = routed_lan();
    let node = DockerHost::start(&host);
    for _ in 0..5 {
        node.docker(&format!("{CREATE} {LAN} -o host_access=true lan"));
        node.start_container("--net lan", "web");
        node.docker("rm -f web");
        node.docker("network rm lan");
    }

    node.docker(&format!("{CREATE} {LAN} -o host_access=true lan"));
    node.start_container("--net lan --ip 192.168.1.10", "web");
    for _ in 0..6 {
        ip(&host, "link set eth0 down");
        until!(views::of_status(&node.daemon).contains("parent_down"));
        ip(&host, "link set eth0 up");
        until!(views::of_status(&node.daemon).is_empty());
    }
    let report = await_findings(&node.daemon, &[]);
    assert!(!report.contains("repaired_repeatedly"), "{report}");
}
