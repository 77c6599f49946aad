//! Tests that the daemon follows Docker's health checks and failed starts.

use testkit::{DnsServer, until};

use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const CREATE: &str = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 \
                      --subnet 192.168.1.0/24 --gateway 192.168.1.254";

#[test]
fn shared_name_follows_health_checks() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(&format!("{CREATE} -o dns=true lan"));
    node.start_container("--net lan --network-alias web --ip 192.168.1.11", "plain");
    let checked = "run -d --name checked --net lan --network-alias web --ip 192.168.1.12 --health-interval 300ms \
                   --health-retries 1 --health-cmd";
    node.dockerd.docker_ok(checked.split_whitespace().chain(["test -e /ok", "busybox", "sleep", "100000"])).unwrap();
    let resolves = |node: &DockerHost<'_>, name: &str, expected: [bool; 2]| {
        let found = node.try_docker(&format!("exec plain nslookup -type=a {name}.lan.internal. 169.254.53.53")).stdout;
        ["192.168.1.11", "192.168.1.12"].map(|address| found.contains(address)) == expected
    };
    until!(node.endpoints().iter().any(|e| e["not_ready"] == true && e["aliases"][1] == "web"));
    until!(resolves(&node, "web", [true, false]) && resolves(&node, "checked", [false, true]));
    node.inside("checked", "touch /ok");
    until!(resolves(&node, "web", [true, true]));

    node.daemon.stop().unwrap();
    node.inside("checked", "rm /ok");
    until!(node.docker("inspect -f {{.State.Health.Status}} checked") == "unhealthy");
    node.daemon.launch().unwrap();
    until!(resolves(&node, "web", [true, false]));
    node.ok("endpoint update --ready=false plain");
    until!(resolves(&node, "web", [true, true]));
}

#[test]
fn check_names_containers_that_did_not_start_at_boot() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} lan"));
    for name in ["db", "web"] {
        node.start_container("--net lan --restart always --stop-timeout 0", name);
    }
    node.dockerd.stop().unwrap();
    host.run("ip", ["link", "set", "eth0", "down", "name", "late0"]).unwrap();
    node.dockerd.launch().unwrap();
    node.assert_fails("run -d --name new --restart always --net lan busybox true", &["eth0"]);
    node.assert_fails("run --rm --net lan busybox true", &["eth0"]);
    host.run("ip", ["link", "set", "late0", "name", "eth0", "up"]).unwrap();

    let findings = |node: &DockerHost<'_>| node.daemon.cli(["check", "--format", "{{.Name}} {{.Code}}"]).unwrap();
    let all = "db container_start_failed\nweb container_start_failed\nnew container_start_failed\n";
    until!(findings(&node).stdout == all);
    node.daemon.restart().unwrap();
    assert_eq!(findings(&node).stdout, all);
    node.docker("rm new");
    let report = node.daemon.cli(["check"]).unwrap();
    assert!(!report.success(), "{report}");
    assert!(report.stdout.contains("eth0"), "{report}");
    node.docker(&advice::arguments(&report.stdout, "docker start db web"));
    until!(findings(&node).success());
}
