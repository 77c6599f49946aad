//! What the commands say about a voter that runs, but that a firewall separates from the others.

use testkit::{Host, until};

use crate::fixtures::cluster::Underlay;
use crate::fixtures::host::unwrapped;
use crate::fixtures::managed::{self, roles};

const REDUNDANT: &str = "survives the loss of any one host";

fn close_ports(host: &Host, ports: &str) {
    let rules = format!("iifname eth0 tcp dport {ports} drop; iifname eth0 tcp sport {ports} drop");
    let table = format!("table ip closed {{ chain input {{ type filter hook input priority -10; {rules}; }}; }}");
    host.run("nft", [table]).unwrap();
}

#[test]
fn voter_counts_only_while_it_takes_part_in_the_quorum() {
    let underlay = Underlay::new(3);
    let cluster = managed::form(&underlay);
    until!(roles(&cluster, 0) == ["h0=voter", "h1=voter", "h2=voter"]);
    until!(cluster.ok(0, "cluster status").contains(REDUNDANT));
    managed::add_net(&cluster);

    close_ports(&underlay.hosts[2], "7949");
    for host in [0, 2] {
        until!(cluster.cli(host, "check").stdout.contains("h2 runs, but is cut off from the leader"));
        assert!(cluster.ok(host, "host ls --filter name=h2").contains(" (store_member_down"));
        let status = unwrapped(&cluster.cli(host, "cluster status").to_string());
        assert!(!status.contains(REDUNDANT), "{status}");
        assert!(status.contains("7947, 7948 and 7949"), "{status}");
    }

    // Without the store, h2 cannot know that no container has an address.
    close_ports(&underlay.hosts[2], "7948");
    until!(cluster.host_status(0, 2) != "alive");
    until!(unwrapped(&cluster.cli(2, "explain c2 10.9.0.99").stdout).contains("h2 has lost the store"));
    for host in [0, 2] {
        let report = cluster.cli(host, "explain c2 10.9.0.99").stdout;
        assert!(report.contains("\nKnown: "), "{report}");
    }

    // The finding ends without another check.
    underlay.hosts[2].run("nft", ["delete table ip closed"]).unwrap();
    until!(!cluster.ok(0, "host ls").contains('('));
    until!(cluster.ok(0, "cluster status").contains(REDUNDANT));
}
