//! Tests the limits on an attacker with write access to the shared store. They can disrupt networks, but forged records
//! must not change links, addresses or routes in a host or container namespace.

use kernel::{Kernel, Netns};
use model::ErrorCode;
use serde_json::{Value, json};
use store::Txn;
use testkit::until;

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::{path, spec};

/// Describes every link in the host namespace, including its addresses and routes.
fn host_snapshot(host: &TestHost) -> Vec<String> {
    let observed = host.kernel.observe(&Netns::Host, None).unwrap();
    let mut links: Vec<String> =
        observed.iter().map(|l| format!("{:?} {:?} {:?}", l.info, l.addresses, l.routes)).collect();
    links.sort();
    links
}

/// Returns the store key and record of the network called `name`.
fn network(cluster: &Cluster, name: &str) -> (String, Value) {
    let entries = cluster.server.store().list("network/").unwrap().0;
    let read = |e: store::Entry| (e.key, serde_json::from_slice::<Value>(&e.value).unwrap());
    entries.into_iter().map(read).find(|(_, record)| record["name"] == name).unwrap()
}

fn write(cluster: &Cluster, records: &[(String, Value)]) {
    let value = |value: &Value| serde_json::to_vec(value).unwrap();
    let txn = records.iter().fold(Txn::new(), |txn, (key, record)| txn.put(key.clone(), value(record)));
    cluster.server.store().commit(txn).unwrap();
    cluster.await_sync();
}

fn delete(cluster: &Cluster, keys: &[&String]) {
    let txn = keys.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str()));
    cluster.server.store().commit(txn).unwrap();
    cluster.await_sync();
}

/// Creates two hosts with one endpoint each on the overlay `n`. The first also has an endpoint on `lan`, a macvlan
/// network with host access and a managed VLAN parent.
fn victims() -> Cluster {
    let (cluster, _) = Cluster::with_two_endpoints();
    let options = [("parent", "eth0.5"), ("host_access", "true")];
    cluster.hosts[0].engine().create_network(&spec("macvlan", "lan", &["192.168.5.0/24"], &options)).unwrap();
    cluster.await_network("lan");
    cluster.hosts[0].attach("lan", "l0").unwrap();
    cluster
}

#[test]
fn forged_local_endpoint_is_not_created() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let bystander = a.sandbox("bystander");
    let local = a.local_endpoints().into_iter().find(|e| e.network == "n").unwrap();
    let (key, record) = cluster
        .server
        .store()
        .list("endpoint/")
        .unwrap()
        .0
        .into_iter()
        .map(|e| (e.key, serde_json::from_slice::<Value>(&e.value).unwrap()))
        .find(|(_, record)| record["id"] == local.id.as_str())
        .unwrap();
    assert_eq!(record["attachment"]["path"], "", "namespace paths must not be in the shared store");
    let host_namespace = a.kernel.namespace(std::path::Path::new("/proc/thread-self/ns/net")).unwrap();
    let before = host_snapshot(a);
    let mut forged = Vec::new();
    for (n, (at, namespace)) in [
        ("/proc/self/ns/net".into(), &host_namespace),
        (path("bystander"), &bystander.id),
        (path("c0"), &local.namespace),
    ]
    .into_iter()
    .enumerate()
    {
        let id = format!("{n}").repeat(64);
        let mut record = record.clone();
        record["id"] = json!(id);
        record["name"] = json!(format!("forged{n}"));
        record["ep_iface"] = json!({"addr": format!("10.9.0.{}/24", 100 + n), "mac": format!("02:42:0a:09:00:0{n}")});
        record["routes"] = json!([{"destination": "198.51.100.0/24", "gateway": "10.9.0.1"}]);
        record["attachment"] = json!({"path": at, "namespace": namespace});
        forged.push((key.replace(local.id.as_str(), &id), record));
    }
    write(&cluster, &forged);
    for _ in 0..2 {
        a.restart();
        a.engine().gc(true).unwrap();
        assert_eq!(host_snapshot(a), before);
        assert!(a.links_in("bystander").is_empty());
        assert_eq!(a.local_endpoints().len(), 2);
        assert_eq!(a.links_in("c0").len(), 2, "expected the overlay and egress links");
    }
    // Forged records are also ignored when they are reassigned from another host to this one.
    for (_, record) in &mut forged {
        record["host"] = json!("c".repeat(64));
    }
    write(&cluster, &forged);
    for (_, record) in &mut forged {
        record["host"] = json!(local.host);
    }
    write(&cluster, &forged);
    a.restart();
    assert_eq!(host_snapshot(a), before);
    assert!(a.links_in("bystander").is_empty());
    assert!(a.local_endpoints().len() == 2);
}

#[test]
fn forged_host_access_addresses_are_ignored() {
    let cluster = victims();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let before = [host_snapshot(a), host_snapshot(b)];
    let (key, lan) = network(&cluster, "lan");
    let id = lan["id"].as_str().unwrap();
    let access_records: Vec<(String, Value)> = cluster
        .hosts
        .iter()
        .map(|host| {
            let target_host = host.engine().hosts().into_iter().find(|h| h.this).unwrap().id;
            (format!("host-access/{id}/{target_host}/"), json!({"addresses": ["192.168.5.1", "8.8.8.8"]}))
        })
        .collect();
    // Forge host-access records for a, which has an endpoint, and b, which has none. Then forge the parent.
    write(&cluster, &access_records);
    let mut moved = lan;
    moved["parent"] = json!("eth0");
    write(&cluster, &[(key, moved)]);
    for host in [a, b] {
        host.restart();
        host.engine().gc(false).unwrap();
    }
    assert_eq!([host_snapshot(a), host_snapshot(b)], before);
}

/// Link groups and overlay namespace names are derived from the network ID, so an attacker can choose an ID that
/// collides with another network's resources.
#[test]
fn colliding_network_id_does_not_affect_other_networks() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let before = host_snapshot(a);
    let overlay_netns = a.overlay_netns("n").unwrap();
    let peers = a.peers("n");
    let groups: Vec<u32> = a.kernel.host_links().unwrap().iter().map(|l| l.group).filter(|group| *group != 0).collect();
    assert!(groups.len() > 2, "bridge, trunk, host access: {groups:?}");
    let (_, overlay) = network(&cluster, "n");
    let (_, lan) = network(&cluster, "lan");
    let mut forged: Vec<Value> = Vec::new();
    let short = &overlay["id"].as_str().unwrap()[..12];
    forged.push(json!({"id": format!("{short:f<64}"), "of": overlay}));
    for group in groups {
        forged.push(json!({"id": format!("{:08x}{:08x}", forged.len(), group << 1).repeat(4), "of": lan}));
    }
    for (n, forged) in forged.iter().enumerate() {
        let id = forged["id"].as_str().unwrap();
        let mut record = forged["of"].clone();
        record["id"] = json!(id);
        record["name"] = json!(format!("forged{n}"));
        record["vni"] = if record["vni"].is_null() { Value::Null } else { json!(5000 + n) };
        record["subnets"] = json!([{"prefix": format!("10.200.{n}.0/24")}]);
        let key = format!("network/{id}/");
        write(&cluster, &[(key.clone(), record)]);
        if n > 0 {
            // Attaching to the forged network reports the collision.
            let error = a.attach(&format!("forged{n}"), "x").unwrap_err();
            assert_error(&error, ErrorCode::InterfaceConflict, &["group 0"]);
        }
        delete(&cluster, &[&key]);
        until("the network is removed", || !a.has_network(&format!("forged{n}")));
        assert_eq!(host_snapshot(a), before, "{n}");
        assert_eq!((a.overlay_netns("n").as_ref(), a.peers("n")), (Some(&overlay_netns), peers.clone()), "{n}");
    }
}

/// Replaces the unused network `name` with a forged copy that has a new ID, probing disabled, and `change` applied.
fn replace(cluster: &Cluster, name: &str, change: impl Fn(&mut Value)) {
    let (key, mut record) = network(cluster, name);
    delete(cluster, &[&key]);
    until("the network is removed", || cluster.hosts.iter().all(|host| !host.has_network(name)));
    let old = record["id"].as_str().unwrap().to_owned();
    record["id"] = json!(old.chars().rev().collect::<String>());
    record["settings"]["probe"] = json!(false);
    change(&mut record);
    let id = record["id"].as_str().unwrap().to_owned();
    let name_key = format!("network-name/{name}/");
    cluster.server.store().commit(Txn::new().put(name_key, id.as_str())).unwrap();
    write(cluster, &[(format!("network/{id}/"), record)]);
    cluster.await_network(name);
}

fn lan_with_a_router() -> Cluster {
    let cluster = Cluster::new(2);
    for host in &cluster.hosts {
        let destination = "0.0.0.0/0".parse().unwrap();
        let via = Some("192.168.56.1".parse().unwrap());
        host.kernel.add_host_route("eth0", plan::Route::new(destination, via));
    }
    cluster.hosts[0]
        .engine()
        .create_network(&spec("macvlan", "lan", &["192.168.60.0/24"], &[("parent", "eth0")]))
        .unwrap();
    cluster.await_network("lan");
    cluster
}

#[test]
fn forged_network_cannot_redirect_host_traffic() {
    let cluster = lan_with_a_router();
    let before: Vec<_> = cluster.hosts.iter().map(host_snapshot).collect();
    replace(&cluster, "lan", |lan| {
        lan["settings"]["host_access"] = json!(true);
        lan["subnets"] = json!([{"prefix": "203.0.113.8/29"}]);
    });
    for host in &cluster.hosts {
        let error = host.attach("lan", "x").unwrap_err();
        assert_error(&error, ErrorCode::PermissionDenied, &["network lan", "--host-access 203.0.113.8/29"]);
    }
    assert_eq!(cluster.hosts.iter().map(host_snapshot).collect::<Vec<_>>(), before);
    // On its own LAN, the host still avoids addresses in use, even though the forged record disables probing.
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let neighbor: std::net::IpAddr = "192.168.56.4".parse().unwrap();
    a.kernel.add_neighbor(&"eth0".parse().unwrap(), neighbor, "02:00:00:00:00:04".parse().unwrap());
    replace(&cluster, "lan", |lan| {
        lan["settings"]["host_access"] = json!(true);
        lan["subnets"] = json!([{"prefix": "192.168.56.0/28", "aux": {"a": "192.168.56.2", "b": "192.168.56.3"}}]);
    });
    let endpoint = a.attach("lan", "y").unwrap();
    assert_eq!(endpoint.addresses[0].addr().to_string(), "192.168.56.5", "the router uses .1 and the neighbor .4");
}

#[test]
fn forged_passthru_network_cannot_take_host_nic() {
    let cluster = lan_with_a_router();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    for host in [a, b] {
        host.kernel.add_physical("eth1");
    }
    let before = [host_snapshot(a), host_snapshot(b)];
    let passthru = |lan: &mut Value| lan["settings"]["driver"]["mode"] = json!("passthru");
    replace(&cluster, "lan", passthru);
    for host in [a, b] {
        let error = host.attach("lan", "x").unwrap_err();
        assert_error(&error, ErrorCode::ParentInUse, &["network lan", "eth0", "another host"]);
        assert!(host.links_in("x").is_empty());
    }
    assert_eq!([host_snapshot(a), host_snapshot(b)], before);
    // Passthru is allowed on a NIC that has no host address.
    replace(&cluster, "lan", |lan| (lan["parent"], lan["options"]["parent"]) = (json!("eth1"), json!("eth1")));
    b.attach("lan", "y").unwrap();
}

#[test]
fn forged_records_cannot_block_well_known_ports() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let (_, overlay) = network(&cluster, "n");
    let forged = [(80, "1"), (5000, "2")].map(|(port, digit)| {
        let id = digit.repeat(64);
        let mut record = overlay.clone();
        record["id"] = json!(id);
        record["name"] = json!(format!("forged{port}"));
        record["vni"] = json!(port);
        record["settings"]["driver"]["port"] = json!(port);
        record["subnets"] = json!([{"prefix": format!("10.200.{digit}.0/24")}]);
        (format!("network/{id}/"), record)
    });
    let id = "3".repeat(64);
    let host = json!({"id": id, "name": "forged", "vtep": "192.168.56.99", "gossip": "192.168.56.99:443",
        "underlay_mtu": 1500, "version": "1", "registered": 0});
    write(&cluster, &[(format!("host/{id}/"), host)]);
    write(&cluster, &forged);
    let rules = || a.kernel.host_rules("trunkline-egress").unwrap();
    until!("the egress rules are updated", rules().contains("5000"));
    assert!(rules().contains("dport { 4789, 5000 } reject"), "{}", rules());
}

/// Root authorizes host access either by creating the network on that host or by giving the host an address in the
/// subnet.
#[test]
fn root_can_authorize_host_access() {
    let cluster = lan_with_a_router();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let options = [("parent", "eth0"), ("host_access", "true")];
    a.engine().create_network(&spec("macvlan", "own", &["192.168.5.0/24"], &options)).unwrap();
    cluster.await_network("own");
    a.restart();
    a.attach("own", "x").unwrap();
    assert!(b.attach("own", "y").is_err());
    b.kernel.add_host_address("eth0", "192.168.5.12/24".parse().unwrap());
    b.attach("own", "y").unwrap();
}

#[test]
fn endpoints_survive_conflicting_and_malformed_records() {
    let cluster = victims();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let (_, overlay) = network(&cluster, "n");
    // This ID sorts before the ID of the legitimate network.
    let id = "0".repeat(64);
    let mut rival = overlay;
    rival["id"] = json!(id);
    write(&cluster, &[(format!("network/{id}/"), rival)]);
    let text = "\u{1b}]0;owned\u{7}".to_owned();
    let target_host = a.engine().hosts().into_iter().find(|h| !h.this).unwrap();
    let host = json!({"id": target_host.id, "name": text, "vtep": "192.168.56.12", "gossip": null,
        "underlay_mtu": 4_000_000_000_u32, "version": text, "registered": 0});
    write(
        &cluster,
        &[
            (format!("known-host/{}/", target_host.id), host.clone()),
            (format!("host/{}/", target_host.id), host),
            (format!("network/{}/", "9".repeat(64)), json!({"x": "y".repeat(200_000)})),
            (format!("endpoint/{id}/{}/", "8".repeat(64)), json!([])),
            (format!("claim/{}/", "x".repeat(480)), json!(0)),
        ],
    );
    assert!(a.engine().hosts().iter().all(|h| !h.name.contains('\u{1b}') && !h.version.contains('\u{1b}')));
    let d1 = b.attach("n", "d1").unwrap();
    until("the cached snapshot includes d1", || {
        a.local.list("cache/endpoint/").unwrap().0.iter().any(|e| e.key.contains(d1.id.as_str()))
    });
    let deleted = a.kernel.counts().links_deleted;
    for offline in [false, true] {
        if offline {
            a.connection.set(crate::fixture::cluster::Condition::Disconnected);
        }
        a.restart();
        assert_eq!(a.local_endpoints().len(), 2);
        assert!(a.has_peer("n", &d1));
        assert!(a.links_in("c0").len() == 2);
    }
    assert_eq!(a.kernel.counts().links_deleted, deleted);
}

/// The first start in a cluster adopts only the standalone records whose links exist, and creates no links.
#[test]
fn standalone_records_are_adopted_only_if_links_exist() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let bystander = a.sandbox("bystander");
    let local = a.local_endpoints();
    let before = host_snapshot(a);
    a.stop();
    let records = a.local.list("cache/endpoint/").unwrap().0.into_iter().filter(|e| {
        let record: Value = serde_json::from_slice(&e.value).unwrap();
        local.iter().any(|local| record["id"] == local.id.as_str())
    });
    let records: Vec<store::Entry> = records.collect();
    assert_eq!(records.len(), 2);
    let txn = Txn::new().delete("cache-complete/");
    let txn = records
        .iter()
        .fold(txn, |txn, e| txn.delete(e.key.clone()).put(e.key.trim_start_matches("cache/"), e.value.clone()));
    // Plant a record in both stores for an endpoint that never had a link.
    let mut planted: Value = serde_json::from_slice(&records[0].value).unwrap();
    let id = "5".repeat(64);
    let network = planted["network"].as_str().unwrap().to_owned();
    planted["id"] = json!(id);
    planted["name"] = json!("planted");
    planted["ep_iface"] = json!({"addr": "10.9.0.77/24", "mac": "02:42:0a:09:00:4d"});
    planted["attachment"] = json!({"path": bystander.path, "namespace": bystander.id});
    let key = format!("endpoint/{network}/{id}/");
    let value = serde_json::to_vec(&planted).unwrap();
    a.local.commit(txn.put(key.clone(), value.clone())).unwrap();
    cluster.server.store().commit(Txn::new().put(key, value)).unwrap();
    for _ in 0..2 {
        a.start();
        assert_eq!(
            a.local_endpoints().iter().map(|e| &e.id).collect::<Vec<_>>(),
            local.iter().map(|e| &e.id).collect::<Vec<_>>()
        );
        assert_eq!(host_snapshot(a), before);
        assert!(a.links_in("bystander").is_empty());
        assert!(a.links_in("c0").len() == 2);
        a.stop();
    }
}
