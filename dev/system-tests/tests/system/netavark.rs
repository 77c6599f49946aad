//! Tests of the netavark plugin protocol against a real daemon, without Podman.

use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Output, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Host, Port, Switch, TestDaemon};

/// A daemon and a directory with one plugin symlink per driver name.
struct NetavarkFixture<'h> {
    daemon: TestDaemon<'h>,
    plugins: TempDir,
}

fn lan() -> (Switch, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host)
}

impl<'h> NetavarkFixture<'h> {
    fn new(host: &'h Host) -> Self {
        host.add_address("eth0", "192.168.99.1/24").unwrap();
        let plugins = tempfile::tempdir().unwrap();
        for driver in ["macvlan", "ipvlan", "overlay", "else"] {
            symlink(
                crate::fixtures::bin_dir().join("trunkline-netavark"),
                plugins.path().join(format!("trunkline-{driver}")),
            )
            .unwrap();
        }
        Self { daemon: TestDaemon::start_with(host, &["--advertise", "eth0"]).unwrap(), plugins }
    }

    fn start(&self, driver: &str, arguments: &[&str], input: &str) -> Child {
        let mut command: Command =
            self.daemon.host().command(&self.plugins.path().join(driver).display().to_string(), arguments);
        command.env("TRUNKLINE_SOCKET", self.daemon.socket());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A plugin that rejects its arguments exits without reading stdin.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child
    }

    fn run(&self, driver: &str, arguments: &[&str], input: &Value) -> Output {
        self.start(driver, arguments, &input.to_string()).wait_with_output().unwrap()
    }

    /// Runs the plugin, asserts success and returns its JSON output, or `Value::Null` if there is none.
    fn ok(&self, driver: &str, arguments: &[&str], input: &Value) -> Value {
        let output = self.run(driver, arguments, input);
        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{shown}\n{}\n{}", String::from_utf8_lossy(&output.stderr), self.daemon.log());
        if shown.is_empty() { Value::Null } else { serde_json::from_str(&shown).unwrap() }
    }

    /// Asserts that the plugin fails with a one-line error that contains `part`.
    fn assert_fails(&self, driver: &str, arguments: &[&str], input: &Value, part: &str) {
        let output = self.run(driver, arguments, input);
        assert_eq!(output.status.code(), Some(1));
        let response: Value = serde_json::from_slice(&output.stdout).unwrap();
        let error = response["error"].as_str().unwrap();
        assert!(error.contains(part), "{part:?} in:\n{error}");
        assert!(error.lines().count() == 1, "{part:?} in:\n{error}");
    }

    fn create(&self, network: &Value) -> Value {
        self.ok(network["driver"].as_str().unwrap(), &["create"], network)
    }

    fn trunkline(&self, line: &str) -> String {
        self.daemon.ok(line.split_whitespace()).unwrap()
    }

    fn endpoints(&self) -> Vec<Value> {
        serde_json::from_str(&self.trunkline("endpoint ls --format json")).unwrap()
    }
}

fn network(name: &str, extra: Value) -> Value {
    let mut network = json!({
        "name": name, "id": "53ce4390f2adb1681eb1a90ec8b48c49c015e0a8d336c197637e7f65e365fa9e",
        "driver": "trunkline-macvlan", "internal": false, "ipv6_enabled": false, "dns_enabled": true,
        "network_interface": null, "ipam_options": null, "labels": null, "routes": null,
        "created": "2026-01-02T03:04:05Z",
        "options": {"parent": "eth0"}, "subnets": [{"subnet": "192.168.1.0/24", "gateway": "192.168.1.1",
        "lease_range": null}],
    });
    network.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    network
}

fn attachment(container: &str, network: &Value, overrides: Value) -> Value {
    let mut options =
        json!({"aliases": ["web"], "interface_name": "eth0", "static_ips": null, "static_mac": null, "options": null});
    options.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    json!({"container_id": container, "container_name": "web", "port_mappings": null, "network": network,
        "network_options": options})
}

fn ping(from: &Host, to: &str) {
    from.run("ping", ["-c", "1", to]).unwrap();
}

#[test]
fn plugin_creates_network_and_attaches_containers() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let created = fixture.create(&network("mcv", json!({})));
    let mut expected = network(
        "mcv",
        json!({"dns_enabled": false, "ipam_options": {"driver": "trunkline"},
        "subnets": [{"subnet": "192.168.1.0/24", "gateway": "192.168.1.1"}]}),
    );
    expected.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    assert_eq!(created, expected);
    // `create` is idempotent, given either the original input or its own output.
    assert_eq!(fixture.create(&network("mcv", json!({}))), created);
    assert_eq!(fixture.create(&created), created);

    let one = Host::new("one").unwrap();
    let two = Host::new("two").unwrap();
    let path = |host: &Host| host.path().display().to_string();
    let first = attachment("c1", &created, json!({}));
    let second = attachment(
        "c2",
        &created,
        json!({"static_ips": ["192.168.1.77"], "static_mac": "02:11:22:33:44:55", "interface_name": "lan0"}),
    );
    let status = fixture.ok("trunkline-macvlan", &["setup", &path(&one)], &first);
    assert_eq!(
        status,
        json!({"interfaces": {"eth0": {"mac_address": "02:42:c0:a8:01:02", "subnets": [{"ipnet": "192.168.1.2/24",
            "gateway": "192.168.1.1"}]}}})
    );
    let status = fixture.ok("trunkline-macvlan", &["setup", &path(&two)], &second);
    assert_eq!(status["interfaces"]["lan0"]["mac_address"], "02:11:22:33:44:55");
    assert_eq!(two.mac("lan0").unwrap().to_string(), "02:11:22:33:44:55");
    ping(&one, "192.168.1.77");
    ping(&two, "192.168.1.2");
    let owners: Vec<Value> = fixture.endpoints().iter().map(|e| e["owner"].clone()).collect();
    assert!(owners.contains(&json!({"runtime": "podman", "container": "c2", "ifname": "lan0"})), "{owners:?}");

    assert_eq!(fixture.ok("trunkline-macvlan", &["teardown", &path(&two)], &second), Value::Null);
    assert_eq!(two.links().unwrap(), ["lo"]);
    assert_eq!(fixture.endpoints().len(), 1);
    // `teardown` succeeds even if the endpoint, namespace or network no longer exists.
    fixture.ok("trunkline-macvlan", &["teardown", &path(&two)], &second);
    fixture.ok("trunkline-macvlan", &["teardown", "/run/netns/nonexistent"], &first);
    assert!(fixture.endpoints().is_empty());
    fixture.trunkline("network rm mcv");
    fixture.ok("trunkline-macvlan", &["teardown", "/run/netns/nonexistent"], &first);
    assert_eq!(fixture.trunkline("check --format json"), "[]");
}

/// Podman neither reports network removals nor checks that a network still exists before starting a container.
#[test]
fn setup_recreates_pruned_network() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let names = ["mcv", "cafe"];
    for name in names {
        // The name "cafe" is hexadecimal and must not be mistaken for an ID prefix.
        let octet = name.len();
        let created = fixture.create(&network(
            name,
            json!({"subnets": [{"subnet": format!("10.0.{octet}.0/24"),
            "lease_range": {"start_ip": format!("10.0.{octet}.129"), "end_ip": format!("10.0.{octet}.255")}}]}),
        ));
        assert_eq!(
            created["subnets"][0]["lease_range"],
            json!({"start_ip": format!("10.0.{octet}.129"), "end_ip": format!("10.0.{octet}.255")})
        );
        assert!(fixture.trunkline("network prune").lines().any(|pruned| pruned == name));
        let container = Host::new("container").unwrap();
        let request = attachment("c1", &created, json!({}));
        let status = fixture.ok("trunkline-macvlan", &["setup", &container.path().display().to_string()], &request);
        assert_eq!(status["interfaces"]["eth0"]["subnets"][0]["ipnet"], format!("10.0.{octet}.129/24"));
        assert_eq!(fixture.trunkline("network ls -q").lines().count(), 1);
        fixture.ok("trunkline-macvlan", &["teardown", "/run/netns/gone"], &request);
    }
}

/// Podman repeats `setup` if it missed the first result, possibly with a new namespace.
#[test]
fn repeated_setup_keeps_addresses() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let created = fixture.create(&network("mcv", json!({"options": {"parent": "eth0", "mac": "random"}})));
    let one = Host::new("one").unwrap();
    let two = Host::new("two").unwrap();
    let other = Host::new("other").unwrap();
    let setup = |host: &Host, request: &Value| {
        fixture.ok("trunkline-macvlan", &["setup", &host.path().display().to_string()], request)
    };
    let request = attachment("c1", &created, json!({}));
    let first = setup(&one, &request);
    assert_eq!(setup(&one, &request), first);
    assert_eq!(one.links().unwrap(), ["lo", "eth0"]);
    // Attach another container so that c1 cannot get its old address by coincidence.
    setup(&other, &attachment("c9", &created, json!({})));
    assert_eq!(setup(&two, &request), first);
    assert_eq!(one.links().unwrap(), ["lo"]);
    ping(&two, "192.168.1.3");
    // A static address overrides the previous assignment.
    let moved = setup(&two, &attachment("c1", &created, json!({"static_ips": ["192.168.1.50"]})));
    assert_eq!(moved["interfaces"]["eth0"]["subnets"][0]["ipnet"], "192.168.1.50/24");
    // Two links of one container on one network are two endpoints.
    let second = setup(&two, &attachment("c1", &created, json!({"interface_name": "eth1"})));
    assert_eq!(two.links().unwrap(), ["lo", "eth0", "eth1"]);
    assert_ne!(second["interfaces"]["eth1"]["mac_address"], moved["interfaces"]["eth0"]["mac_address"]);
    assert_eq!(fixture.endpoints().len(), 3);
    // Requesting an address that is in use fails and leaves existing endpoints intact.
    let path = two.path().display().to_string();
    let taken = attachment("c2", &created, json!({"static_ips": ["192.168.1.3"], "interface_name": "eth2"}));
    fixture.assert_fails("trunkline-macvlan", &["setup", &path], &taken, "192.168.1.3");
    assert_eq!(fixture.endpoints().len(), 3);
    assert_eq!(fixture.trunkline("check --format json"), "[]");
}

#[test]
fn create_binds_to_existing_network() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    fixture.trunkline("network create -d macvlan --subnet 192.168.7.0/24 --gateway 192.168.7.1 -o parent=eth0 lan");
    let bound = |extra: Value| {
        let mut document = network("pod", json!({"subnets": null, "options": {"network": "lan"}}));
        document.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        document
    };
    let created = fixture.create(&bound(json!({})));
    assert_eq!(
        (&created["name"], &created["subnets"]),
        (&json!("pod"), &json!([{"subnet": "192.168.7.0/24", "gateway": "192.168.7.1"}]))
    );
    let container = Host::new("container").unwrap();
    let path = container.path().display().to_string();
    let status = fixture.ok("trunkline-macvlan", &["setup", &path], &attachment("c1", &created, json!({})));
    assert_eq!(
        status["interfaces"]["eth0"]["subnets"][0],
        json!({"ipnet": "192.168.7.2/24", "gateway": "192.168.7.1"})
    );
    assert_eq!(fixture.trunkline("network ls -q").lines().count(), 1);
    let create = |extra: Value, part: &str| fixture.assert_fails("trunkline-macvlan", &["create"], &bound(extra), part);
    create(json!({"options": {"network": "none-such"}}), "[network_not_found]");
    create(json!({"subnets": [{"subnet": "10.0.0.0/8"}]}), "remove --subnet 10.0.0.0/8");
    create(json!({"network_interface": "eth1"}), "remove option parent");
    create(json!({"internal": true}), "remove --internal");
    fixture.trunkline("network update -o dns=true lan");
    create(json!({"dns_enabled": false}), "remove --disable-dns");
    let mut overlay = bound(json!({}));
    overlay["driver"] = json!("trunkline-overlay");
    fixture.assert_fails("trunkline-overlay", &["create"], &overlay, "-d trunkline-macvlan");
    // Without `-o network`, the definition must match any existing network of the same name.
    fixture.assert_fails("trunkline-macvlan", &["create"], &network("lan", json!({})), "[network_mismatch]");
    fixture.ok("trunkline-macvlan", &["teardown", &path], &attachment("c1", &created, json!({})));
    fixture.trunkline("network rm lan");
}

/// Routes from Podman's `--route` are installed in addition to the default route, and can use other interfaces.
#[test]
fn setup_installs_and_teardown_removes_static_routes() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let routes = json!([
        {"destination": "10.6.0.0/16", "route_type": "blackhole"},
        {"destination": "10.7.0.0/16", "gateway": "10.91.0.1"},
        {"destination": "10.8.0.0/16", "gateway": "192.168.1.1"},
        {"destination": "10.9.0.0/16", "gateway": "192.168.1.9", "metric": 50},
    ]);
    let created = fixture.create(&network("mcv", json!({"routes": routes})));
    assert_eq!(created["routes"], routes);
    let container = Host::new("container").unwrap();
    container.wire("other0", &host, "peer0").unwrap();
    let path = container.path().display().to_string();
    let request = attachment("c1", &created, json!({}));
    let shown = || {
        let shown = container.run("ip", "route show proto static".split(' ')).unwrap().stdout;
        shown.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>()
    };
    fixture.assert_fails("trunkline-macvlan", &["setup", &path], &request, "10.7.0.0/16 via 10.91.0.1");
    assert!(shown().is_empty());
    assert!(fixture.endpoints().is_empty());
    container.add_address("other0", "10.91.0.10/24").unwrap();
    fixture.ok("trunkline-macvlan", &["setup", &path], &request);
    let expected = [
        "default via 192.168.1.1 dev eth0 metric 99",
        "blackhole 10.6.0.0/16 metric 100",
        "10.7.0.0/16 via 10.91.0.1 dev other0 metric 100",
        "10.8.0.0/16 via 192.168.1.1 dev eth0 metric 100",
        "10.9.0.0/16 via 192.168.1.9 dev eth0 metric 50",
        "224.0.0.0/4 dev eth0 scope link metric 10099",
        "255.255.255.255 dev eth0 scope link metric 10099",
    ];
    assert_eq!(shown(), expected);
    container.run("ip", "link del eth0".split(' ')).unwrap();
    testkit::until!(shown() == expected);
    fixture.ok("trunkline-macvlan", &["teardown", &path], &request);
    assert_eq!(shown(), [""; 0]);
    let odd = network("n", json!({"routes": [{"destination": "10.9.0.0/16", "route_type": "throw"}]}));
    fixture.assert_fails("trunkline-macvlan", &["setup", &path], &attachment("c2", &odd, json!({})), "\"throw\"");
}

/// The expected values are those of netavark's macvlan driver.
#[test]
fn setup_supports_features_of_built_in_driver() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    host.run("ip", "route add default via 192.168.99.254".split(' ')).unwrap();
    let subnets = json!([{"subnet": "10.1.0.0/24"}, {"subnet": "10.2.0.0/24"}]);
    let two = json!({"subnets": subnets});
    let metric = json!({"options": {"metric": "70"}});
    let rows = [
        ("two", &two, json!({}), "-br -4 address show eth0", "10.1.0.2/24 10.2.0.2/24"),
        ("two", &two, json!({"static_ips": ["10.2.0.9", "10.2.0.8"]}), "-br -4 address", "/24 10.2.0.9/24 10.2.0.8/24"),
        ("two", &two, json!({"static_ips": ["10.2.0.9"]}), "route", "default via 10.1.0.1 dev eth0"),
        ("source", &json!({"options": {"mode": "source"}}), json!({}), "-d link show eth0", "mode source"),
        ("queue", &json!({"options": {"bcqueuelen": "1234"}}), json!({}), "-d link show eth0", "bcqueuelen 1234"),
        ("metric", &metric, json!({}), "route", "metric 70"),
    ];
    for (name, settings, options, command, expected) in rows {
        let created = fixture.create(&network(name, settings.clone()));
        let container = Host::new("container").unwrap();
        let path = container.path().display().to_string();
        let request = attachment("c", &created, options);
        fixture.ok("trunkline-macvlan", &["setup", &path], &request);
        let shown = container.run("ip", command.split(' ')).unwrap().stdout;
        assert!(shown.contains(expected), "{expected:?} in:\n{shown}");
        // A second interface can request the same metric, and is then preferred.
        let second = attachment("c", &created, json!({"interface_name": "lan1"}));
        fixture.ok("trunkline-macvlan", &["setup", &path], &second);
        assert!(container.run("ip", "route get 203.0.113.1".split(' ')).unwrap().stdout.contains("dev lan1"));
        for request in [&second, &request] {
            fixture.ok("trunkline-macvlan", &["teardown", &path], request);
        }
    }
    let plan = fixture.trunkline("network create --dry-run --subnet 10.3.0.0/24 -o parent=eth0 -o bclim=-1 n");
    assert!(plan.contains("type macvlan mode bridge bclim -1"), "{plan}");
}

#[test]
fn setup_supports_overlay_and_passthru() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let overlay =
        network("ov", json!({"driver": "trunkline-overlay", "options": null, "subnets": null, "internal": true}));
    let created = fixture.create(&overlay);
    assert_eq!(created["subnets"], json!([{"subnet": "10.199.0.0/24", "gateway": "10.199.0.1"}]));
    let one = Host::new("one").unwrap();
    let two = Host::new("two").unwrap();
    for (id, container) in [("c1", &one), ("c2", &two)] {
        fixture.ok(
            "trunkline-overlay",
            &["setup", &container.path().display().to_string()],
            &attachment(id, &created, json!({})),
        );
    }
    ping(&one, "10.199.0.3");
    // `mode` is the option name of Podman's built-in driver. A passthru endpoint shares its parent's MAC address.
    let passthru = network("p", json!({"network_interface": "eth0", "options": {"mode": "passthru"}}));
    let created = fixture.create(&passthru);
    let third = Host::new("three").unwrap();
    let status = fixture.ok(
        "trunkline-macvlan",
        &["setup", &third.path().display().to_string()],
        &attachment("c3", &created, json!({})),
    );
    assert_eq!(status["interfaces"]["eth0"]["mac_address"], host.mac("eth0").unwrap().to_string());
}

#[test]
fn plugin_rejects_invalid_input() {
    let (_switch, host) = lan();
    let mut fixture = NetavarkFixture::new(&host);
    let assert_fails =
        |document: Value, part: &str| fixture.assert_fails("trunkline-macvlan", &["create"], &document, part);
    assert_fails(json!({}), "missing field `name`");
    assert_fails(json!({"name": "n".repeat(api::MAX_BODY)}), "exceeds the limit of 1048576 bytes");
    assert_fails(
        network("n", json!({"driver": "trunkline-ipvlan"})),
        "driver \"trunkline-ipvlan\", but this plugin is trunkline-macvlan",
    );
    assert_fails(network("n", json!({"options": {"perent": "eth0"}})), "parent");
    assert_fails(network("n", json!({"network_interface": "eth1"})), "parent: \"eth0\" and \"eth1\"");
    assert_fails(network("n", json!({"options": {"parent": "nonexistent"}})), "nonexistent");
    let ranged = json!({"subnets": [{"subnet": "10.0.0.0/24", "lease_range": {"start_ip": "10.0.0.10",
        "end_ip": "10.0.1.20"}}]});
    assert_fails(network("n", ranged), "10.0.0.10 to 10.0.1.20 is not a valid IP range in 10.0.0.0/24");
    // Podman would reject some of these itself, but only after the plugin had created the network.
    assert_fails(network("n", json!({"network_dns_servers": ["9.9.9.9"]})), "--dns");
    assert_fails(network("n", json!({"routes": [{"destination": "10.8.0.0/16"}]})), "requires a gateway");
    assert_fails(network("n", json!({"routes": [{"destination": "10.8.0.5/16", "gateway": "10.0.0.1"}]})), "10.8.0.5");
    assert_fails(network("n", json!({"options": {"parent": "eth0", "metric": "low"}})), "\"low\"");
    assert_fails(network("n", json!({"options": {"parent": "eth0", "no_default_route": "maybe"}})), "\"maybe\"");
    assert_fails(network("n", json!({"subnets": [{"subnet": "10.6.0.7/32"}]})), "no room for a gateway");
    assert_eq!(fixture.trunkline("network ls -q"), "");
    let options = json!({"parent": "eth0", "gateway": "10.6.0.1", "onlink": "true"});
    let tiny = fixture.create(&network("tiny", json!({"subnets": [{"subnet": "10.6.0.7/32"}], "options": options})));
    assert_eq!((&tiny["subnets"][0]["gateway"], &tiny["options"]), (&json!("10.6.0.7"), &options));

    let created = fixture.create(&network("mcv", json!({})));
    let container = Host::new("container").unwrap();
    let path = container.path().display().to_string();
    let setup = |overrides: Value, part: &str| {
        fixture.assert_fails("trunkline-macvlan", &["setup", &path], &attachment("c", &created, overrides), part)
    };
    setup(json!({"static_ips": ["10.9.9.9"]}), "10.9.9.9");
    setup(json!({"options": {"vrf": "red"}}), "option \"vrf\"");
    setup(json!({"static_mac": "01:00:00:00:00:00"}), "01:00:00:00:00:00");
    setup(json!({"interface_name": "a/b"}), "a/b");
    let request = attachment("c", &created, json!({}));
    fixture.assert_fails("trunkline-macvlan", &["setup", "/run/netns/nonexistent"], &request, "/run/netns/nonexistent");
    assert_eq!(container.links().unwrap(), ["lo"]);
    fixture.assert_fails("trunkline-macvlan", &["setup"], &request, "create, setup PATH, teardown PATH or info");
    fixture.assert_fails("trunkline-macvlan", &["check", &path], &request, "\"check ");
    fixture.assert_fails("trunkline-else", &["create"], &request, "trunkline-else");
    let published = {
        let mut request = request.clone();
        request["port_mappings"] =
            json!([{"container_port": 80, "host_ip": "", "host_port": 8080, "protocol": "tcp", "range": 1}]);
        request
    };
    let output = fixture.run("trunkline-macvlan", &["setup", &path], &published);
    assert!(output.status.success());
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    let info = json!({"version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0"});
    assert_eq!(fixture.ok("trunkline-macvlan", &["info"], &Value::Null), info);
    assert_eq!(fixture.ok("trunkline-macvlan", &[], &Value::Null), info);
    fixture.daemon.stop().unwrap();
    fixture.assert_fails("trunkline-macvlan", &["teardown", &path], &request, "[daemon_unreachable]");
    fixture.daemon.launch().unwrap();
    fixture.ok("trunkline-macvlan", &["teardown", &path], &request);
}

/// Netavark itself ignores SIGINT and SIGTERM during teardown, so the plugin must too.
#[test]
fn teardown_ignores_termination_signals() {
    let (_switch, host) = lan();
    let fixture = NetavarkFixture::new(&host);
    let created = fixture.create(&network("mcv", json!({})));
    let container = Host::new("container").unwrap();
    let path = container.path().display().to_string();
    let request = attachment("c", &created, json!({}));
    fixture.ok("trunkline-macvlan", &["setup", &path], &request);
    // Send only part of the input so that the plugin is still running when the signals arrive.
    let text = request.to_string();
    let (head, rest) = text.split_at(20);
    let mut command =
        host.command(&fixture.plugins.path().join("trunkline-macvlan").display().to_string(), ["teardown", &path]);
    command.env("TRUNKLINE_SOCKET", fixture.daemon.socket()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(head.as_bytes()).unwrap();
    let caught = |child: &Child| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim().to_owned();
        u64::from_str_radix(&mask, 16).unwrap() & (1 << 1 | 1 << 14) == (1 << 1 | 1 << 14)
    };
    while !caught(&child) {
        std::thread::yield_now();
    }
    for signal in ["-INT", "-TERM"] {
        host.run("kill", [signal, &child.id().to_string()]).unwrap();
    }
    input.write_all(rest.as_bytes()).unwrap();
    drop(input);
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{:?}", output);
    assert!(fixture.endpoints().is_empty());
}
