//! Encryption in a cluster that `cluster init` and `cluster join` create.

use testkit::until;

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::Encrypted;
use crate::fixtures::{advice, managed};

fn is_encrypted(cluster: &Cluster<'_>, host: usize, flags: &str, name: &str) -> bool {
    cluster.ok(host, &format!("network create -d overlay {flags} {name}"));
    cluster.ok(host, "network ls").lines().any(|line| line.contains(name) && line.contains("(encrypted)"))
}

#[test]
fn default_is_set_by_the_cluster_and_not_by_joining_hosts() {
    let underlay = Underlay::new(2);
    let cluster = managed::encrypting(&underlay, &[]);
    cluster.ok(1, "cluster update --encrypted=false");
    cluster.ok(0, "cluster init");
    managed::join(&cluster, 1);
    assert!(is_encrypted(&cluster, 1, "", "first"));
    assert!(!is_encrypted(&cluster, 1, "-o encrypted=false", "second"));
    // Another host must agree to that before it joins the network.
    until!(cluster.cli(0, "network inspect second").success());
    let define = |options: &str| {
        let socket = cluster.daemons[0].socket();
        let spec = r#""name": "second", "driver": "overlay""#;
        let request = format!("-X PUT --json '{{{spec}, \"options\": {options}}}' localhost/v1/networks/second");
        cluster.daemons[0].shell(&format!("curl -s --unix-socket {} {request}", socket.display())).unwrap().stdout
    };
    assert!(define("{}").contains("which this definition lacks"), "{}", define("{}"));
    assert!(define(r#"{"encrypted": "false"}"#).contains(r#""id""#));
    cluster.ok(1, "cluster update --encrypted=false");
    assert!(!is_encrypted(&cluster, 0, "", "third"));
}

#[test]
fn init_says_how_to_turn_encryption_back_on() {
    let underlay = Underlay::new(1);
    let cluster = managed::standalone(&underlay, &[]);
    advice::run(&cluster.daemons[0], &cluster.cli(0, "cluster init").stderr, "--encrypted");
    assert!(is_encrypted(&cluster, 0, "", "first"));
}

#[test]
fn tunnel_carries_over_into_a_cluster_and_drops_a_removed_host() {
    let underlay = Underlay::new(2);
    let cluster = managed::encrypting(&underlay, &[]);
    cluster.ok(0, "cluster update --encrypted");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    let net = Encrypted::with_containers(cluster);
    net.connect(0);
    net.ok(0, "cluster init");
    managed::join(&net, 1);
    assert!(is_encrypted(&net, 1, "", "later"));
    net.connect(1);
    net.wait_for_traffic(0, 1);
    assert_eq!(net.peer_keys(0), [net.public_key(1)]);

    // A managed cluster runs no gossip.
    until!(net.cli(0, "check --peers").success());
    for host in &underlay.hosts {
        let sockets = host.run("ss", ["-Hlntu"]).unwrap().stdout;
        assert!(sockets.contains(":7947 ") && !sockets.contains(":7946 "), "{sockets}");
    }

    // The removal returns once it is in force, and finds nothing left.
    let removal = net.cli(0, "cluster remove --force h1");
    assert!(removal.success(), "{removal}");
    assert!(!removal.stderr.contains("accept"), "{removal}");
    assert!(net.peer_keys(0).is_empty());
}
