//! Tests of the page in Chromium. The checks are Playwright scripts in `web/tests`, and this module provides their
//! surroundings.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use testkit::{DnsServer, Host, StoreServer, WebServer, until};

use crate::fixtures::cluster::{Cluster, Underlay};

/// Starts `web/tests/SCRIPT.ts` on `host`, from which the browser cannot reach the internet.
fn spawn(host: &Host, script: &str, arguments: &[&str]) -> Child {
    let web = concat!(env!("CARGO_MANIFEST_DIR"), "/../../web");
    let line = "cd \"$0\" && exec node scripts/run.js \"$@\"";
    let mut command = host.command("sh", ["-c", line, web, script].iter().chain(arguments));
    // Node.js often comes from a version manager instead of a package.
    command.env("PATH", std::env::var_os("PATH").unwrap());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    host.spawn(command).unwrap()
}

fn assert_passes(script: Child) {
    let output = script.wait_with_output().unwrap();
    assert!(output.status.success(), "{}\n{}", output.status, String::from_utf8_lossy(&output.stdout));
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
    let mut script = spawn(&underlay.hosts[0], "cluster", &[server.url()]);
    let mut replies = script.stdin.take().unwrap();
    for request in BufReader::new(script.stdout.take().unwrap()).lines() {
        match request.unwrap().as_str() {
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
        }
        writeln!(replies, "done").unwrap();
    }
    drop(replies);
    assert_passes(script);
}
