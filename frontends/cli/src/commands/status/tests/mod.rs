mod cluster_services;

use serde_json::{Value, json};

use super::*;

fn id(number: usize) -> String {
    format!("{number:064x}")
}

fn status() -> Status {
    let ready = json!({"state": "ready"});
    let missing = json!({"state": "degraded", "code": "kernel_module_missing", "reason": "not available"});
    let member = |name, address| json!({"name": name, "address": address, "status": "alive", "tags": {}});
    serde_json::from_value(json!({
        "version": "1.0.0", "store": "etcd://10.0.0.5:2379", "store_state": {"state": "reachable", "since": 0},
        "members": [member("h1", "10.0.0.1:7946"), member("agent", "10.0.0.9:7946")],
        "networks": 3, "endpoints": 3, "sandboxes_running": 0, "degraded": [],
        "modules": {"macvlan": ready, "vxlan": ready, "ipvlan": missing},
    }))
    .unwrap()
}

fn finding(code: &str, object: &str, name: &str, problem: &str, reporter: usize) -> Value {
    let hint = format!("fix {code}");
    let reporters = [id(reporter)];
    json!({"code": code, "object": object, "name": name, "problem": problem, "hint": hint, "reported_by": reporters})
}

fn interface(name: &str, vlan: Option<u16>) -> Value {
    json!({"name": name, "kind": "physical", "vlan": vlan, "lower": vlan.map(|_| "eth0"), "up": true, "carrier": true,
        "mtu": 1500, "subnets": [], "underlay": vlan.is_none(), "findings": []})
}

fn host(number: usize) -> Value {
    json!({"id": id(number), "name": format!("h{number}"), "this": number == 1, "state": "alive", "version": "1.0.0",
        "address": format!("10.0.0.{number}"), "interfaces": [interface("eth0", None)], "findings": []})
}

fn network(number: usize, name: &str, prefix: &str, available: u64, hosts: &[(usize, &str)]) -> Value {
    let hosts: Vec<Value> = hosts.iter().map(|(host, name)| json!({"host": id(*host), "interface": name})).collect();
    let subnet = json!({"prefix": prefix, "ranges": [], "in_use": 0, "available": available, "reserved": []});
    json!({"id": id(number), "name": name, "driver": if name == "backend" { "overlay" } else { "macvlan" },
        "encrypted": false, "internal": false, "dhcp": false, "dns_servers": [], "subnets": [subnet], "hosts": hosts,
        "findings": []})
}

fn endpoint(name: &str, host: usize, network: usize, address: &str) -> Value {
    json!({"id": id(0), "name": name, "aliases": [], "network": id(network), "host": id(host), "runtime": "docker",
        "addresses": [address], "published": [], "created": 0, "findings": []})
}

fn topology(hosts: Vec<Value>, networks: Vec<Value>, endpoints: Vec<Value>) -> Value {
    let store = json!({"name": "etcd", "state": {"state": "reachable", "since": 0}, "findings": []});
    json!({"clustered": true, "redacted": false, "partial": false, "store": store, "hosts": hosts,
        "networks": networks, "endpoints": endpoints, "events": []})
}

fn small() -> Value {
    let networks = vec![
        network(1, "backend", "10.9.0.0/24", 251, &[(1, "eth0"), (2, "eth0")]),
        network(2, "iot", "10.20.0.0/29", 4, &[(1, "eth0.20")]),
        network(3, "spare", "fd00::/64", u64::MAX, &[]),
    ];
    let endpoints = [("api", 1, 1, "10.9.0.2/24"), ("camera", 1, 2, "10.20.0.2/29"), ("db", 2, 1, "10.9.0.3/24")];
    let endpoints = endpoints.map(|(name, host, network, address)| endpoint(name, host, network, address));
    let mut all = topology(vec![host(1), host(2)], networks, endpoints.into());
    all["hosts"][0]["interfaces"] = json!([interface("eth0", None), interface("eth0.20", Some(20))]);
    all
}

/// Returns a cluster with one overlay, and `containers` on each of its `hosts`.
fn large(hosts: usize, containers: usize) -> Value {
    let users: Vec<_> = (1..=hosts).map(|host| (host, "eth0")).collect();
    let on = |host| {
        (1..=containers).map(move |n| endpoint(&format!("c{n}"), host, 1, &format!("10.9.{host}.{}/16", n % 256)))
    };
    let networks = vec![network(1, "backend", "10.9.0.0/16", 60_000, &users)];
    topology((1..=hosts).map(host).collect(), networks, (1..=hosts).flat_map(on).collect())
}

fn show(topology: &Value, selection: &Selection) -> String {
    let topology = serde_json::from_str(&topology.to_string()).unwrap();
    let lines = render(&status(), Some(&topology), selection, false, Some(80));
    let text = Terminal { color: false, width: None }.render(&lines);
    assert!(text.lines().all(|line| style::width(line) <= 80), "{text}");
    text
}

#[track_caller]
fn assert_tree(topology: &Value, expected: &str) {
    let text = show(topology, &Selection::default());
    assert!(text == expected, "got:\n{text}");
}

#[test]
fn healthy_cluster() {
    assert_tree(&small(), include_str!("../snapshots/healthy.txt"));
}

#[test]
fn details_need_verbose_unless_they_are_wrong() {
    let summary = |status: &Status, topology: &Value, verbose| {
        let topology = serde_json::from_str(&topology.to_string()).unwrap();
        Terminal { color: false, width: None }.render(&summary::summary(status, Some(&topology), 0, verbose, 80))
    };
    let mut status = status();
    let mut all = small();
    assert_eq!(summary(&status, &all, true), include_str!("../snapshots/verbose.txt"));
    all["networks"][1]["driver"] = json!("ipvlan");
    assert!(summary(&status, &all, false).contains("\nKernel:      ipvlan not available [kernel_module_missing]\n"));
    status.store_state = model::view::StoreState::Unreachable { since: model::Timestamp(0), reason: "refused".into() };
    let text = summary(&status, &small(), false);
    assert!(text.starts_with("Health:      the store is unreachable\nStore:"), "{text}");
    assert!(text.contains("refused"), "{text}");
}

#[test]
fn features_are_shown_where_they_apply() {
    let mut all = small();
    let backend = &mut all["networks"][0];
    (backend["multicast"], backend["bandwidth"]) = (json!(true), json!({"ingress": {"rate": 100_000_000}}));
    (backend["hosts"][0]["multicast"], backend["hosts"][1]["multicast"]) = (json!("mdb"), json!("flood"));
    backend["subnets"][0]["reserved"] = json!([
        {"address": "10.9.0.50", "purpose": "host_access", "host": id(2)},
        {"address": "10.9.0.100", "purpose": "floating", "name": "api", "host": id(1)},
    ]);
    let api = &mut all["endpoints"][0];
    (api["floating_ips"], api["bandwidth"]) = (json!(["10.9.0.100"]), json!({"egress": {"rate": 1_500_000}}));
    api["policy"] = json!({"policies": ["web"], "ingress": true, "egress": false, "unprotected": ["eth2"]});
    let text = show(&all, &Selection::default());
    let (first, second) = text.split_once("✓ h2").unwrap();
    for (detail, expected) in [
        ("default limit in 100mbit", (true, true)),
        ("floating 10.9.0.100 on api", (true, true)),
        ("multicast: to members", (true, false)),
        ("multicast: flooded", (false, true)),
        ("host access", (false, true)),
        ("holds 10.9.0.100", (true, false)),
        ("limit out 1.5mbit", (true, false)),
        ("ingress policy: web", (true, false)),
        ("unprotected: eth2", (true, false)),
    ] {
        assert_eq!((first.contains(detail), second.contains(detail)), expected, "{detail} in:\n{text}");
    }
}

#[test]
fn container_shows_its_url_or_else_its_name() {
    let mut all = small();
    let camera = &mut all["endpoints"][1];
    camera["mdns_names"] = json!(["camera.local", "door.local"]);
    assert!(show(&all, &Selection::default()).contains("10.20.0.2  camera.local  door.local  docker\n"));

    let camera = &mut all["endpoints"][1];
    camera["urls"] = json!(["http://camera.local"]);
    camera["published"] = json!([{"host": 80, "endpoint": 81, "count": 1}]);
    let text = show(&all, &Selection::default());
    assert!(text.contains("10.20.0.2  http://camera.local  door.local  docker"), "{text}");
    assert!(text.contains("80:81/tcp"), "{text}");
}

#[test]
fn each_problem_is_shown_once_in_place() {
    let mut all = small();
    let blocked = "VXLAN packets from h1 (10.0.0.1) do not reach h2 (10.0.0.2)";
    all["hosts"][0]["findings"] = json!([finding("vxlan_blocked", "host", "h1", blocked, 2)]);
    all["networks"][2]["hosts"] = all["networks"][1]["hosts"].clone();
    let problem = "parent interface eth0.20 has no carrier";
    all["hosts"][0]["interfaces"][1]["findings"] =
        json!([finding("parent_no_carrier", "parent", "eth0.20", problem, 1)]);
    all["endpoints"][0]["findings"] = json!([finding("interface_missing", "endpoint", "api", "it is missing", 1)]);
    all["store"]["findings"] = json!([finding("store_not_compacted", "store", "etcd", "history is too long", 1)]);
    (all["hosts"][1]["unavailable"], all["hosts"][1]["interfaces"]) = (json!("request timed out"), json!([]));
    assert_tree(&all, include_str!("../snapshots/problems.txt"));
}

#[test]
fn unprivileged_user_gets_the_description_of_the_code() {
    let mut all = small();
    all["redacted"] = json!(true);
    for index in 0..2 {
        all["hosts"][index]["interfaces"] = json!([]);
    }
    all["networks"][1]["findings"] = json!([finding("pool_exhausted", "pool", "iot", "run with sudo", 1)]);
    all["networks"][1]["subnets"][0]["available"] = json!(0);
    assert_tree(&all, include_str!("../snapshots/redacted.txt"));
}

#[test]
fn large_cluster_is_folded_around_its_problems() {
    let mut all = large(100, 10);
    all["endpoints"][789]["findings"] =
        json!([finding("address_conflict", "endpoint", "c10", "address is in use", 79)]);
    all["hosts"][89]["unavailable"] = json!("request timed out");
    assert_tree(&all, include_str!("../snapshots/folded.txt"));
}

#[test]
fn flags_expand_a_folded_tree() {
    let containers = |all: &Value, selection| show(all, &selection).matches("  docker").count();
    let one = large(1, 1000);
    let many = large(100, 10);
    assert_eq!(containers(&one, Selection::default()), 5);
    assert!(show(&one, &Selection::default()).contains("… 995 more containers"));
    assert_eq!(containers(&one, Selection { all: true, ..Selection::default() }), 1000);
    assert_eq!(containers(&many, Selection { host: Some("h42".into()), ..Selection::default() }), 10);
    assert_eq!(containers(&small(), Selection { network: Some("backend".into()), ..Selection::default() }), 2);
}

#[test]
fn hostile_names_and_interface_cycles_keep_the_layout() {
    let mut all = small();
    all["endpoints"][0]["name"] = json!(format!("\u{1b}[2J\n{}", "界".repeat(200)));
    all["endpoints"][0]["mdns_names"] = json!(vec![format!("\u{1b}]8;;{}", "界".repeat(200)); 100]);
    all["networks"][1]["subnets"][0]["prefix"] = json!("2001:db8:aaaa:bbbb:cccc:dddd:eeee:0/120");
    all["hosts"][0]["interfaces"][0]["lower"] = json!("eth0.20");
    let text = show(&all, &Selection::default());
    assert!(!text.contains('\u{1b}'), "{text}");
    assert!(text.contains("camera"), "{text}");
    assert!(text.contains("10.9.0.2"), "{text}");
}

#[test]
fn standalone_host_starts_with_its_services() {
    let networks = vec![network(1, "lan", "192.168.1.0/24", 251, &[(1, "eth0")])];
    let mut all = topology(vec![host(1)], networks, vec![endpoint("paperless-webserver-1", 1, 1, "192.168.1.102/24")]);
    all["clustered"] = json!(false);
    all["services"] = json!([
        {"name": "paperless-webserver-1", "endpoint": id(0), "state": "running", "url": "http://paperless.local",
            "address": "192.168.1.102", "lan_name": "paperless.local",
            "open": [{"to": "lan", "ports": "all but 5432"}, {"to": "internet", "ports": "80"}]},
        {"name": "pihole", "state": "restarting", "address": "192.168.1.53", "open": []},
    ]);

    let text = show(&all, &Selection::default());
    assert!(text.starts_with(include_str!("../snapshots/services.txt")), "{text}");
    assert!(!text.contains("─ paperless"), "{text}");
    assert!(show(&all, &Selection { all: true, ..Selection::default() }).contains("-1  192.168.1.102"));
}
