//! Every command that takes a container accepts the same names.

use testkit::{DnsServer, until};

use crate::fixtures::cluster::{Cluster, Underlay};

/// Starts the container `name` on `host`, with an alias like the one that Compose gives a service.
fn start(cluster: &Cluster<'_>, host: usize, name: &str, service: &str, address: &str) -> String {
    cluster.ok(host, &format!("run -d --net net --name {name} --network-alias {service} --ip {address} sleep 3600"))
}

#[test]
fn commands_accept_the_same_names_and_prefer_the_local_container() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    start(&cluster, 1, "shop-db-2", "db", "10.9.0.21");
    let id = start(&cluster, 0, "shop-db-1", "db", "10.9.0.20");
    cluster.converge("net", 4);
    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: open}, \
                  spec: {containerSelector: {matchNames: [shop-db-1]}, ingress: [{}]}}";
    let applied = cluster.daemons[0].shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap();
    assert!(applied.success(), "{applied}");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.8.0.0/24 other");

    for name in ["shop-db-1", "db", "db.net", "10.9.0.20", &id[..12]] {
        for (command, expected) in [
            ("explain -v NAME 10.9.0.10", "shop-db-1 on h0"),
            ("capture --duration 1s -w /dev/null NAME", "Capturing on shop-db-1 "),
            ("stats --no-stream NAME", "shop-db-1"),
            ("exec NAME ip address", "10.9.0.20/24"),
            ("policy ls --filter container=NAME", "open"),
            ("endpoint update --ready NAME", name),
            ("logs NAME", ""),
            ("network connect other NAME", ""),
            ("network disconnect other shop-db-1", ""),
        ] {
            let output = cluster.cli(0, &command.replace("NAME", name));
            let text = format!("{}{}", output.stdout, output.stderr);
            assert!(output.success(), "{output}");
            assert!(text.contains(expected), "{output}");
            assert!(!text.contains("shop-db-2"), "{output}");
        }
    }
    // A destination's name counts only if the source can resolve it, which takes the DNS server.
    let _dns = DnsServer::start(&cluster.daemons[0], &[]).unwrap();
    cluster.ok(0, "run -d --net net --name client --ip 10.9.0.30 sleep 3600");
    until!(cluster.cli(0, "exec client getent hosts shop-db-2").success());
    for name in ["shop-db-1", "10.9.0.20", &id[..12]] {
        let text = cluster.ok(0, &format!("explain -v client {name}"));
        assert!(text.contains("shop-db-1 on h0") && !text.contains("shop-db-2"), "{text}");
    }
    // As a destination, a shared name stands for all of its containers, as it does in DNS.
    for name in ["db", "db.net"] {
        let text = cluster.ok(0, &format!("explain client {name}"));
        assert!(text.contains("shop-db-1 on h0: reachable") && text.contains("shop-db-2 on h1: reachable"), "{text}");
    }
    cluster.assert_fails(0, "exec c1 true", &["c1 is on host h1"]);

    start(&cluster, 0, "shop-db-3", "db", "10.9.0.22");
    for command in [
        "explain db c0",
        "capture db",
        "exec db true",
        "logs db",
        "stop db",
        "rm -f db",
        "endpoint update --ready db",
        "network connect other db",
        "network disconnect net db",
    ] {
        let output = cluster.cli(0, command);
        let parts = ["db matches several containers", "(shop-db-1.net on h0)", "(shop-db-3.net on h0)"];
        assert!(!output.success(), "{output}");
        assert!(parts.iter().all(|part| output.stderr.contains(part)), "{output}");
    }
    assert_eq!(cluster.ok(0, "stats --no-stream db").matches("shop-db-").count(), 2);

    // A short ID is enough to inspect a container, but not to remove it.
    assert!(cluster.ok(0, &format!("stats --no-stream {}", &id[..8])).contains("shop-db-1"));
    cluster.assert_fails(0, &format!("rm -f {}", &id[..8]), &["not found"]);
    cluster.ok(0, "rm -f 10.9.0.22");
    cluster.ok(0, "network disconnect net db");
    cluster.assert_fails(0, "network disconnect net db", &["[endpoint_remote]", "shop-db-2"]);
}
