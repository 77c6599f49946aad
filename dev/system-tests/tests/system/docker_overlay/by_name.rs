//! Tests that the same Docker commands on every host give one network, on which names resolve.

use testkit::{DnsServer, until};

use super::{OVERLAY, node};
use crate::fixtures::advice;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;

fn on_both(nodes: &[DockerHost<'_>; 2], line: &str) {
    std::thread::scope(|scope| nodes.iter().for_each(|node| drop(scope.spawn(|| node.docker(line)))));
}

fn names(node: &DockerHost<'_>) -> Vec<String> {
    let networks = node.json("network ls");
    networks.as_array().unwrap().iter().map(|network| network["name"].as_str().unwrap().to_owned()).collect()
}

/// Returns the number of IPv4 addresses that `name` has for the container `web`.
fn count_addresses(node: &DockerHost<'_>, name: &str) -> usize {
    node.try_docker(&format!("exec web nslookup -type=a {name}")).stdout.matches("Address: 10.").count()
}

#[test]
fn same_commands_on_both_hosts_give_one_network_with_names() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let nodes = [node(&underlay, &etcd, 0), node(&underlay, &etcd, 1)];
    let _servers = nodes.each_ref().map(|node| DnsServer::start(&node.daemon, &[]).unwrap());
    let [first, second] = &nodes;
    on_both(&nodes, &format!("{OVERLAY} front"));
    on_both(
        &nodes,
        &format!(
            "{OVERLAY} --internal --subnet 10.9.0.0/24 --aux-address x=10.9.0.9 --ipv6 \
         --subnet fd00:9::/64 back"
        ),
    );
    first.start_container("--net front --network-alias agent", "web");
    second.start_container("--net front --network-alias agent --hostname node2", "api");
    second.start_container("--net back", "db");
    first.docker("network connect back web");
    until!(names(first) == ["back", "front"]);
    let default_hostname = second.inside("db", "hostname");
    let short_id = second.docker("ps -q -f name=api");
    for name in ["api", "node2", "db", &default_hostname, &short_id] {
        first.ping("web", name);
    }
    second.ping("db", "web");
    first.ping("web", &second.docker("inspect -f {{.NetworkSettings.Networks.back.GlobalIPv6Address}} db"));
    until!(count_addresses(first, "tasks.agent") == 2);
    // Clustered software such as RabbitMQ names its peers by reverse lookup, so both hosts must agree.
    let address = first.docker("inspect -f {{.NetworkSettings.Networks.front.IPAddress}} web");
    for (node, client) in [(first, "web"), (second, "api")] {
        let answer = node.inside(client, &format!("nslookup {address}"));
        assert!(answer.contains("name = web.front.internal"), "{client}: {answer}");
    }
    // Containers keep their DNS server when the gateway changes.
    first.ok("network update --gateway 10.9.0.254 back");
    until!(second.docker("exec db ip route").contains("169.254.53.53 via 10.9.0.254"));
    until!(second.try_docker("exec db ping -c 1 -W 1 web").success());
    // The remaining network keeps its names, and takes over the route for an explicit `--dns`.
    first.docker("network disconnect front web");
    until!(count_addresses(first, "db") == 1 && count_addresses(first, "api") == 0);
    assert!(first.inside("web", "ip route").contains("169.254.53.53"));
    nodes.iter().for_each(DockerHost::check);

    // The networks outlive each host's Docker network, and disappear with the last one.
    first.docker("rm -f web");
    first.docker("network rm front back");
    first.docker(&format!("{OVERLAY} front"));
    first.start_container("--net front", "web");
    first.ping("web", "api");
    for (node, containers, networks) in [(first, "web", "front"), (second, "api db", "front back")] {
        node.docker(&format!("rm -f {containers}"));
        node.docker(&format!("network rm {networks}"));
    }
    assert_eq!(names(second), [""; 0]);
    nodes.iter().for_each(DockerHost::check);
}

#[test]
fn networks_that_cannot_join_fail_with_the_fix() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let first = node(&underlay, &etcd, 0);
    let second = node(&underlay, &etcd, 1);
    first.docker("network create -d trunkline-overlay plain");
    first.docker(&format!("{OVERLAY} app"));
    until!(names(&second) == ["app", "plain"]);
    second.assert_fails("network create -d trunkline-overlay plain", &["--ipam-driver trunkline"]);
    second.docker(&format!("{OVERLAY} -o mtu=1400 app"));
    second.assert_fails("run --rm --net app busybox true", &["[network_mismatch]", "mtu is unset, not 1400"]);
    second.docker("network rm app");

    second.host.run("rm", ["/run/docker.sock"]).unwrap();
    second.assert_fails(&format!("{OVERLAY} app"), &["-o name=NAME"]);
    second.docker(&format!("{OVERLAY} -o name=app app"));
    second.start_container("--net app", "web");
    assert_eq!(second.endpoints()[0]["network"], "app");
}

#[test]
fn dockers_own_ipam_on_two_hosts_is_reported_unless_each_has_a_range() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let nodes = [node(&underlay, &etcd, 0), node(&underlay, &etcd, 1)];
    let _servers = nodes.each_ref().map(|node| DnsServer::start(&node.daemon, &[]).unwrap());
    let [first, second] = &nodes;
    let is_reported = |node: &DockerHost<'_>| {
        let report = advice::finished_check(&node.daemon, "");
        assert!(report.success(), "{report}");
        report.stdout.contains("docker_ipam_not_shared") && report.stdout.contains("--ipam-driver")
    };

    let create = "network create -d trunkline-overlay --subnet 10.9.0.0/24";
    first.docker(&format!("{create} app"));
    first.start_container("--net app", "web");
    assert!(!is_reported(first));
    until!(names(second) == ["app"]);
    second.docker(&format!("{create} app"));
    assert!(is_reported(second));

    second.docker("network rm app");
    second.docker(&format!("{create} --ip-range 10.9.0.128/25 --gateway 10.9.0.1 app"));
    second.start_container("--net app", "db");
    second.ping("db", "web");
    assert!(!is_reported(second));
    until!(is_reported(first));
}
