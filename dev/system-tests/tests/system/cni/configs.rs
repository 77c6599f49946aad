//! Compatibility with real-world configurations for the reference, whereabouts and static CNI plugins.
//!
//! Only the plugin's `type` is changed.

use serde_json::{Value, json};

use crate::cni::fixture::{CniFixture, Container, Lan, Outcome, address, with};

/// Runs `test` on a LAN whose router is 10.20.0.1.
fn with_lan(test: impl FnOnce(&Lan, &CniFixture<'_>)) {
    let lan = Lan::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    test(&lan, &fixture);
}

/// Returns a minimal configuration for the parent `p0`, merged with `keys`.
fn config(fixture: &CniFixture<'_>, keys: &Value) -> Value {
    with(&fixture.complete(json!({ "cniVersion": "1.0.0", "name": "n", "master": "p0" })), keys)
}

/// Calls ADD with `CNI_ARGS` set to `arguments`.
fn add_with(fixture: &CniFixture<'_>, container: &Container, arguments: &str, config: &Value) -> Outcome {
    let netns = container.host.path();
    let netns = netns.to_str().unwrap();
    let variables =
        [("CNI_CONTAINERID", &*container.id), ("CNI_NETNS", netns), ("CNI_IFNAME", "eth0"), ("CNI_ARGS", arguments)];
    fixture.call_with("ADD", &variables, config)
}

#[test]
fn whereabouts_ranges_are_supported() {
    with_lan(|_, fixture| {
        for (n, (ipam, expected)) in [
            (json!({ "range": "10.20.0.0/24", "range_start": "10.20.0.100", "range_end": "10.20.0.120" }), "100"),
            (json!({ "range": "10.20.0.130-10.20.0.140/24" }), "130"),
            (json!({ "range": "10.20.0.150-10.20.0.155/24", "exclude": ["10.20.0.150/31", "10.20.0.153/32"] }), "152"),
            (json!({ "ipRanges": [{ "range": "10.20.0.160-10.20.0.165/24" }, { "range": "fd00:20::/64" }] }), "160"),
        ]
        .into_iter()
        .enumerate()
        {
            let plan = json!({ "type": "whereabouts", "log_level": "debug", "gateway": "10.20.0.1",
                "routes": [{ "dst": "0.0.0.0/0" }] });
            let c = Container::new(&format!("c{n}"));
            let keys = json!({ "name": format!("n{n}"), "ipam": with(&plan, &ipam) });
            let result = fixture.add(&c, &config(fixture, &keys)).result();
            assert_eq!(address(&result), format!("10.20.0.{expected}/24"));
            assert!(c.ping("10.20.0.1"));
            fixture.del(&c, &config(fixture, &keys)).assert_ok();
        }
        // An excluded address can still be assigned statically on the same LAN.
        let c = Container::new("fixed");
        let fixed = json!({ "type": "static", "addresses": [{ "address": "10.20.0.153/24" }] });
        fixture.add(&c, &config(fixture, &json!({ "name": "fixed", "ipam": fixed }))).result();
    });
}

#[test]
fn static_ipam_uses_addresses_from_runtime() {
    with_lan(|_, fixture| {
        let own = json!({ "capabilities": { "ips": true }, "ipam": { "type": "static" } });
        let own = config(fixture, &own);
        // STATUS succeeds even though the network does not exist until the first ADD.
        fixture.call_global("STATUS", &with(&own, &json!({ "cniVersion": "1.1.0" }))).assert_ok();
        let overrides: [(&str, Value); 3] = [
            ("", json!({ "runtimeConfig": { "ips": ["10.20.0.77/24"] } })),
            ("", json!({ "args": { "cni": { "ips": ["10.20.0.78/24"] } } })),
            ("IgnoreUnknown=1;IP=10.20.0.79/24", json!({})),
        ];
        let mut containers = Vec::new();
        for (n, (arguments, keys)) in overrides.iter().enumerate() {
            let c = Container::new(&format!("c{n}"));
            let result = add_with(fixture, &c, arguments, &with(&own, keys)).result();
            assert_eq!(address(&result), format!("10.20.0.7{}/24", 7 + n));
            assert!(c.ping("10.20.0.1"));
            containers.push(c);
        }
        fixture.call_global("STATUS", &with(&own, &json!({ "cniVersion": "1.1.0" }))).assert_ok();
        let c = Container::new("none");
        let (code, text) = fixture.add(&c, &own).error();
        assert!(code == 7, "{text}");
        assert!(text.contains("static IPAM"), "{text}");
        let (code, text) = add_with(fixture, &c, "IP=10.20.0.80", &with(&own, &json!({ "name": "bare" }))).error();
        assert!(code == 7, "{text}");
        assert!(text.contains("prefix length"), "{text}");
        for c in &containers {
            fixture.del(c, &own).assert_ok();
        }
    });
}

#[test]
fn empty_ipam_creates_interface_without_address() {
    with_lan(|_, fixture| {
        for (n, ipam) in [json!({ "ipam": {} }), json!({ "ipam": null }), json!({})].iter().enumerate() {
            let c = Container::new(&format!("c{n}"));
            let bare = config(fixture, ipam);
            let result = fixture.add(&c, &bare).result();
            assert_eq!((&result["ips"], c.addresses()), (&Value::Null, Vec::new()), "{result}");
            c.ip(&format!("address add 10.20.0.5{n}/24 dev eth0"));
            assert!(c.ping("10.20.0.1"));
            fixture.check(&c, &bare, &result).assert_ok();
            fixture.del(&c, &bare).assert_ok();
        }
    });
}

#[test]
fn multiple_configs_can_share_subnet() {
    with_lan(|_, fixture| {
        let fixed = |name: &str, address: &str| {
            let ipam = json!({ "type": "static", "addresses": [{ "address": address }] });
            config(fixture, &json!({ "name": name, "ipam": ipam }))
        };
        let [a, b, c] = ["a", "b", "c"].map(Container::new);
        fixture.add(&a, &fixed("a", "10.20.0.101/24")).result();
        fixture.add(&b, &fixed("b", "10.20.0.102/24")).result();
        assert!(a.ping("10.20.0.102"));
        let (_, text) = fixture.add(&c, &fixed("c", "10.20.0.101/24")).error();
        assert!(text.contains("10.20.0.101"), "{text}");
        fixture.add(&c, &fixed("d", "10.20.0.103/25")).result();
    });
}

#[test]
fn config_keys_are_case_insensitive() {
    with_lan(|_, fixture| {
        let c = Container::new("c");
        let keys = json!({ "Mode": "private", "MTU": 1400, "ipam": { "type": "host-local", "subnet": "10.20.0.0/24",
            "rangestart": "10.20.0.90", "rangeend": "10.20.0.95" } });
        assert_eq!(address(&fixture.add(&c, &config(fixture, &keys)).result()), "10.20.0.90/24");
        let shown = c.ip("-d link show eth0");
        assert!(shown.contains("mtu 1400"), "{shown}");
        assert!(shown.contains("mode private"), "{shown}");
        fixture.del(&c, &config(fixture, &keys)).assert_ok();
        // Unknown keys are rejected because ignoring one could attach the container to the wrong LAN.
        let (code, text) = fixture.add(&c, &config(fixture, &with(&keys, &json!({ "vlanTag": 7 })))).error();
        assert!(code == 2, "{text}");
        assert!(text.contains("vlanTag"), "{text}");
    });
}

#[test]
fn legacy_cni_versions_are_supported() {
    with_lan(|_, fixture| {
        let c = Container::new("c");
        let plan =
            json!({ "ipam": { "type": "host-local", "subnet": "10.20.0.0/24", "routes": [{ "dst": "0.0.0.0/0" }] } });
        for version in [Value::Null, json!(""), json!("0.1.0"), json!("0.2.0")] {
            let old = with(&config(fixture, &plan), &json!({ "cniVersion": version }));
            let result = fixture.add(&c, &old).result();
            assert_eq!(result["ip4"]["ip"], c.addresses()[0], "{result}");
            assert_eq!(result["ip4"]["gateway"], "10.20.0.1");
            assert_eq!(result["cniVersion"], if version == "0.2.0" { "0.2.0" } else { "0.1.0" });
            fixture.del(&c, &old).assert_ok();
            assert!(c.addresses().is_empty());
        }
        // DEL succeeds even if the configuration has changed or become invalid since ADD.
        for later in [json!({ "cniVersion": null }), json!({ "cniVersion": "9.9.9", "mtu": "many", "vlanTag": 7 })] {
            fixture.add(&c, &config(fixture, &plan)).result();
            fixture.del(&c, &with(&config(fixture, &plan), &later)).assert_ok();
            assert!(c.addresses().is_empty());
        }
    });
}

/// Operators should not have to remove an unused network from every node to change its configuration.
#[test]
fn changed_config_replaces_unused_network() {
    with_lan(|_, fixture| {
        let [a, b] = ["a", "b"].map(Container::new);
        let ipam = json!({ "type": "host-local", "subnet": "10.20.0.0/24", "rangeStart": "10.20.0.10",
            "rangeEnd": "10.20.0.11" });
        let old = config(fixture, &json!({ "cniVersion": "1.1.0", "mode": "passthru", "ipam": ipam }));
        let changed = with(&old, &json!({ "mode": "bridge", "mtu": 1400, "ipam": { "rangeEnd": "10.20.0.99" } }));
        let other = with(&changed, &json!({ "name": "other" }));
        fixture.add(&a, &old).result();
        assert_eq!(fixture.add(&b, &changed).error().0, 7);
        assert_eq!(fixture.call_global("STATUS", &changed).error().0, 7);
        assert!(fixture.add(&b, &other).error().1.contains("passthru"));
        fixture.del(&a, &old).assert_ok();
        fixture.call_global("STATUS", &changed).assert_ok();
        fixture.call_global("STATUS", &other).assert_ok();
        fixture.add(&b, &other).result();
        fixture.add(&a, &changed).result();
        assert!(a.ip("link show eth0").contains("mtu 1400"));
        // A manually created network is never replaced.
        fixture.trunkline("network create --subnet 10.21.0.0/24 -o parent=p0 hand");
        let (code, text) =
            fixture.call("ADD", "c", &a.host.path(), "eth1", &with(&changed, &json!({ "name": "hand" }))).error();
        assert!(code == 7, "{text}");
        assert!(text.contains("[network_mismatch]"), "{text}");
    });
}

#[test]
fn route_settings_are_applied_and_reported() {
    with_lan(|_, fixture| {
        let c = Container::new("c");
        let routes = json!([
            { "dst": "10.7.0.0/16", "gw": "10.20.0.1", "mtu": 1400, "advmss": 1360 },
            { "dst": "0.0.0.0/0", "gw": "10.20.0.1", "table": 1000 },
        ]);
        let ipam = json!({ "type": "host-local", "subnet": "10.20.0.0/24", "routes": routes });
        let config = config(fixture, &json!({ "cniVersion": "1.1.0", "ipam": ipam }));
        let result = fixture.add(&c, &config).result();
        assert_eq!(result["routes"], routes);
        assert!(c.ip("route show 10.7.0.0/16").contains("mtu 1400 advmss 1360"), "{}", c.ip("route"));
        assert!(c.ip("route show table 1000").contains("default via 10.20.0.1"));
        fixture.check(&c, &config, &result).assert_ok();
    });
}

#[test]
fn gateway_outside_subnet_is_reachable() {
    with_lan(|lan, fixture| {
        lan.router.run("ip", "address add fe80::1/64 dev eth0 nodad".split(' ')).unwrap();
        lan.router.run("ip", "address add 2001:db8:ffff::1/128 dev lo".split(' ')).unwrap();
        lan.router.run("ip", "-6 route add 2001:db8:5::/64 dev eth0".split(' ')).unwrap();
        let [six, part] = ["six", "part"].map(Container::new);
        let ipam = json!({ "type": "static", "addresses": [{ "address": "2001:db8:5::9/64", "gateway": "fe80::1" }],
            "routes": [{ "dst": "::/0", "gw": "fe80::1" }] });
        fixture.add(&six, &config(fixture, &json!({ "name": "six", "ipam": ipam }))).result();
        assert!(six.ping("2001:db8:ffff::1"), "{}", six.ip("-6 route"));
        let ipam = json!({ "type": "host-local", "subnet": "10.20.0.128/25", "gateway": "10.20.0.1",
            "routes": [{ "dst": "0.0.0.0/0" }] });
        let result = fixture.add(&part, &config(fixture, &json!({ "name": "part", "ipam": ipam }))).result();
        assert_eq!(result["ips"][0]["gateway"], "10.20.0.1");
        assert!(part.ping("10.20.0.1"), "{}", part.ip("route"));
    });
}

#[test]
fn dhcp_ipam_leases_address() {
    with_lan(|lan, fixture| {
        let options = ["--dhcp-option=option:dns-server,10.20.0.53", "--domain=home.arpa"];
        let server = testkit::DhcpServer::dnsmasq(&lan.router, "10.20.0.200,10.20.0.210,2m", &options).unwrap();
        let c = Container::new("c");
        let config = config(fixture, &json!({ "name": "leased", "ipam": { "type": "dhcp" } }));
        let netns = c.host.path();
        let variables = [
            ("CNI_CONTAINERID", "c"),
            ("CNI_NETNS", netns.to_str().unwrap()),
            ("CNI_IFNAME", "eth0"),
            ("CNI_ARGS", "IgnoreUnknown=1;K8S_POD_NAME=wiki"),
        ];
        let result = fixture.call_with("ADD", &variables, &config).result();
        assert!(result["ips"][0]["address"].as_str().unwrap().starts_with("10.20.0.2"), "{result}");
        testkit::until!(server.leases().contains(" wiki "));
        assert_eq!(result["dns"], json!({ "nameservers": ["10.20.0.53"], "search": ["home.arpa"] }));
        assert!(c.ping("10.20.0.1"), "{}", c.ip("route"));
        assert!(c.ip("route").contains("default via 10.20.0.1"));
        fixture.del(&c, &config).assert_ok();
        fixture.trunkline("network rm leased");
    });
}
