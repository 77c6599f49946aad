//! Tests that Docker containers keep their addresses, and that Trunkline shows their names.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use testkit::{DhcpServer, Dockerd, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::{DockerHost, PLUGINS, lan};

const CREATE: &str = "network create -d trunkline-macvlan -o parent=eth0";
/// MAC addresses are random, so that a repeated one proves that it was restored.
const SUBNETS: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ipv6 --subnet fd00:1::/64 -o mac=random";
const DHCP: &str = "--ipam-driver trunkline -o dhcp=true --ipv6 --subnet fd00:1::/64";

/// Returns a container's IP and MAC addresses, as Docker reports them.
fn addresses(node: &DockerHost<'_>, container: &str) -> String {
    let fields = ["IPAddress", "GlobalIPv6Address", "MacAddress"];
    let format = fields.map(|field| format!("{{{{.NetworkSettings.Networks.lan.{field}}}}}")).join(",");
    node.docker(&format!("inspect -f {format} {container}"))
}

/// Restarts, reconnects and recreates `second` while the lower addresses of `first` are free.
fn assert_keeps_addresses_in_any_order(node: &DockerHost<'_>, network: &str) {
    node.docker(&format!("{CREATE} {network} lan"));
    for name in ["first", "second"] {
        node.start_container("--net lan", name);
    }
    let before = ["first", "second"].map(|name| addresses(node, name));
    node.docker("kill first");
    for commands in [
        &["restart -t 0 second"][..],
        &["network disconnect lan second", "network connect lan second"],
        &[
            "kill second",
            "run --rm --net lan busybox true",
            "rm second",
            "run -d --net lan --name second busybox sleep 100000",
        ],
    ] {
        for command in commands {
            drop(node.docker(command));
        }
        assert_eq!(addresses(node, "second"), before[1], "{commands:?}");
    }
    node.docker("rename first renamed");
    node.docker("start renamed");
    assert_eq!(addresses(node, "renamed"), before[0]);
    node.check();
    // Compose recreates the network on `down` and `up`.
    node.docker("rm -f renamed second");
    node.docker("network rm lan");
    node.docker(&format!("{CREATE} {network} lan"));
    node.start_container("--net lan", "second");
    assert_eq!(addresses(node, "second"), before[1]);
}

#[test]
fn container_keeps_addresses_with_trunkline_ipam() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    assert_keeps_addresses_in_any_order(&node, &format!("--ipam-driver trunkline {SUBNETS}"));
}

#[test]
fn container_keeps_addresses_with_dhcp() {
    let (host, router) = lan();
    let _server =
        DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199,1h", &["--no-ping", "--dhcp-sequential-ip"]).unwrap();
    let node = DockerHost::start(&host);
    assert_keeps_addresses_in_any_order(&node, DHCP);
}

#[test]
fn jobs_leave_the_addresses_of_removed_containers_alone() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} --ipam-driver trunkline {SUBNETS} --ip-range 192.168.1.16/31 lan"));
    let service = "--net lan --label com.docker.compose.oneoff=False";
    node.start_container(service, "web");
    let before = addresses(&node, "web");
    until!(node.endpoints().iter().all(|endpoint| endpoint["labels"]["com.docker.compose.oneoff"] == "False"));
    node.docker("rm -f web");
    until!(node.json("address ls 192.168.1.16")[0]["kind"] == "removed");

    node.docker("run --rm --net lan busybox true");
    until!(node.json("address ls 192.168.1.17")[0]["kind"] != "stopped");
    node.start_container("--rm --net lan", "job");
    node.start_container(service, "web");
    assert_eq!(addresses(&node, "web"), before);
}

#[test]
fn newcomer_gets_its_own_lease_and_mac_address_during_an_outage() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let _server = DhcpServer::dnsmasq(&underlay.hosts[1], "192.168.56.100,192.168.56.199,1h", &["--no-ping"]).unwrap();
    let node = DockerHost::start_with(&underlay.hosts[0], &["--store", &etcd.url(), "--advertise", "eth0"]);
    node.docker(&format!("{CREATE} --ipam-driver null -o dhcp=true lan"));
    node.start_container("--net lan", "web");
    let before = addresses(&node, "web");
    node.docker("kill web");

    drop(etcd);
    until!(node.json("status")["store_state"]["state"] == "unreachable");
    node.start_container("--net lan", "newcomer");
    node.docker("start web");
    assert_eq!(addresses(&node, "web"), before);
}

#[test]
fn failed_write_during_a_stop_changes_no_address() {
    let (host, _router) = lan();
    // With this signal ignored, a write beyond the file size limit fails. The log is exempt, because it is a pipe.
    let directory = tempfile::tempdir().unwrap();
    let wrapper = directory.path().join("trunkline");
    let program = testkit::program().unwrap();
    let script = format!("#!/bin/bash\ntrap '' XFSZ\nexec {} \"$@\" 2> >(cat >&2)\n", program.display());
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();

    let daemon = TestDaemon::start_program_with(&host, &wrapper, &PLUGINS).unwrap();
    let pid = daemon.pid().unwrap().to_string();
    let dockerd = Dockerd::start_with(&host, &["--host", "unix:///run/docker.sock"]).unwrap();
    let node = DockerHost { host: &host, daemon, dockerd };
    node.docker(&format!("{CREATE} --ipam-driver trunkline {SUBNETS} lan"));
    node.start_container("--net lan", "web");
    let before = addresses(&node, "web");

    // The first limit stops only the store, and the second one also the intent.
    for limit in ["--fsize=4096:", "--fsize=0:"] {
        until!(node.endpoints().iter().all(|endpoint| endpoint["container"]["id"].is_string()));
        host.run("prlimit", ["--pid", &pid, limit]).unwrap();
        node.docker("stop -t 0 web");
        host.run("prlimit", ["--pid", &pid, "--fsize=unlimited:"]).unwrap();
        node.docker("start web");
        assert_eq!(addresses(&node, "web"), before, "{limit}");
    }
    node.check();
}

/// Docker does not serve its API until it has started its containers, so only their ports tell them apart. Version 29
/// reveals only those that are published.
#[test]
fn dhcp_containers_keep_addresses_when_docker_restarts() {
    let (host, router) = lan();
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199,1h", &[]).unwrap();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} --ipam-driver null -o dhcp=true lan"));
    let containers = [("web", 80), ("dns", 53)];
    for (name, port) in containers {
        node.start_container(&format!("--net lan --restart always --stop-timeout 0 --publish {port}"), name);
    }
    let before = containers.map(|(name, _)| addresses(&node, name));
    node.dockerd.restart().unwrap();
    assert_eq!(containers.map(|(name, _)| addresses(&node, name)), before);
    until("the names are added", || node.endpoints().iter().all(|endpoint| endpoint["container"]["id"].is_string()));
}

#[test]
fn restart_keeps_addresses_without_docker_socket() {
    let (host, _router) = lan();
    let node = DockerHost::start_with(&host, &["--docker-socket", "/run/absent.sock"]);
    for ipam in ["default", "trunkline"] {
        node.docker(&format!("{CREATE} --ipam-driver {ipam} {SUBNETS} lan"));
        node.start_container("--net lan", "web");
        let before = addresses(&node, "web");
        node.docker("restart -t 0 web");
        assert_eq!(addresses(&node, "web"), before, "{ipam}");
        node.docker("rm -f web");
        node.docker("network rm lan");
    }
}

#[test]
fn output_uses_docker_names_and_commands_accept_them() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{CREATE} --ipam-driver trunkline {SUBNETS} -o host_access=true home_lan"));
    node.start_container("--net home_lan --ip 192.168.1.40 --hostname nas --network-alias files", "web");
    let endpoint = || node.endpoints()[0].clone();
    assert_eq!((&endpoint()["name"], &endpoint()["network"]), (&"web".into(), &"home_lan".into()));
    until!("the hostname is known", endpoint()["container"]["hostname"] == "nas");
    assert_eq!(endpoint()["container"]["id"], node.docker("inspect -f {{.Id}} web"));
    assert_eq!((&endpoint()["aliases"][0], &endpoint()["aliases"][1]), (&"web".into(), &"files".into()));
    let log = node.daemon.log();
    let events: Vec<&str> = log.lines().filter(|line| line.contains("object=\"endpoint\"")).collect();
    assert!(!events.is_empty(), "{log}");
    assert!(events.iter().all(|event| event.contains("name=\"web\"")), "{log}");
    node.check();
    node.daemon.ok(["endpoint", "update", "--ready", "files"]).unwrap();
    let rejected = node.daemon.cli(["stop", "files"]).unwrap();
    assert!(rejected.stderr.contains("container web was not started by `trunkline run`"), "{rejected}");
    node.assert_fails("run --rm --net home_lan --ip 192.168.1.40 busybox true", &["home_lan", "by container web"]);
    node.docker("rename web site");
    until!("the new name is shown", endpoint()["name"] == "site");
    let rejected = node.daemon.cli(["network", "rm", "home_lan"]).unwrap();
    let remove = advice::arguments(&rejected.stderr, "docker network rm home_lan");
    // A joined network keeps its name, but Docker's name refers to it too.
    node.ok("network create --subnet 10.6.0.0/24 -o parent=eth0 shared");
    node.docker("network create -d trunkline-macvlan --ipam-driver null -o network=shared backend");
    node.docker("network connect backend site");
    assert_eq!(node.inspect("backend")["name"], "shared");
    node.ok("network disconnect backend site");
    assert_eq!(node.endpoints().len(), 1);

    node.docker("rm -f site");
    node.docker(&remove);
    until!("the network is removed", !node.ok("network ls").contains("home_lan"));
}
