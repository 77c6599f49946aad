//! Counts the filter chains that all of a host's own packets must pass, whether or not they concern an overlay.

use testkit::{Host, until_eq};

use super::{OVERLAY, node};
use crate::enforcement::lab::Lab;
use crate::fixtures::cluster::Underlay;

/// Returns Trunkline's active filter chains on the IP hooks other than `forward`, as "TABLE HOOK".
fn taxing_chains(host: &Host) -> Vec<String> {
    let mut chains = Vec::new();
    let mut table = None;
    for line in host.run("nft", ["list ruleset inet"]).unwrap().stdout.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["table", _, name, ..] => table = name.strip_prefix("trunkline-"),
            ["flags", "dormant"] => table = None,
            ["type", "filter", "hook", hook, ..] if hook != "forward" => {
                chains.extend(table.map(|table| format!("{table} {hook}")));
            }
            _ => {}
        }
    }
    chains.sort();
    chains
}

fn expect(host: &Host, chains: &[&str]) {
    until_eq("the host's chains", &Vec::from_iter(chains.iter().map(ToString::to_string)), || taxing_chains(host));
}

#[test]
fn docker_host_has_only_the_chains_of_the_features_in_use() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let node = node(&underlay, &etcd, 0);
    let host = node.host;

    node.docker(&format!("{OVERLAY} -o encrypted=true secret"));
    node.start_container("--net secret", "first");
    expect(host, &[]);

    let file = tempfile::NamedTempFile::new().unwrap();
    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {ingress: []}}";
    std::fs::write(&file, policy).unwrap();
    node.ok(&format!("policy apply -f {}", file.path().display()));
    let held = ["docker-ports postrouting", "docker-ports prerouting"];
    expect(host, &held);

    // A dormant table would hold nothing.
    host.run("nft", ["add table inet trunkline-docker-ports { flags dormant; }"]).unwrap();
    expect(host, &held);
    node.ok("policy rm all");
    expect(host, &[]);
    node.check();

    node.docker(&format!("{OVERLAY} plain"));
    node.start_container("--net plain", "second");
    expect(host, &["vxlan output", "vxlan prerouting"]);
    node.check();
}

/// Podman, CNI and `trunkline run` share these tables.
#[test]
fn other_runtimes_need_chains_only_for_egress_and_host_access() {
    let egress = ["egress input", "egress prerouting"];
    let both =
        ["egress input", "egress prerouting", "host-access input", "host-access output", "host-access prerouting"];
    for (flags, chains) in [("--internal", &[][..]), ("", &egress), ("-o host_access=true", &both)] {
        Lab::run(1, &format!("-o encrypted {flags}"), |lab| {
            let _web = lab.container(0, "web", (9, 10));
            expect(&lab.underlay.hosts[0], chains);
        });
    }
}
