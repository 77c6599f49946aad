//! Tests of the page in Chromium. The checks are Playwright scripts in `web/tests`, and this module provides their
//! surroundings.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use testkit::{DnsServer, Host, StoreServer, WebServer, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;

/// Starts `web/tests/SCRIPT.ts` on `host`, from which the browser cannot reach the internet.
fn spawn(host: &Host, script: &str, arguments: &[&str]) -> Child {
    let web = concat!(env!("CARGO_MANIFEST_DIR"), "/../../web");
    let script = format!("tests/{script}.ts");
    let line = "cd \"$0\" && exec node \"$@\"";
    let mut command = host.command("sh", ["-c", line, web, &script].iter().chain(arguments));
    // Node.js often comes from a version manager instead of a package.
    command.env("PATH", std::env::var_os("PATH").unwrap());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    host.spawn(command).unwrap()
}

fn assert_passes(script: Child) {
    let output = script.wait_with_output().unwrap();
    assert!(output.status.success(), "{}\n{}", output.status, String::from_utf8_lossy(&output.stdout));
}

/// Calls `make` for each change that `script` requests, and asserts that the script passes.
fn serve(mut script: Child, mut make: impl FnMut(&str)) {
    let mut replies = script.stdin.take().unwrap();
    for request in BufReader::new(script.stdout.take().unwrap()).lines() {
        make(&request.unwrap());
        writeln!(replies, "done").unwrap();
    }
    drop(replies);
    assert_passes(script);
}

#[test]
fn modules_pass_their_unit_tests() {
    assert_passes(spawn(&Host::new("browser").unwrap(), "unit", &[]));
}

#[test]
fn handles_a_large_cluster_and_a_phone() {
    assert_passes(spawn(&Host::new("browser").unwrap(), "generated", &[]));
}

#[test]
fn shows_only_what_is_known_and_keeps_the_users_place() {
    assert_passes(spawn(&Host::new("browser").unwrap(), "state", &[]));
}

#[test]
fn services_have_the_states_that_docker_reports() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.ok("network create -o parent=eth0 -o dhcp=true -o mdns=true -o host_access=true lan");
    node.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o network=lan lan");
    node.docker("run -d --stop-timeout 0 --name wiki -p 8080:80 busybox httpd -f");
    node.ok("expose wiki");
    node.start_container("--stop-timeout 0 --network lan", "music");
    node.start_container("--stop-timeout 0 --network lan --health-cmd false --health-interval 1s", "photos");

    let server = WebServer::start(&node.daemon, &[]).unwrap();
    serve(spawn(&lan.host, "services", &[server.url()]), |arguments| drop(node.docker(arguments)));
}

#[test]
fn lists_the_services_of_a_cluster() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create --subnet 10.1.0.0/24 -o parent=eth0 lan");
    for host in 0..2 {
        cluster.wait_for_network(host, "lan");
        cluster.ok(host, &format!("run -d --name web{host} --net lan --ip 10.1.0.1{host} -p 80:80 sleep 3600"));
    }

    let server = WebServer::start(&cluster.daemons[0], &[]).unwrap();
    serve(spawn(&underlay.hosts[0], "cluster-services", &[server.url()]), |request| match request {
        "disconnect the host" => underlay.connect(1, false),
        "reconnect the host" => underlay.connect(1, true),
        other => panic!("unknown request {other:?}"),
    });
}

#[test]
fn follows_attach_detach_host_loss_and_store_outage() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let mut cluster = Cluster::start(&underlay, &etcd);
    let _dns = DnsServer::start(&cluster.daemons[0], &[]).unwrap();
    // Most names cannot contain markup, but those of auxiliary addresses can.
    let hostile = "--aux-address <script>alert(1)</script>=10.9.0.5";
    cluster.ok(0, &format!("network create -d overlay --internal --subnet 10.9.0.0/24 {hostile} net"));
    cluster.wait_for_network(1, "net");
    cluster.ok(1, "run -d --net net --ip 10.9.0.11 --name c1 sleep 3600");
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name c0 ping -q -i 0.5 10.9.0.11");
    cluster.converge("net", 2);

    let server = WebServer::start(&cluster.daemons[0], &[]).unwrap();
    serve(spawn(&underlay.hosts[0], "cluster", &[server.url()]), |request| match request {
        "attach" => {
            let line = "run -d --net net --ip 10.9.0.50 --mac-address 02:00:00:00:00:50 --name late sleep 3600";
            until!(cluster.cli(1, line).success());
        }
        "detach" => drop(cluster.ok(1, "rm -f late")),
        "disconnect the host" => underlay.connect(1, false),
        "reconnect the host" => underlay.connect(1, true),
        "stop the store" => etcd.members[0].stop().unwrap(),
        "start the store" => etcd.members[0].launch().unwrap(),
        "stop the daemon" => assert!(cluster.daemons[0].stop().unwrap().success()),
        "start the daemon" => cluster.daemons[0].launch().unwrap(),
        other => panic!("unknown request {other:?}"),
    });
}
