//! What `trunkline explain` learns from Docker: containers without an endpoint, their states, ports and replicas.

use testkit::{DnsServer, until};

use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};
use crate::fixtures::dual_stack::DualStackLan;

const OVERLAY: &str = "network create -d trunkline-overlay --ipam-driver trunkline --subnet 10.9.0.0/24 app";

/// Waits until the default output has all `texts`. A service needs a moment to open its port.
fn expect(node: &DockerHost<'_>, path: &str, texts: &[&str]) {
    testkit::until(&format!("`explain {path}` prints {texts:?}"), || {
        let output = node.daemon.cli(format!("explain {path}").split(' ')).unwrap();
        println!("$ explain {path}\n{}{}", output.stdout, output.stderr);
        let unwrapped = Vec::from_iter(output.stdout.split_whitespace()).join(" ");
        texts.iter().all(|text| unwrapped.contains(text)) && !unwrapped.contains("Leaves through")
    });
}

/// Runs the command that `explain` suggests for `path`, which must then work.
fn repair(node: &DockerHost<'_>, path: &str) {
    let output = node.daemon.cli(format!("explain --format json {path}").split(' ')).unwrap();
    let report: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    advice::follow(&node.daemon, report["fix"].as_str().unwrap());
    expect(node, path, &["Reachable:"]);
}

#[test]
fn every_replica_is_probed_also_from_a_docker_bridge() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);
    node.docker("network create --subnet 172.30.0.0/24 inner");
    node.docker("run -d --net app --name web busybox httpd -f");
    node.docker("network connect --ip 172.30.0.9 inner web");
    node.docker("run -d --net app --network-alias api --name api1 busybox httpd -f");
    node.start_container("--net inner", "worker");

    expect(&node, "worker web:80", &["Reachable: worker can open", "web (172.30.0.9)"]);
    node.docker("run -d --net app --network-alias api --name api2 busybox httpd -f -p 8080");
    let verdict = "Unreliable: 1 of the 2 addresses of api fails. Nothing listens on TCP port 80 in api2";
    expect(&node, "web api:80", &[verdict, "api1 on", ": reachable", "Fix: Connect to port 8080 instead"]);

    node.docker("network disconnect inner worker");
    expect(&node, "worker web:80", &["worker is running, but is not connected to any network"]);
    repair(&node, "worker web:80");

    let signal = |name| host.run("busybox", ["kill", name, node.dockerd.pid().unwrap().to_string().as_str()]).unwrap();
    signal("-STOP");
    let output = node.daemon.cli(["explain", "worker", "web:80"]);
    signal("-CONT");
    let output = output.unwrap();
    assert!(output.stderr.contains("runtime_unavailable"), "{output}");
}

#[test]
fn runtime_explains_a_closed_port_or_a_missing_name() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);
    node.docker("network create --subnet 172.30.0.0/24 inner");
    node.start_container("--net app", "web");
    node.docker("run -d --net inner --name db -p 8080:80 --health-cmd false --health-interval 1s busybox httpd -f");

    expect(&node, "web db:80", &["they share no network", "db is on network inner"]);
    repair(&node, "web db:80");
    expect(&node, "web db:80", &["Warning: The health check of db fails"]);
    expect(&node, "web db:8080", &["Connect to port 80 instead. Port 8080 is published only on the host"]);

    assert!(!node.try_docker("run -d --net inner --name late -p 8080:80 busybox httpd -f").success());
    expect(&node, "web late:80", &["late failed to start, and db publishes its port 8080"]);
    node.docker("rm late");

    node.docker("run -d --net inner --name job busybox false");
    until!(node.docker("inspect -f {{.State.Status}} job") == "exited");
    expect(&node, "job db:80", &["job has exited with code 1", "docker logs --tail 20 job"]);

    node.docker("run -d --net inner --name admin -p 127.0.0.1:8081:80 busybox httpd -f");
    expect(&node, "admin 172.30.0.1:8081", &["listens only on 127.0.0.1:8081", "Recreate admin"]);

    node.docker("run -d --net host --name agent --expose 8082 busybox sleep 600");
    expect(&node, "host 127.0.0.1:8082", &["agent uses the host's network", "docker logs --tail 20 agent"]);

    node.docker("run -d --net inner --name random -p 8083 busybox httpd -f -p 8083");
    expect(&node, "host 127.0.0.1:8083", &["as which random publishes its port 8083"]);

    node.docker("kill db");
    expect(&node, "host 127.0.0.1:8080", &["db is stopped", "db publishes port 8080"]);
    repair(&node, "web db:80");
}

#[test]
fn advice_about_an_unknown_name_can_be_followed() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    let create = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 192.168.1.0/24";
    node.docker(&format!("{create} --ip-range 192.168.1.200/29 one"));
    node.docker(&format!("{create} --ip-range 192.168.1.208/29 two"));
    node.start_container("--net one", "app");
    node.docker("run -d --net two --name db busybox httpd -f");

    expect(&node, "app database:80", &["No container has the name database", "Check the spelling", "`docker ps`"]);
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --internal --subnet 10.8.0.0/24 closed");
    node.docker("network create --internal backend");
    for (flags, name) in
        [("--net closed", "job"), ("--net backend", "task"), ("--net closed --dns 192.168.1.1", "cron")]
    {
        node.start_container(flags, name);
        expect(&node, &format!("{name} database:80"), &["No container has the name database", "[dns_name_not_found]"]);
    }
    // Docker refuses to give a container a second interface in one subnet.
    expect(&node, "app db:80", &["Move app from network one to network two"]);
    node.docker("network disconnect one app");
    node.docker("network connect two app");
    expect(&node, "app db:80", &["Reachable:"]);
}
