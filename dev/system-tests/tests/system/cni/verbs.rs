//! Trunkline-specific CNI behavior: CNI 1.1.0 (STATUS, GC), named networks, configuration mismatches and daemon
//! outages.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::{Value, json};
use testkit::{TestDaemon, until};

use crate::cni::fixture::{CniFixture, Container, GATEWAY, Lan, Plugin, address, with};
use crate::fixtures::advice;

fn endpoints(fixture: &CniFixture<'_>) -> Vec<Value> {
    let listed: Value = serde_json::from_str(&fixture.trunkline("endpoint ls --format json")).unwrap();
    listed.as_array().unwrap().clone()
}

#[test]
fn plugin_supports_cni_1_1() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let ipam = json!({ "mtu": 1400, "ipam": { "routes": [{ "dst": "0.0.0.0/0", "priority": 50 }] },
        "dns": { "nameservers": ["10.20.0.53"], "search": ["example"] } });
    let c = Container::new("c");
    let config = fixture.config("1.1.0", &ipam);
    let result = fixture.add(&c, &config).result();
    let mac = c.host.mac("eth0").unwrap().to_string();
    let expected = json!({
        "cniVersion": "1.1.0",
        "interfaces": [{ "name": "eth0", "mac": mac, "mtu": 1400, "sandbox": c.host.path() }],
        "ips": [{ "address": "10.20.0.2/24", "gateway": GATEWAY, "interface": 0 }],
        "routes": [{ "dst": "0.0.0.0/0", "gw": GATEWAY, "priority": 50 }],
        "dns": { "nameservers": ["10.20.0.53"], "search": ["example"] },
    });
    assert_eq!(result, expected);
    let shown = c.ip("route show default");
    assert!(shown.contains("default via 10.20.0.1 dev eth0"), "{shown}");
    assert!(shown.contains("metric 50"), "{shown}");
    fixture.check(&c, &config, &result).assert_ok();
    // The endpoint is identified by runtime, container and interface, and is named after the container.
    let endpoint = &endpoints(&fixture)[0];
    assert_eq!(endpoint["owner"], json!({ "runtime": "cni", "container": "c", "ifname": "eth0" }));
    assert_eq!(endpoint["name"], "c");
    fixture.del(&c, &config).assert_ok();
    assert_eq!(fixture.call_global("VERSION", &Value::Null).result()["cniVersion"], "1.1.0");
    assert!(
        fixture.call_global("VERSION", &config).result()["supportedVersions"]
            .as_array()
            .unwrap()
            .contains(&json!("1.1.0"))
    );
    // The plugin handles VERSION locally, so its list must match the daemon's.
    let (_, text) = fixture.add(&c, &with(&config, &json!({ "cniVersion": "9.9.9" }))).error();
    let supported = fixture.call_global("VERSION", &config).result()["supportedVersions"].clone();
    let supported: Vec<&str> = supported.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(text.contains("9.9.9"), "{text}");
    assert!(text.contains(&supported.join(", ")), "{text}");
    // Without `CNI_COMMAND`, the plugin prints a description of itself.
    let about = fixture.call_with("", &[], &Value::Null);
    assert!(about.success, "{about:?}");
    assert!(about.stdout.is_empty(), "{about:?}");
    assert!(about.stderr.contains("trunkline-cni"), "{about:?}");
}

/// Returns the daemon's metrics as `[attaches, detaches, attach failures]`.
fn call_counts(fixture: &mut CniFixture<'_>) -> [u32; 3] {
    let mut stream = UnixStream::connect(fixture.daemon().socket()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    ["attach_seconds_count", "detach_seconds_count", "attach_failures_total"].map(|name| {
        let line = text.lines().find(|line| line.starts_with(&format!("trunkline_{name} "))).expect(name);
        line.rsplit(' ').next().unwrap().parse().unwrap()
    })
}

#[test]
fn add_and_del_update_metrics() {
    let lan = Lan::new();
    let mut fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    let config = fixture.config("1.1.0", &json!({}));
    let result = fixture.add(&c, &config).result();
    assert_eq!(call_counts(&mut fixture), [1, 0, 0]);
    fixture.check(&c, &config, &result).assert_ok();
    assert_eq!(fixture.add(&c, &config).error().0, 100);
    assert_eq!(call_counts(&mut fixture), [1, 0, 1]);
    fixture.del(&c, &config).assert_ok();
    assert_eq!(call_counts(&mut fixture), [1, 1, 1]);
}

#[test]
fn add_leaves_no_interface_when_pool_is_exhausted() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({ "ipam": { "rangeStart": "10.20.0.9", "rangeEnd": "10.20.0.9" } }));
    let c = Container::new("c");
    let other = Container::new("other");
    fixture.add(&c, &config).result();
    let (code, text) = fixture.add(&other, &config).error();
    assert_eq!(code, 100);
    assert!(text.contains("10.20.0.9"), "{text}");
    assert!(!other.host.has_link("eth0").unwrap());
}

#[test]
fn add_attaches_to_existing_network_by_name() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    fixture.trunkline("network create --subnet 10.20.0.0/24 --gateway 10.20.0.1 -o parent=p0 mcv");
    let config = fixture.complete(json!({ "cniVersion": "1.1.0", "name": "pods", "network": "mcv" }));
    let c = Container::new("c");
    let other = Container::new("other");
    let result = fixture.add(&c, &config).result();
    // The container gets the network's default route.
    assert_eq!(result["routes"], json!([{ "dst": "0.0.0.0/0", "gw": GATEWAY }]));
    assert!(c.ping(GATEWAY));
    // CNI and the CLI share one address space.
    let taken = address(&result);
    let taken = taken.split('/').next().unwrap();
    let rejected = fixture.daemon_cli(&format!("network connect --ip {taken} mcv {}", other.host.path().display()));
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("[address_in_use]"), "{rejected}");
    let routes = with(&config, &json!({ "ipam": { "routes": [{ "dst": "10.99.0.0/16" }] } }));
    fixture.add(&other, &routes).result();
    let shown = other.ip("route");
    assert!(shown.contains("10.99.0.0/16 via 10.20.0.1"), "{shown}");
    assert!(!shown.contains("default"), "{shown}");
    let none = with(&config, &json!({ "network": "nowhere" }));
    assert_eq!(fixture.call("ADD", "x", &other.host.path(), "eth1", &none).error().0, 7);
    // DEL succeeds for a network that does not exist.
    fixture.call("DEL", "x", &other.host.path(), "eth1", &none).assert_ok();
    fixture.del(&c, &config).assert_ok();
    fixture.del(&other, &routes).assert_ok();
    // Detaching the last container does not remove the network.
    assert!(fixture.trunkline("network ls -q").lines().count() == 1);
}

#[test]
fn add_rejects_host_or_invalid_namespace() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({}));
    assert_eq!(fixture.call("ADD", "c", &lan.host.path(), "eth0", &config).error().0, 8);
    assert_eq!(fixture.call("ADD", "c", Path::new("/dev/null"), "eth0", &config).error().0, 8);
    assert_eq!(fixture.call("ADD", "c", Path::new("/run/netns/nowhere"), "eth0", &config).error().0, 8);
    // The failed calls did not create a network.
    assert_eq!(fixture.trunkline("network ls -q"), "");
}

#[test]
fn add_rejects_config_that_running_containers_cannot_follow() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({}));
    let c = Container::new("c");
    let result = fixture.add(&c, &config).result();
    for (overrides, expected) in [
        (json!({ "mode": "private" }), "[network_mismatch]"),
        (json!({ "ipam": { "rangeStart": "10.20.0.100" } }), "[update_rejected]"),
    ] {
        let other = with(&config, &overrides);
        let (code, text) = fixture.call("ADD", "d", &c.host.path(), "eth1", &other).error();
        assert_eq!(code, 7, "{text}");
        assert!(text.contains(expected), "{text}");
        assert_eq!(fixture.call_global("STATUS", &other).error().0, 7);
    }
    fixture.check(&c, &config, &result).assert_ok();
    // Other changes apply to the running container, which still passes CHECK with its original result.
    let changed = with(&config, &json!({ "mtu": 1400, "ipam": { "gateway": "10.20.0.254" } }));
    fixture.call_global("STATUS", &changed).assert_ok();
    let e = Container::new("e");
    fixture.add(&e, &changed).result();
    assert!(c.ip("link show eth0").contains("mtu 1400"));
    fixture.check(&c, &config, &result).assert_ok();
    // Routes are not part of the network definition, so they may differ between containers.
    let routes = with(&config, &json!({ "ipam": { "routes": [] } }));
    fixture.call("ADD", "d", &c.host.path(), "eth1", &routes).result();
}

#[test]
fn add_rejects_unsupported_fields() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    for overrides in
        [json!({ "linkInContainer": true }), json!({ "ipam": { "routes": [{ "dst": "0.0.0.0/0", "scope": 254 }] } })]
    {
        let (code, text) = fixture.add(&c, &fixture.config("1.1.0", &overrides)).error();
        assert_eq!(code, 2, "{text}");
    }
    assert_eq!(fixture.trunkline("network ls -q"), "");
}

#[test]
fn static_address_sources_apply_in_precedence_order() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    let mut overrides = json!({});
    let netns = c.host.path();
    for (n, step) in [
        json!({ "ipam": { "addresses": [{ "address": "10.20.0.41/24" }] } }),
        json!({}),
        json!({ "args": { "cni": { "ips": ["10.20.0.43"] } } }),
        json!({ "runtimeConfig": { "ips": ["10.20.0.44"] } }),
    ]
    .iter()
    .enumerate()
    {
        overrides = with(&overrides, step);
        let arguments = if n > 0 { "IP=10.20.0.42" } else { "" };
        let variables = [
            ("CNI_CONTAINERID", "c"),
            ("CNI_NETNS", netns.to_str().unwrap()),
            ("CNI_IFNAME", "eth0"),
            ("CNI_ARGS", arguments),
        ];
        let config = fixture.config("1.1.0", &overrides);
        assert_eq!(address(&fixture.call_with("ADD", &variables, &config).result()), format!("10.20.0.4{}/24", n + 1));
        fixture.del(&c, &config).assert_ok();
    }
}

#[test]
fn status_reports_parent_pool_and_daemon_failures() {
    let lan = Lan::new();
    let mut fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({ "ipam": { "rangeStart": "10.20.0.9", "rangeEnd": "10.20.0.9" } }));
    // Test STATUS both before and after the first ADD creates the network.
    fixture.call_global("STATUS", &config).assert_ok();
    lan.host.set_down("p0").unwrap();
    assert_eq!(fixture.call_global("STATUS", &config).error().0, 51);
    lan.host.set_up("p0").unwrap();
    assert_eq!(fixture.call_global("STATUS", &with(&config, &json!({ "master": "nowhere0" }))).error().0, 50);
    let c = Container::new("c");
    fixture.add(&c, &config).result();
    let (code, text) = fixture.call_global("STATUS", &config).error();
    assert_eq!(code, 50);
    assert!(text.contains("[pool_exhausted]"), "{text}");
    fixture.del(&c, &config).assert_ok();
    fixture.call_global("STATUS", &config).assert_ok();
    fixture.add(&c, &config).result();
    advice::follow(fixture.daemon(), &text.replace("RANGE", "10.20.0.9-10.20.0.10"));
    fixture.call_global("STATUS", &config).assert_ok();
    fixture.del(&c, &config).assert_ok();
    lan.host.set_down("p0").unwrap();
    let (code, text) = fixture.call_global("STATUS", &config).error();
    assert_eq!(code, 51);
    assert!(text.contains("[parent_down]"), "{text}");
    assert!(text.contains("p0"), "{text}");
    advice::follow(fixture.daemon(), &text);
    fixture.call_global("STATUS", &config).assert_ok();
    lan.host.delete("p0").unwrap();
    assert_eq!(fixture.call_global("STATUS", &config).error().0, 51);
    assert_eq!(fixture.call_global("STATUS", &with(&config, &json!({ "cniVersion": "1.0.0" }))).error().0, 1);
    fixture.daemon().stop().unwrap();
    let (code, text) = fixture.call_global("STATUS", &config).error();
    assert_eq!(code, 50);
    assert!(text.contains("[daemon_unreachable]"), "{text}");
}

#[test]
fn gc_removes_only_unlisted_attachments() {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({ "ipam": { "routes": null } }));
    let second = fixture
        .complete(with(&config, &json!({ "name": "net2", "ipam": { "subnet": "10.22.0.0/24", "gateway": null } })));
    let containers: Vec<Container> = ["a", "b", "c"].iter().map(|id| Container::new(id)).collect();
    for c in &containers {
        fixture.add(c, &config).result();
    }
    let [a, b, _] = containers.as_slice() else { panic!() };
    fixture.call("ADD", "a", &a.host.path(), "net1", &config).result();
    fixture.call("ADD", "a", &a.host.path(), "net2", &second).result();
    // GC must not remove a manually attached endpoint.
    let manual = Container::new("by-hand");
    fixture.trunkline(&format!("network connect net1 {}", manual.host.path().display()));
    let listed = |attachments: Value| with(&config, &json!({ "cni.dev/valid-attachments": attachments }));
    // Without a list of valid attachments, GC fails and removes nothing.
    assert_eq!(fixture.call_global("GC", &config).error().0, 7);
    assert_eq!(endpoints(&fixture).len(), 6);
    let keep = json!([{ "containerID": "a", "ifname": "net1" }, { "containerID": "b", "ifname": "eth0" },
        { "containerID": "gone", "ifname": "eth0" }]);
    fixture.call_global("GC", &listed(keep)).assert_ok();
    assert!(!a.host.has_link("eth0").unwrap());
    assert!(a.host.has_link("net1").unwrap());
    assert!(b.host.has_link("eth0").unwrap());
    assert!(!containers[2].host.has_link("eth0").unwrap());
    assert!(a.host.has_link("net2").unwrap());
    assert!(manual.host.has_link("eth0").unwrap());
    assert_eq!(endpoints(&fixture).len(), 4);
    // GC also accepts the key's older name, and treats null as an empty list.
    fixture
        .call_global(
            "GC",
            &with(&config, &json!({ "cni.dev/attachments": [{ "containerID": "b", "ifname": "eth0" }] })),
        )
        .assert_ok();
    assert_eq!(endpoints(&fixture).len(), 3);
    let mut none = config.clone();
    none["cni.dev/valid-attachments"] = Value::Null;
    fixture.call_global("GC", &none).assert_ok();
    assert_eq!(endpoints(&fixture).len(), 2);
    fixture.call_global("GC", &with(&none, &json!({ "name": "never-made" }))).assert_ok();
}

#[test]
fn check_reports_each_kind_of_drift() {
    let lan = Lan::new();
    let mut fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    let config = fixture.config("1.1.0", &json!({ "mtu": 1400 }));
    for (mutation, word) in [
        ("address del ADDRESS dev eth0", "address 10.20.0"),
        ("route del default", "route 0.0.0.0/0"),
        ("link set eth0 address 02:00:00:00:00:99", "02:00:00:00:00:99"),
        ("link set eth0 down", "[interface_modified]"),
        ("link set eth0 name eth5", "eth5"),
    ] {
        let result = fixture.add(&c, &config).result();
        fixture.check(&c, &config, &result).assert_ok();
        if mutation.contains("name") {
            c.ip("link set eth0 down");
        }
        c.ip(&mutation.replace("ADDRESS", &address(&result)));
        let (code, text) = fixture.check(&c, &config, &result).error();
        assert_eq!(code, 101, "{text}");
        assert!(text.contains(word), "{mutation}: {text}");
        fixture.del(&c, &config).assert_ok();
        assert!(c.addresses().is_empty());
    }
    // CHECK fails while the parent is down.
    let result = fixture.add(&c, &config).result();
    lan.host.set_down("p0").unwrap();
    let (code, text) = fixture.check(&c, &config, &result).error();
    assert_eq!((code, text.contains("[parent_down]")), (101, true), "{text}");
    advice::follow(fixture.daemon(), &text);
    fixture.check(&c, &config, &result).assert_ok();
    // CHECK fails if `prevResult` does not match the endpoint.
    let mut other = result.clone();
    other["ips"][0]["address"] = "10.20.0.77/24".into();
    assert_eq!(fixture.check(&c, &config, &other).error().0, 101);
    // CHECK passes again once the daemon has recreated a deleted interface.
    c.ip("link del eth0");
    until("the interface is recreated", || fixture.check(&c, &config, &result).success);
    assert_eq!(c.addresses(), [address(&result)]);
    // CHECK fails for a container that was never attached.
    assert_eq!(fixture.check(&Container::new("other"), &config, &result).error().0, 3);
    assert_eq!(fixture.check(&c, &with(&config, &json!({ "cniVersion": "0.3.1" })), &result).error().0, 1);
}

#[test]
fn daemon_outage_returns_retryable_errors() {
    let lan = Lan::new();
    let mut fixture = CniFixture::with_daemon(&lan.host);
    let config = fixture.config("1.1.0", &json!({}));
    let a = Container::new("a");
    let b = Container::new("b");
    let gone = Container::new("gone");
    let result = fixture.add(&a, &config).result();
    fixture.add(&gone, &config).result();
    fixture.daemon().kill9().unwrap();
    let (code, text) = fixture.add(&b, &config).error();
    assert_eq!(code, 11, "{text}");
    assert!(!b.host.has_link("eth0").unwrap());
    assert_eq!(fixture.check(&a, &config, &result).error().0, 11);
    // Attached containers stay connected. DEL returns code 11, which tells the runtime to retry.
    assert!(a.ping(GATEWAY));
    assert_eq!(fixture.del(&a, &config).error().0, 11);
    // DEL succeeds without the daemon if the namespace no longer exists.
    drop(gone);
    fixture.call("DEL", "gone", Path::new("/run/netns/gone"), "eth0", &config).assert_ok();
    fixture.daemon().launch().unwrap();
    fixture.check(&a, &config, &result).assert_ok();
    fixture.add(&b, &config).result();
    until!("the daemon finds that the container is gone", endpoints(&fixture).len() == 2);
    fixture.del(&a, &config).assert_ok();
    fixture.del(&b, &config).assert_ok();
    assert!(endpoints(&fixture).is_empty());
}

#[test]
fn add_attaches_to_internal_overlay() {
    let lan = Lan::new();
    lan.host.add_address("p0", "10.20.0.7/24").unwrap();
    let daemon = TestDaemon::start_with(&lan.host, &["--advertise", "10.20.0.7"]).unwrap();
    let fixture = CniFixture { host: &lan.host, plugin: Plugin::Trunkline(daemon) };
    let config = fixture.complete(json!({ "cniVersion": "1.1.0", "name": "ov", "driver": "overlay",
        "internal": true, "ipam": { "subnet": "10.30.0.0/24" }, "options": { "vxlanid_list": "4000" } }));
    let a = Container::new("a");
    let b = Container::new("b");
    let result = fixture.add(&a, &config).result();
    let other = fixture.add(&b, &config).result();
    assert!(a.ip("link show eth0").contains(&format!("mtu {} ", result["interfaces"][0]["mtu"])));
    assert!(a.ping(address(&other).split('/').next().unwrap()));
    fixture.check(&a, &config, &result).assert_ok();
    a.ip(&format!("address del {} dev eth0", address(&result)));
    assert_eq!(fixture.check(&a, &config, &result).error().0, 101);
    fixture.del(&a, &config).assert_ok();
    fixture.del(&b, &config).assert_ok();
}

#[test]
fn overlay_result_includes_egress_interface() {
    let lan = Lan::new();
    lan.host.add_address("p0", "10.20.0.7/24").unwrap();
    let daemon = TestDaemon::start_with(&lan.host, &["--advertise", "10.20.0.7"]).unwrap();
    let mut fixture = CniFixture { host: &lan.host, plugin: Plugin::Trunkline(daemon) };
    let config = fixture.complete(json!({ "cniVersion": "1.1.0", "name": "ov", "driver": "overlay",
        "ipam": { "subnet": "10.30.0.0/24" } }));
    let c = Container::new("c");
    let result = fixture.add(&c, &config).result();
    assert_eq!(result["interfaces"].as_array().unwrap().len(), 2, "{result}");
    for (index, name) in [(0, "eth0"), (1, "gw0")] {
        let link = &result["interfaces"][index];
        let shown = c.ip(&format!("link show {name}"));
        let reported = [&format!("mtu {} ", link["mtu"]), link["mac"].as_str().unwrap()];
        assert!(link["name"] == name, "{link} {shown}");
        assert!(reported.iter().all(|word| shown.contains(*word)), "{link} {shown}");
    }
    let own = c.ip("-4 -o address show dev gw0");
    let reported = result["ips"].as_array().unwrap().iter().find(|ip| ip["interface"] == 1).unwrap();
    assert!(own.contains(reported["address"].as_str().unwrap()), "{own} {result}");
    let default = result["routes"].as_array().unwrap().iter().find(|route| route["dst"] == "0.0.0.0/0").unwrap();
    assert_eq!(default["gw"], reported["gateway"]);
    let shown = c.ip("route show default");
    assert!(shown.contains(&format!("via {} dev gw0", default["gw"].as_str().unwrap())), "{shown} {result}");
    // The overlay address comes first in the result.
    assert!(result["ips"][0]["address"].as_str().unwrap().starts_with("10.30.0."), "{result}");
    fixture.check(&c, &config, &result).assert_ok();
    // A restarted daemon rediscovers the egress interface.
    fixture.daemon().kill9().unwrap();
    fixture.daemon().launch().unwrap();
    until!("the egress interface is rediscovered", endpoints(&fixture)[0]["egress"]["link"] == "gw0");
    fixture.check(&c, &config, &result).assert_ok();
    fixture.del(&c, &config).assert_ok();
    assert!(endpoints(&fixture).is_empty());
    assert!(!c.host.has_link("gw0").unwrap());
}
