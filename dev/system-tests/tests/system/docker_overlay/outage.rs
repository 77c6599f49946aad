//! Tests a managed cluster with default settings while its store is down.

use rustix::process::{Pid, Signal, kill_process};
use testkit::until;

use super::OVERLAY;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::managed;

#[test]
fn container_that_starts_during_an_outage_is_reachable_from_other_hosts() {
    let underlay = Underlay::new(2);
    let nodes = [0, 1].map(|n| DockerHost::start_with(&underlay.hosts[n], &["--host-name", underlay.hosts[n].name()]));
    let [voter, client] = &nodes;
    voter.ok("cluster init");
    client.ok(&format!("cluster join {}", voter.ok("cluster token -q --client-only")));
    let create = format!("{OVERLAY} --subnet 10.9.0.0/24 -o name=app app");
    voter.docker(&create);
    until!(client.daemon.cli(["network", "inspect", "app"]).unwrap().success());
    client.docker(&create);
    voter.start_container("--net app --ip 10.9.0.10", "web");
    client.start_container("--net app --ip 10.9.0.11", "db");
    let is_reachable = || voter.try_docker("exec web ping -c 1 -W 1 10.9.0.11").success();
    until!(is_reachable());

    // The other host drops the container's forwarding entries, and its WireGuard peer too.
    client.docker("kill db");
    until!(voter.json("peers app").as_array().unwrap().is_empty());
    let etcd = managed::etcd_pid(&voter.daemon).unwrap();
    let frozen = Frozen::new(etcd);
    for node in &nodes {
        until!(node.json("status")["store_state"]["state"] == "unreachable");
    }

    for command in ["start db", "restart -t 0 db"] {
        client.docker(command);
        until!(is_reachable());
    }
    assert_eq!(voter.json("status")["store_state"]["state"], "unreachable");

    drop(frozen);
    for node in &nodes {
        until!(node.daemon.cli(["check"]).unwrap().success());
    }
    voter.ping("web", "10.9.0.11");
}

/// A process that is suspended until this is dropped.
struct Frozen(Pid);

impl Frozen {
    fn new(pid: Pid) -> Self {
        kill_process(pid, Signal::STOP).unwrap();
        Self(pid)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}
