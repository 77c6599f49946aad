//! The settings of Docker containers that make an application behave differently from a probe.

use serde_json::Value;
use testkit::{DhcpServer, DnsServer, until};

use super::table::steps;
use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const NETWORK: &str = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 \
                       --subnet 192.168.1.0/24 --gateway 192.168.1.254 lan";

fn explain(node: &DockerHost<'_>, arguments: &str) -> Value {
    let output = node.daemon.cli(format!("explain --format json {arguments}").split(' ')).unwrap();
    assert!(!output.stdout.contains("secret"), "{output}");
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"))
}

/// Asserts that the summary states a step with `cause`, and returns that step's fix.
fn expect(node: &DockerHost<'_>, arguments: &str, cause: &str) -> String {
    let report = explain(node, arguments);
    let step = steps(&report).find(|step| step["cause"] == cause).unwrap_or_else(|| panic!("{cause}: {report:#}"));
    if report["verdict"] != "inconclusive" {
        assert!(report["summary"].as_str().unwrap().contains(step["summary"].as_str().unwrap()), "{report:#}");
    }
    step["fix"].as_str().unwrap().to_owned()
}

#[test]
fn success_is_qualified_by_what_the_probe_cannot_show() {
    let (host, router) = lan();
    router.add_address("lo", "192.0.2.1/32").unwrap();
    let _resolver = DhcpServer::dnsmasq_with_names(&router, "192.168.1.100,192.168.1.110").unwrap();
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(NETWORK);
    node.docker("run -d --net lan --name db --network-alias sql --ip 192.168.1.5 busybox httpd -f");
    node.start_container(
        "--net lan --network-alias sql --dns 192.168.1.254 --dns-search example.com --dns-option ndots:5 \
         -e http_proxy=http://me:secret@squid:3128 -e no_proxy=192.168.1.5",
        "web",
    );
    let is_plain =
        || explain(&node, "web 192.168.1.5:80")["summary"] == "web can open a TCP connection to port 80 of db";
    until!(is_plain());

    expect(&node, "web www.example.org", "dns_search_domain");
    expect(&node, "web mistyped", "dns_search_domain");
    assert_eq!(explain(&node, "--dns db sql.")["addresses"].as_array().unwrap().len(), 2);
    expect(&node, "web db.:80", "proxy_configured");

    node.docker("pause db");
    advice::follow(&node.daemon, &expect(&node, "web 192.168.1.5:80", "container_paused"));
    until!(is_plain());

    // Docker sends this query from the container, and its resolver reports only a failure.
    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: p}, \
                  spec: {egress: [{to: [{internet: {}}]}]}}";
    let applied = node.daemon.shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap();
    assert!(applied.success(), "{applied}");
    expect(&node, "web www.example.com.:80", "policy_drop");
}

#[test]
fn second_network_that_takes_the_default_route_is_named() {
    let (host, router) = lan();
    router.add_address("lo", "10.20.0.5/32").unwrap();
    let node = DockerHost::start(&host);
    node.docker(NETWORK);
    let loose = "--sysctl net.ipv4.conf.all.rp_filter=2";
    node.start_container(&format!("--net lan --ip 192.168.1.5 {loose}"), "camera");
    let is_reachable = || router.run("ping", "-c 1 -W 1 -I 10.20.0.5 192.168.1.5".split(' ')).is_ok();
    until!(is_reachable());

    node.docker("network create backend");
    node.docker("network connect backend camera");
    until!(is_reachable());

    // A VPN client in the container adds such a rule, which comes before Trunkline's.
    let pid = node.docker("inspect -f {{.State.Pid}} camera");
    host.run("nsenter", format!("-t {pid} -n ip rule add priority 100 lookup main").split(' ')).unwrap();
    assert!(!is_reachable());
    let fix = expect(&node, "10.20.0.5 camera", "asymmetric_route");

    // The host has no route to the camera's LAN address, so it ignores the ARP requests for the bridge's gateway. A
    // reply that waits for the last of them vanishes without a trace if the kernel then removes the neighbor entry.
    // To get that effect without the timing, turn two of three requests into messages that cause no reply.
    let lossy = "add table ip lossy; add chain ip lossy input { type filter hook input priority 0; }; \
                 add rule ip lossy input ip saddr 10.20.0.5 numgen inc mod 3 != 2 icmp type set echo-reply";
    host.run("nsenter", ["-t", &pid, "-n", "nft", lossy]).unwrap();
    host.run("nsenter", format!("-t {pid} -n ip neigh flush all").split(' ')).unwrap();
    assert_eq!(expect(&node, "10.20.0.5 camera", "asymmetric_route"), fix);
    host.run("nsenter", ["-t", &pid, "-n", "nft", "delete table ip lossy"]).unwrap();

    advice::follow(&node.daemon, &fix);
    until!(is_reachable());
}
