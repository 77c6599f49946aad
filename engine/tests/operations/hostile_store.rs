//! Whoever can write to the shared store can deny networks. He can't reach beyond them: no host makes, changes or
//! removes a link, an address or a route in its own namespace, or in a container's, because of what he writes.

use crate::assert_error;
use crate::rig::cluster::{Cluster, Member};
use crate::rig::{path, spec};
use kernel::{Kernel, Place};
use lab::until;
use model::ErrorCode;
use serde_json::{Value, json};
use store::Txn;

/// What a host has in its own namespace: each link with its group, parent and addresses.
fn host_picture(host: &Member) -> Vec<String> {
    let seen = host.kernel.observe(&Place::Host, None).unwrap();
    let mut links: Vec<String> =
        seen.iter().map(|l| format!("{:?} {:?} {:?}", l.info, l.addresses, l.routes)).collect();
    links.sort();
    links
}

/// The record of the only network of this name, and its key.
fn network(cluster: &Cluster, name: &str) -> (String, Value) {
    let entries = cluster.server.now().list("network/").unwrap().0;
    let read = |e: store::Entry| (e.key, serde_json::from_slice::<Value>(&e.value).unwrap());
    entries.into_iter().map(read).find(|(_, record)| record["name"] == name).unwrap()
}

fn write(cluster: &Cluster, records: &[(String, Value)]) {
    let value = |value: &Value| serde_json::to_vec(value).unwrap();
    let txn = records.iter().fold(Txn::new(), |txn, (key, record)| txn.put(key.clone(), value(record)));
    cluster.server.now().commit(txn).unwrap();
    cluster.await_followers();
}

fn delete(cluster: &Cluster, keys: &[&String]) {
    let txn = keys.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str()));
    cluster.server.now().commit(txn).unwrap();
    cluster.await_followers();
}

/// An overlay `n` with an endpoint on each of two hosts, and `lan` with host access and a provisioned parent on the
/// first.
fn victims() -> Cluster {
    let (cluster, _) = Cluster::with_n();
    let options = [("parent", "eth0.5"), ("host_access", "true")];
    cluster.hosts[0].engine().create_network(&spec("macvlan", "lan", &["192.168.5.0/24"], &options)).unwrap();
    cluster.await_network("lan");
    cluster.hosts[0].attach("lan", "l0").unwrap();
    cluster
}

#[test]
fn an_endpoint_that_is_said_to_be_a_hosts_own_is_not_made() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let bystander = a.sandbox("bystander");
    let own = a.own().into_iter().find(|e| e.network == "n").unwrap();
    let (key, record) = cluster
        .server
        .now()
        .list("endpoint/")
        .unwrap()
        .0
        .into_iter()
        .map(|e| (e.key, serde_json::from_slice::<Value>(&e.value).unwrap()))
        .find(|(_, record)| record["id"] == own.id.as_str())
        .unwrap();
    assert_eq!(record["attachment"]["path"], "", "where a link is, is nobody else's business");
    let host_namespace = a.kernel.namespace(std::path::Path::new("/proc/thread-self/ns/net")).unwrap();
    let before = host_picture(a);
    let mut forged = Vec::new();
    for (n, (at, namespace)) in [
        ("/proc/self/ns/net".into(), &host_namespace),
        (path("bystander"), &bystander.id),
        (path("c0"), &own.namespace),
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
        forged.push((key.replace(own.id.as_str(), &id), record));
    }
    write(&cluster, &forged);
    for _ in 0..2 {
        a.restart();
        a.engine().gc(true).unwrap();
        assert_eq!(host_picture(a), before);
        assert!(a.links_in("bystander").is_empty());
        assert_eq!(a.own().len(), 2);
        assert_eq!(a.links_in("c0").len(), 2, "its link and the way out");
    }
    // Nor if it was another host's before.
    for (_, record) in &mut forged {
        record["host"] = json!("c".repeat(64));
    }
    write(&cluster, &forged);
    for (_, record) in &mut forged {
        record["host"] = json!(own.host);
    }
    write(&cluster, &forged);
    a.restart();
    assert_eq!(host_picture(a), before);
    assert!(a.links_in("bystander").is_empty() && a.own().len() == 2);
}

#[test]
fn a_host_takes_no_address_that_it_did_not_choose() {
    let cluster = victims();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let before = [host_picture(a), host_picture(b)];
    let (key, lan) = network(&cluster, "lan");
    let id = lan["id"].as_str().unwrap();
    let shims: Vec<(String, Value)> = cluster
        .hosts
        .iter()
        .map(|host| {
            let me = host.engine().hosts().into_iter().find(|h| h.this).unwrap().id;
            (format!("shim/{id}/{me}/"), json!({"schema": 1, "addresses": ["192.168.5.1", "8.8.8.8"]}))
        })
        .collect();
    // The one has an endpoint there, the other has not. And the parent is said to be another one.
    write(&cluster, &shims);
    let mut moved = lan;
    moved["parent"] = json!("eth0");
    write(&cluster, &[(key, moved)]);
    for host in [a, b] {
        host.restart();
        host.engine().gc(false).unwrap();
    }
    assert_eq!([host_picture(a), host_picture(b)], before);
}

/// Links are found by marks out of an identifier, and overlays' namespaces have names out of it: whoever makes a
/// network can choose them to be another's.
#[test]
fn a_network_with_a_chosen_identifier_comes_and_goes_without_a_trace() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let (before, seat, peers) = (host_picture(a), a.seat("n").unwrap(), a.peers("n"));
    let groups: Vec<u32> = a.kernel.host_links().unwrap().iter().map(|l| l.group).filter(|group| *group != 0).collect();
    assert!(groups.len() > 2, "bridge, trunk, shim: {groups:?}");
    let (_, over) = network(&cluster, "n");
    let (_, lan) = network(&cluster, "lan");
    let mut forged: Vec<Value> = Vec::new();
    let short = &over["id"].as_str().unwrap()[..12];
    forged.push(json!({"id": format!("{short:f<64}"), "of": over}));
    for group in groups {
        forged.push(json!({"id": format!("{:08x}{:08x}", forged.len(), group << 1).repeat(4), "of": lan}));
    }
    for (n, forged) in forged.iter().enumerate() {
        let (id, mut record) = (forged["id"].as_str().unwrap(), forged["of"].clone());
        record["id"] = json!(id);
        record["name"] = json!(format!("forged{n}"));
        record["vni"] = if record["vni"].is_null() { Value::Null } else { json!(5000 + n) };
        record["subnets"] = json!([{"prefix": format!("10.200.{n}.0/24")}]);
        let key = format!("network/{id}/");
        write(&cluster, &[(key.clone(), record)]);
        if n > 0 {
            // Who attaches to it is told.
            let error = a.attach(&format!("forged{n}"), "x").unwrap_err();
            assert_error(&error, ErrorCode::InterfaceConflict, &["group 0"]);
        }
        delete(&cluster, &[&key]);
        until("it is gone", || !a.knows(&format!("forged{n}")));
        assert_eq!(host_picture(a), before, "{n}");
        assert_eq!((a.seat("n").as_ref(), a.peers("n")), (Some(&seat), peers.clone()), "{n}");
    }
}

/// Puts another network in the place of one that nobody uses.
fn replace(cluster: &Cluster, name: &str, change: impl Fn(&mut Value)) {
    let (key, mut record) = network(cluster, name);
    delete(cluster, &[&key]);
    until("it is gone", || cluster.hosts.iter().all(|host| !host.knows(name)));
    let old = record["id"].as_str().unwrap().to_owned();
    record["id"] = json!(old.chars().rev().collect::<String>());
    record["settings"]["probe"] = json!(false);
    change(&mut record);
    let id = record["id"].as_str().unwrap().to_owned();
    let name_key = format!("network-name/{name}/");
    cluster.server.now().commit(Txn::new().put(name_key, id.as_str())).unwrap();
    write(cluster, &[(format!("network/{id}/"), record)]);
    cluster.await_network(name);
}

fn lan_with_a_router() -> Cluster {
    let cluster = Cluster::new(2);
    for host in &cluster.hosts {
        let destination = "0.0.0.0/0".parse().unwrap();
        let via = Some("192.168.56.1".parse().unwrap());
        host.kernel.add_host_route("eth0", plan::Route { destination, via, source: None, metric: None });
    }
    cluster.hosts[0]
        .engine()
        .create_network(&spec("macvlan", "lan", &["192.168.60.0/24"], &[("parent", "eth0")]))
        .unwrap();
    cluster.await_network("lan");
    cluster
}

#[test]
fn a_network_in_anothers_place_leads_no_packets_of_the_host_to_containers() {
    let cluster = lan_with_a_router();
    let before: Vec<_> = cluster.hosts.iter().map(host_picture).collect();
    replace(&cluster, "lan", |lan| {
        lan["settings"]["host_access"] = json!(true);
        lan["subnets"] = json!([{"prefix": "203.0.113.8/29"}]);
    });
    for host in &cluster.hosts {
        let error = host.attach("lan", "x").unwrap_err();
        assert_error(&error, ErrorCode::PermissionDenied, &["network lan", "--host-access 203.0.113.8/29"]);
    }
    assert_eq!(cluster.hosts.iter().map(host_picture).collect::<Vec<_>>(), before);
    // On its own LAN the host takes nobody's address, though the network says that nobody is to be asked.
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let neighbour: std::net::IpAddr = "192.168.56.4".parse().unwrap();
    a.kernel.add_neighbour(&"eth0".parse().unwrap(), neighbour, "02:00:00:00:00:04".parse().unwrap());
    replace(&cluster, "lan", |lan| {
        lan["settings"]["host_access"] = json!(true);
        lan["subnets"] = json!([{"prefix": "192.168.56.0/28", "aux": {"a": "192.168.56.2", "b": "192.168.56.3"}}]);
    });
    let endpoint = a.attach("lan", "y").unwrap();
    let taken = [endpoint.addresses[0].addr(), a.engine().network("lan").unwrap().host_addresses[0]];
    assert_eq!(taken.map(|a| a.to_string()), ["192.168.56.5", "192.168.56.6"], "the router has 1, the neighbour 4");
}

#[test]
fn a_network_in_anothers_place_does_not_take_the_hosts_card() {
    let cluster = lan_with_a_router();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    for host in [a, b] {
        host.kernel.add_physical("eth1");
    }
    let before = [host_picture(a), host_picture(b)];
    let passthru = |lan: &mut Value| lan["settings"]["driver"]["mode"] = json!("passthru");
    replace(&cluster, "lan", passthru);
    for host in [a, b] {
        let error = host.attach("lan", "x").unwrap_err();
        assert_error(&error, ErrorCode::ParentInUse, &["network lan", "eth0", "another host"]);
        assert!(host.links_in("x").is_empty());
    }
    assert_eq!([host_picture(a), host_picture(b)], before);
    // A card that the host has no address on is there for it.
    replace(&cluster, "lan", |lan| lan["parent"] = json!("eth1"));
    b.attach("lan", "y").unwrap();
}

#[test]
fn records_close_no_well_known_port_for_containers() {
    let cluster = victims();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let (_, over) = network(&cluster, "n");
    let forged = [(80, "1"), (5000, "2")].map(|(port, digit)| {
        let (id, mut record) = (digit.repeat(64), over.clone());
        record["id"] = json!(id);
        record["name"] = json!(format!("forged{port}"));
        record["vni"] = json!(port);
        record["settings"]["driver"]["port"] = json!(port);
        record["subnets"] = json!([{"prefix": format!("10.200.{digit}.0/24")}]);
        (format!("network/{id}/"), record)
    });
    let id = "3".repeat(64);
    let host = json!({"schema": 1, "id": id, "name": "forged", "vtep": "192.168.56.99", "gossip": "192.168.56.99:443",
        "underlay_mtu": 1500, "version": "1", "registered": 0});
    write(&cluster, &[(format!("host/{id}/"), host)]);
    write(&cluster, &forged);
    let closed = || a.kernel.masquerades().into_values().next().unwrap().closed_ports;
    until("the rules are renewed", || closed().contains(&5000));
    assert_eq!(closed().into_iter().collect::<Vec<_>>(), [4789, 5000, 7946]);
}

/// Root decides: on the host where he makes a network, and by the addresses that he gives others.
#[test]
fn root_may_give_networks_what_is_the_hosts() {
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
fn what_runs_outlives_a_network_that_wants_its_subnet_and_records_that_nobody_can_read() {
    let cluster = victims();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let (_, over) = network(&cluster, "n");
    // It sorts before the true one.
    let id = "0".repeat(64);
    let mut rival = over;
    rival["id"] = json!(id);
    write(&cluster, &[(format!("network/{id}/"), rival)]);
    let text = "\u{1b}]0;owned\u{7}".to_owned();
    let me = a.engine().hosts().into_iter().find(|h| !h.this).unwrap();
    let host = json!({"schema": 1, "id": me.id, "name": text, "vtep": "192.168.56.12", "gossip": null,
        "underlay_mtu": 4_000_000_000_u32, "version": text, "registered": 0});
    write(
        &cluster,
        &[
            (format!("known-host/{}/", me.id), host.clone()),
            (format!("host/{}/", me.id), host),
            (format!("network/{}/", "9".repeat(64)), json!({"x": "y".repeat(200_000)})),
            (format!("endpoint/{id}/{}/", "8".repeat(64)), json!([])),
            (format!("claim/{}/", "x".repeat(480)), json!(0)),
        ],
    );
    assert!(a.engine().hosts().iter().all(|h| !h.name.contains('\u{1b}') && !h.version.contains('\u{1b}')));
    let d1 = b.attach("n", "d1").unwrap();
    until("the last view goes on", || {
        a.local.list("view/endpoint/").unwrap().0.iter().any(|e| e.key.contains(d1.id.as_str()))
    });
    let deleted = a.kernel.counts().links_deleted;
    for away in [false, true] {
        if away {
            a.line.set(crate::rig::cluster::Condition::Cut);
        }
        a.restart();
        assert_eq!(a.own().len(), 2);
        assert!(a.has_peer("n", &d1) && a.links_in("c0").len() == 2);
    }
    assert_eq!(a.kernel.counts().links_deleted, deleted);
}

/// Earlier versions copied some records of a host's own from the shared store; a host that had a store of its own has
/// its endpoints there. At the first start with this version what runs is taken over, and nothing is made.
#[test]
fn records_of_earlier_versions_count_as_far_as_the_kernel_has_them() {
    for alone in [false, true] {
        let cluster = victims();
        let [a, _] = &cluster.hosts[..] else { unreachable!() };
        let bystander = a.sandbox("bystander");
        let (own, before) = (a.own(), host_picture(a));
        a.stop();
        let records = a.local.list("view/endpoint/").unwrap().0.into_iter().filter(|e| {
            let record: Value = serde_json::from_slice(&e.value).unwrap();
            own.iter().any(|own| record["id"] == own.id.as_str())
        });
        let records: Vec<store::Entry> = records.collect();
        assert_eq!(records.len(), 2);
        let mut txn = Txn::new().delete("view-own/");
        if alone {
            txn = records
                .iter()
                .fold(txn, |txn, e| txn.delete(e.key.clone()).put(e.key.trim_start_matches("view/"), e.value.clone()));
        }
        // One that never had a link, with its record in the shared store, too.
        let mut planted: Value = serde_json::from_slice(&records[0].value).unwrap();
        let (id, network) = ("5".repeat(64), planted["network"].as_str().unwrap().to_owned());
        planted["id"] = json!(id);
        planted["name"] = json!("planted");
        planted["ep_iface"] = json!({"addr": "10.9.0.77/24", "mac": "02:42:0a:09:00:4d"});
        planted["attachment"] = json!({"path": bystander.path, "namespace": bystander.id});
        let (key, value) = (format!("endpoint/{network}/{id}/"), serde_json::to_vec(&planted).unwrap());
        a.local.commit(txn.put(format!("view/{key}"), value.clone())).unwrap();
        cluster.server.now().commit(Txn::new().put(key, value)).unwrap();
        for _ in 0..2 {
            a.start();
            assert_eq!(
                a.own().iter().map(|e| &e.id).collect::<Vec<_>>(),
                own.iter().map(|e| &e.id).collect::<Vec<_>>()
            );
            assert_eq!(host_picture(a), before, "alone {alone}");
            assert!(a.links_in("bystander").is_empty() && a.links_in("c0").len() == 2);
            a.stop();
        }
    }
}
