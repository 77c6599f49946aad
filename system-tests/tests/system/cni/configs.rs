//! Configurations as people have them: forms found in public ones, of the reference plugins, whereabouts and static,
//! with only the plugin's type replaced.

use crate::cni::rig::{Container, Lan, Outcome, Rig, address, with};
use serde_json::{Value, json};

/// The LAN of the rig, whose router is 10.20.0.1.
fn on_the_lan(test: impl FnOnce(&Lan, &Rig<'_>)) {
    let lan = Lan::new();
    let rig = Rig::ours(&lan.host);
    test(&lan, &rig);
}

/// A configuration on `p0` with these keys.
fn config(rig: &Rig<'_>, keys: &Value) -> Value {
    with(&rig.complete(json!({ "cniVersion": "1.0.0", "name": "n", "master": "p0" })), keys)
}

/// ADD for a container that `CNI_ARGS` says more of.
fn add_with(rig: &Rig<'_>, container: &Container, arguments: &str, config: &Value) -> Outcome {
    let netns = container.host.path();
    let netns = netns.to_str().unwrap();
    let variables =
        [("CNI_CONTAINERID", &*container.id), ("CNI_NETNS", netns), ("CNI_IFNAME", "eth0"), ("CNI_ARGS", arguments)];
    rig.call_with("ADD", &variables, config)
}

#[test]
fn ranges_of_whereabouts() {
    on_the_lan(|_, rig| {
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
            let result = rig.add(&c, &config(rig, &keys)).result();
            assert_eq!(address(&result), format!("10.20.0.{expected}/24"));
            assert!(c.ping("10.20.0.1"));
            rig.del(&c, &config(rig, &keys)).done();
        }
        // What is excluded is there for who names it, on the same LAN.
        let c = Container::new("fixed");
        let fixed = json!({ "type": "static", "addresses": [{ "address": "10.20.0.153/24" }] });
        rig.add(&c, &config(rig, &json!({ "name": "fixed", "ipam": fixed }))).result();
    });
}

#[test]
fn addresses_that_only_the_runtime_names() {
    on_the_lan(|_, rig| {
        let own = json!({ "capabilities": { "ips": true }, "ipam": { "type": "static" } });
        let own = config(rig, &own);
        // Before the first of them the network is not known, and that is no fault.
        rig.ask("STATUS", &with(&own, &json!({ "cniVersion": "1.1.0" }))).done();
        let more: [(&str, Value); 3] = [
            ("", json!({ "runtimeConfig": { "ips": ["10.20.0.77/24"] } })),
            ("", json!({ "args": { "cni": { "ips": ["10.20.0.78/24"] } } })),
            ("IgnoreUnknown=1;IP=10.20.0.79/24", json!({})),
        ];
        let mut containers = Vec::new();
        for (n, (arguments, keys)) in more.iter().enumerate() {
            let c = Container::new(&format!("c{n}"));
            let result = add_with(rig, &c, arguments, &with(&own, keys)).result();
            assert_eq!(address(&result), format!("10.20.0.7{}/24", 7 + n));
            assert!(c.ping("10.20.0.1"));
            containers.push(c);
        }
        rig.ask("STATUS", &with(&own, &json!({ "cniVersion": "1.1.0" }))).done();
        let c = Container::new("none");
        let (code, text) = rig.add(&c, &own).error();
        assert!(code == 7 && text.contains("static IPAM"), "{text}");
        let (code, text) = add_with(rig, &c, "IP=10.20.0.80", &with(&own, &json!({ "name": "bare" }))).error();
        assert!(code == 7 && text.contains("prefix length"), "{text}");
        containers.iter().for_each(|c| rig.del(c, &own).done());
    });
}

#[test]
fn links_without_an_address() {
    on_the_lan(|_, rig| {
        for (n, ipam) in [json!({ "ipam": {} }), json!({ "ipam": null }), json!({})].iter().enumerate() {
            let c = Container::new(&format!("c{n}"));
            let bare = config(rig, ipam);
            let result = rig.add(&c, &bare).result();
            assert_eq!((&result["ips"], c.addresses()), (&Value::Null, Vec::new()), "{result}");
            c.ip(&format!("address add 10.20.0.5{n}/24 dev eth0"));
            assert!(c.ping("10.20.0.1"));
            rig.check(&c, &bare, &result).done();
            rig.del(&c, &bare).done();
        }
    });
}

#[test]
fn several_definitions_on_one_subnet() {
    on_the_lan(|_, rig| {
        let fixed = |name: &str, address: &str| {
            let ipam = json!({ "type": "static", "addresses": [{ "address": address }] });
            config(rig, &json!({ "name": name, "ipam": ipam }))
        };
        let [a, b, c] = ["a", "b", "c"].map(Container::new);
        rig.add(&a, &fixed("a", "10.20.0.101/24")).result();
        rig.add(&b, &fixed("b", "10.20.0.102/24")).result();
        assert!(a.ping("10.20.0.102"));
        let (_, text) = rig.add(&c, &fixed("c", "10.20.0.101/24")).error();
        assert!(text.contains("10.20.0.101"), "{text}");
        rig.add(&c, &fixed("d", "10.20.0.103/25")).result();
    });
}

#[test]
fn keys_in_any_case() {
    on_the_lan(|_, rig| {
        let c = Container::new("c");
        let keys = json!({ "Mode": "private", "MTU": 1400, "ipam": { "type": "host-local", "subnet": "10.20.0.0/24",
            "rangestart": "10.20.0.90", "rangeend": "10.20.0.95" } });
        assert_eq!(address(&rig.add(&c, &config(rig, &keys)).result()), "10.20.0.90/24");
        let shown = c.ip("-d link show eth0");
        assert!(shown.contains("mtu 1400") && shown.contains("mode private"), "{shown}");
        rig.del(&c, &config(rig, &keys)).done();
        // One that nobody knows may be the one that says which LAN.
        let (code, text) = rig.add(&c, &config(rig, &with(&keys, &json!({ "vlanTag": 7 })))).error();
        assert!(code == 2 && text.contains("vlanTag"), "{text}");
    });
}

#[test]
fn the_oldest_versions() {
    on_the_lan(|_, rig| {
        let c = Container::new("c");
        let plan =
            json!({ "ipam": { "type": "host-local", "subnet": "10.20.0.0/24", "routes": [{ "dst": "0.0.0.0/0" }] } });
        for version in [Value::Null, json!(""), json!("0.1.0"), json!("0.2.0")] {
            let old = with(&config(rig, &plan), &json!({ "cniVersion": version }));
            let result = rig.add(&c, &old).result();
            assert_eq!(result["ip4"]["ip"], c.addresses()[0], "{result}");
            assert_eq!(result["ip4"]["gateway"], "10.20.0.1");
            assert_eq!(result["cniVersion"], if version == "0.2.0" { "0.2.0" } else { "0.1.0" });
            rig.del(&c, &old).done();
            assert!(c.addresses().is_empty());
        }
        // What was attached goes by any later text of its configuration.
        for later in [json!({ "cniVersion": null }), json!({ "cniVersion": "9.9.9", "mtu": "many", "vlanTag": 7 })] {
            rig.add(&c, &config(rig, &plan)).result();
            rig.del(&c, &with(&config(rig, &plan), &later)).done();
            assert!(c.addresses().is_empty());
        }
    });
}

/// Nobody logs in to every node to remove a network that has no pod.
#[test]
fn what_no_pod_uses_gives_way_to_a_changed_configuration() {
    on_the_lan(|_, rig| {
        let [a, b] = ["a", "b"].map(Container::new);
        let ipam = json!({ "type": "host-local", "subnet": "10.20.0.0/24", "rangeStart": "10.20.0.10",
            "rangeEnd": "10.20.0.11" });
        let old = config(rig, &json!({ "cniVersion": "1.1.0", "mode": "passthru", "ipam": ipam }));
        let changed = with(&old, &json!({ "mode": "bridge", "mtu": 1400, "ipam": { "rangeEnd": "10.20.0.99" } }));
        let other = with(&changed, &json!({ "name": "other" }));
        rig.add(&a, &old).result();
        assert_eq!(rig.add(&b, &changed).error().0, 7);
        assert_eq!(rig.ask("STATUS", &changed).error().0, 7);
        assert!(rig.add(&b, &other).error().1.contains("passthru"));
        rig.del(&a, &old).done();
        rig.ask("STATUS", &changed).done();
        rig.ask("STATUS", &other).done();
        rig.add(&b, &other).result();
        rig.add(&a, &changed).result();
        assert!(a.ip("link show eth0").contains("mtu 1400"));
        // One that was made by hand does not.
        rig.trunkline("network create --subnet 10.21.0.0/24 -o parent=p0 hand");
        let (code, text) =
            rig.call("ADD", "c", &a.host.path(), "eth1", &with(&changed, &json!({ "name": "hand" }))).error();
        assert!(code == 7 && text.contains("[network_mismatch]"), "{text}");
    });
}

#[test]
fn gateways_outside_the_subnet() {
    on_the_lan(|lan, rig| {
        lan.router.run("ip", "address add fe80::1/64 dev eth0 nodad".split(' ')).unwrap();
        lan.router.run("ip", "address add 2001:db8:ffff::1/128 dev lo".split(' ')).unwrap();
        lan.router.run("ip", "-6 route add 2001:db8:5::/64 dev eth0".split(' ')).unwrap();
        let [six, part] = ["six", "part"].map(Container::new);
        let ipam = json!({ "type": "static", "addresses": [{ "address": "2001:db8:5::9/64", "gateway": "fe80::1" }],
            "routes": [{ "dst": "::/0", "gw": "fe80::1" }] });
        rig.add(&six, &config(rig, &json!({ "name": "six", "ipam": ipam }))).result();
        assert!(six.ping("2001:db8:ffff::1"), "{}", six.ip("-6 route"));
        let ipam = json!({ "type": "host-local", "subnet": "10.20.0.128/25", "gateway": "10.20.0.1",
            "routes": [{ "dst": "0.0.0.0/0" }] });
        let result = rig.add(&part, &config(rig, &json!({ "name": "part", "ipam": ipam }))).result();
        assert_eq!(result["ips"][0]["gateway"], "10.20.0.1");
        assert!(part.ping("10.20.0.1"), "{}", part.ip("route"));
    });
}

#[test]
fn addresses_from_a_dhcp_server() {
    on_the_lan(|lan, rig| {
        let options = ["--dhcp-option=option:dns-server,10.20.0.53", "--domain=home.arpa"];
        let server = lab::DhcpServer::dnsmasq(&lan.router, "10.20.0.200,10.20.0.210,2m", &options).unwrap();
        let c = Container::new("c");
        let config = config(rig, &json!({ "name": "leased", "ipam": { "type": "dhcp" } }));
        let result = rig.add(&c, &config).result();
        assert!(result["ips"][0]["address"].as_str().unwrap().starts_with("10.20.0.2"), "{result}");
        assert_eq!(result["dns"], json!({ "nameservers": ["10.20.0.53"], "search": ["home.arpa"] }));
        assert!(c.ping("10.20.0.1"), "{}", c.ip("route"));
        assert!(c.ip("route").contains("default via 10.20.0.1"));
        rig.del(&c, &config).done();
        // The server writes its file when it has the time.
        lab::until!(server.leases().is_empty());
    });
}

#[test]
fn what_is_refused_names_the_way() {
    on_the_lan(|_, rig| {
        let c = Container::new("c");
        let two = json!([{ "address": "10.20.0.90/24" }, { "address": "198.51.100.90/24" }]);
        for (ipam, word) in [
            (json!({ "type": "spiderpool" }), "ipam.subnet"),
            (json!({ "type": "static", "addresses": two }), "second interface"),
            (
                json!({ "type": "host-local", "ranges": [[{ "subnet": "10.20.0.0/24" }],
                    [{ "subnet": "10.21.0.0/24" }]] }),
                "second interface",
            ),
        ] {
            let (code, text) = rig.add(&c, &config(rig, &json!({ "ipam": ipam }))).error();
            assert!(code == 2 && text.contains(word), "{text}");
        }
        assert_eq!(rig.trunkline("network ls -q"), "");
    });
}
