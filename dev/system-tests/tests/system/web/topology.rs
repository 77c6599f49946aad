//! `GET /v1/topology` on a cluster, while hosts and the store fail.

use serde_json::{Value, json};
use testkit::{StoreServer, TestDaemon, until, until_eq};

use super::{bearer, request};
use crate::fixtures::cluster::{Cluster, Underlay};

fn fresh(daemon: &TestDaemon<'_>) -> Value {
    request(daemon, "trunkline.sock", "/v1/topology", &[]).json()
}

/// Returns one field of each element of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

/// Returns the element of a list that has the given name, or null.
fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|item| item["name"] == name).unwrap_or(&Value::Null)
}

#[test]
fn topology_follows_the_cluster_and_is_partial_without_a_host() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    let token = bearer(&cluster.ok(0, "web token"));
    let poll =
        |cluster: &Cluster<'_>, flags: &[&str]| request(&cluster.daemons[0], "public.sock", "/v1/topology", flags);
    let viewed = |cluster: &Cluster<'_>| poll(cluster, &["-H", &token]).json();
    until!(viewed(&cluster)["partial"] == false);
    until!({
        let etag = format!("If-None-Match: {}", poll(&cluster, &["-H", &token]).header("etag"));
        poll(&cluster, &["-H", &token, "-H", &etag]).status == 304
    });

    // h0 does not use this network, so it receives no updates about it from the store.
    cluster.ok(1, "network create --subnet 10.1.0.0/24 --gateway 10.1.0.1 -o parent=eth0 -o host_access=true lan");
    cluster.ok(1, "run -d --name db --net lan --ip 10.1.0.9 sleep 3600");
    until!(column(&viewed(&cluster)["endpoints"], "name") == json!(["c0", "c1", "db"]));
    until!(column(&poll(&cluster, &[]).json()["endpoints"], "name") == json!(["c0", "c1", "db"]));
    let topology =
        testkit::wait_for("all hosts", || Some(fresh(&cluster.daemons[0])).filter(|t| t["partial"] == false));
    let h1 = named(&topology["hosts"], "h1");
    let lan = named(&topology["networks"], "lan");
    assert_eq!(column(&topology["services"], "host"), json!([h1["id"]]));
    assert_eq!(named(&h1["interfaces"], "eth0")["underlay"], true, "{h1}");
    assert_eq!(lan["hosts"], json!([{"host": h1["id"], "interface": "eth0", "multicast": null}]));
    assert_eq!(lan["subnets"][0]["in_use"], 5, "{lan}");
    assert_eq!(column(&lan["subnets"][0]["reserved"], "purpose"), json!(["gateway", "host_access"]));
    assert_eq!(named(&topology["endpoints"], "db")["interface"], "eth0");
    assert_eq!(named(&topology["events"], "db")["host"], h1["id"]);

    // Only h1 can detect this, and it emits no event.
    cluster.ok(1, "exec db ip address flush dev eth0");
    until!(named(&viewed(&cluster)["endpoints"], "db")["findings"][0]["reported_by"] == json!([h1["id"]]));

    underlay.connect(1, false);
    let is_from_store = |topology: Value| {
        let has_reason = named(&topology["hosts"], "h1")["unavailable"].is_string();
        topology["partial"] == true && has_reason && named(&topology["endpoints"], "db")["host"] == h1["id"]
    };
    until!(is_from_store(fresh(&cluster.daemons[0])) && is_from_store(viewed(&cluster)));
    let public = poll(&cluster, &[]).json();
    assert_eq!(column(&public["hosts"], "unavailable"), json!([null, null]), "other hosts are not queried");
    assert_eq!(public["services"], json!([]));
    assert_eq!((&public["store"]["name"], column(&public["hosts"], "address")), (&json!("etcd"), json!([null, null])));
    assert!(public["networks"].as_array().unwrap().iter().all(|network| network["vni"].is_null()), "{public}");

    underlay.connect(1, true);
    cluster.daemons[1].restart().unwrap();
    until!(viewed(&cluster)["partial"] == false);
    underlay.store.set_down("eth0").unwrap();
    until!({
        let topology = viewed(&cluster);
        topology["store"]["state"]["state"] == "unreachable"
            && topology["store"]["findings"][0]["code"] == "store_unreachable"
            && column(&topology["endpoints"], "name") == json!(["c0", "c1", "db"])
    });
}

#[test]
fn address_of_a_stopped_container_is_not_free() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let subnet = || named(&fresh(&cluster.daemons[0])["networks"], "lan")["subnets"][0].clone();

    // No other host uses this network and counts the claim.
    cluster.ok(0, "network create --subnet 10.1.0.0/24 --gateway 10.1.0.1 -o parent=eth0 lan");
    cluster.ok(0, "run -d --name db --net lan sleep 3600");
    until!(subnet()["available"] == 252);
    cluster.ok(0, "stop db");
    until!(column(&subnet()["reserved"], "purpose") == json!(["gateway", "stopped"]));
    assert_eq!(subnet()["available"], 252);
}

#[test]
fn silent_host_keeps_its_containers_while_the_store_is_slow_or_down() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let token = bearer(&cluster.ok(0, "web token"));
    let poll = |flags: &[&str]| request(&cluster.daemons[0], "public.sock", "/v1/topology", flags).json();
    let names = |topology: &Value| column(&topology["endpoints"], "name");
    let all = json!(["c0", "c1", "db"]);

    // h0 does not watch this network, so only h1 and the store know its containers.
    cluster.ok(1, "network create --subnet 10.1.0.0/24 -o parent=eth0 lan");
    cluster.ok(1, "run -d --name db --net lan sleep 3600");
    until!(names(&poll(&["-H", &token])) == all && names(&poll(&[])) == all);

    etcd.members[0].pause().unwrap();
    underlay.connect(1, false);
    until!({
        let topology = poll(&["-H", &token]);
        assert_eq!(names(&topology), all, "{topology}");
        topology["partial"] == true && topology["store"]["state"]["state"] == "unreachable"
    });
    assert_eq!(names(&poll(&[])), all);

    underlay.connect(1, true);
    etcd.members[0].resume().unwrap();
    until!(cluster.cli(1, "rm -f db").success());
    until!(names(&poll(&["-H", &token])) == json!(["c0", "c1"]) && names(&poll(&[])) == json!(["c0", "c1"]));
}

#[test]
fn every_host_prints_only_the_urls_that_have_a_listener() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(1, "network create --subnet 10.1.0.0/24 -o parent=eth0 lan");
    let ports = "-p 3000:3000 -p 5000:5000 -p 8096:8096";
    cluster.ok(1, &format!("run -d --name nas --net lan --ip 10.1.0.9 {ports} busybox httpd -f -p 5000"));

    // The table and the tree each have the URL.
    for host in [0, 1] {
        until_eq("the URLs", &vec!["http://10.1.0.9:5000".to_owned(); 2], || {
            let status = cluster.ok(host, "status --all");
            Vec::from_iter(status.split_whitespace().filter(|word| word.starts_with("http://10.1.")).map(String::from))
        });
    }
}
