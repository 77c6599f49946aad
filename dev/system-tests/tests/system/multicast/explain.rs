//! `trunkline explain` for broadcast and multicast destinations.

use serde_json::Value;
use testkit::until;

use super::fixture::{GROUPS, Net};
use crate::fixtures::advice;
use crate::fixtures::cluster::Underlay;

/// Isolates all containers, and admits only UDP port 5001.
const POLICY: &str = "apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {name: guard}
spec: {containerSelector: {}, ingress: [{ports: [{protocol: UDP, port: 5001}]}]}";

/// Waits until the report has `cause`, and its JSON contains all of `parts`.
#[track_caller]
fn await_report(net: &Net<'_>, source: &str, destination: &str, cause: &str, parts: &[&str]) {
    let command = format!("explain {source} {destination} --format json");
    until(&format!("`{command}` reports {cause} with {parts:?}"), || {
        // Host 2 has neither the sender nor the first receiver, so both are inspected remotely.
        let output = net.cluster.cli(2, &command);
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"));
        assert_ne!(report["verdict"], "reachable", "{output}");
        report["cause"] == cause && parts.iter().all(|part| output.stdout.contains(part))
    });
}

#[test]
fn explain_names_the_option_the_hosts_the_members_and_the_policy() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let net = Net::start(&underlay, &etcd, "-o encrypted");
    let endpoints = net.cluster.json(0, "network inspect net")[0]["endpoints"].clone();
    let sender = endpoints.as_array().unwrap().iter().find(|endpoint| endpoint["host_name"] == "h0").unwrap();
    let expect = |destination: &str, cause: &str, parts: &[&str]| {
        await_report(&net, sender["name"].as_str().unwrap(), destination, cause, parts);
    };
    let enable = "`trunkline network update net -o multicast=true`";
    expect("239.1.1.1:5000", "wrong_route", &[enable]);
    expect("10.9.0.255:5000", "isolated", &[enable]);

    advice::follow(&net.cluster.daemons[0], enable);
    expect("239.1.1.1:5000", "not_listening", &["No other container"]);
    for broadcast in ["255.255.255.255", "10.9.0.255", "224.0.0.251"] {
        let _receiver = net.join(1, broadcast);
        expect(&format!("{broadcast}:5000"), "not_probed", &["flood list sends copies to h1, h2\"", "1 of 1"]);
    }
    let members = GROUPS.map(|group| net.join(1, group));
    for destination in ["239.1.1.1:5000", "[ff05::9]:5000"] {
        expect(destination, "not_probed", &["(MDB) sends copies to h1\"", "has joined", "1 of 1"]);
    }
    net.assert_delivers(GROUPS[0], &members[0]);

    // Without its report, no host learns about this member.
    let rules = "add table ip t; add chain ip t c { type filter hook output priority 0; }; \
                 add rule ip t c ip protocol igmp drop";
    net.containers[2].run("nft", [rules]).unwrap();
    let _silent = [GROUPS[0], "239.2.2.2"].map(|group| net.join(2, group));
    expect("239.2.2.2:5000", "fdb_missing", &["h0 sends no copy to h2"]);
    expect("239.1.1.1:5000", "not_probed", &["h0 sends no copy to h2", "1 of 2"]);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    net.cluster.ok(0, &format!("policy apply -f {}", file.path().display()));
    expect("[ff05::9]:5000", "policy_drop", &["guard, ingress rule 1"]);
}
