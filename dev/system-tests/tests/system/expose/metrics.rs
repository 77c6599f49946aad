//! Tests the states of services in the metrics.

use testkit::{until, until_eq};

use super::{Server, shell};
use crate::fixtures::dual_stack::DualStackLan;
use crate::stats::scrape;

/// The script of a program that ends with an error, whether it is stopped or crashes on the signal USR1.
const ENDS_BADLY: &str = "trap 'exit 3' TERM USR1; touch /ready; sleep 9999 & wait";

/// Returns the states that the alert rule selects and that have a service, each with its count.
fn failed(server: &Server<'_>) -> String {
    let metrics = scrape(&server.node.daemon);
    let series =
        metrics.lines().filter_map(|line| line.strip_prefix("trunkline_services{state=\"")?.split_once("\"} "));
    let selected = series.filter(|(state, _)| ["exited", "restarting", "unhealthy", "problem"].contains(state));
    let counts = selected.filter(|(_, count)| *count != "0").map(|(state, count)| format!("{count} {state}"));
    Vec::from_iter(counts).join(", ")
}

#[test]
fn failed_services_are_counted_but_stopped_ones_are_not() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    server.node.docker("network create -d trunkline-overlay --ipam-driver trunkline app");
    let expect = |expected: &str| until_eq("the failed services", &expected.to_owned(), || failed(&server));
    server.node.dockerd.docker("run --name mistake --network lan busybox false".split(' ')).unwrap();
    for name in ["stopped", "crashed"] {
        let labels = ["project=shop", &format!("service={name}"), "oneoff=False"];
        let labels = labels.map(|label| format!("-l com.docker.compose.{label}")).join(" ");
        let line = format!("run -d --name {name} {labels} --network lan busybox sh -c");
        assert!(server.node.dockerd.docker(line.split(' ').chain([ENDS_BADLY])).unwrap().success());
        until!(server.node.dockerd.docker(["exec", name, "ls", "/ready"]).unwrap().success());
    }
    until!(scrape(&server.node.daemon).contains("trunkline_services{state=\"running\"} 2"));
    assert!(!scrape(&server.node.daemon).contains("container_not_ready"));
    expect("");

    server.node.docker("stop stopped");
    server.node.docker("kill --signal USR1 crashed");
    server.node.docker("run -d --restart always --name shop --network lan busybox false");
    server.run("db", "--network app --health-cmd false --health-retries 1 --health-interval 1s");
    expect("1 exited, 1 restarting, 1 unhealthy");

    // A scrape that waited for Docker would get no states.
    let pid = server.node.dockerd.pid().unwrap();
    shell(&lan.host, &format!("kill -STOP {pid}"));
    let while_silent = [failed(&server), failed(&server)];
    shell(&lan.host, &format!("kill -CONT {pid}"));
    assert!(while_silent.iter().all(|states| states.contains("1 unhealthy")), "{while_silent:?}");

    server.node.docker("stop -t 0 shop db");
    server.node.docker("rm crashed");
    expect("");
}
