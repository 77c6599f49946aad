//! Compares the addresses and routes that Trunkline and the reference plugins derive from one configuration.

use serde_json::{Value, json};

use crate::cni::fixture::{CniFixture, Container, Lan, PluginKind, SUBNET, with};

fn range(first: u8, last: u8) -> Value {
    json!({ "subnet": SUBNET, "rangeStart": format!("10.20.0.{first}"), "rangeEnd": format!("10.20.0.{last}") })
}

/// Returns a configuration named `name` with only the given `ipam` section.
fn config(fixture: &CniFixture<'_>, name: &str, ipam: &Value) -> Value {
    fixture.complete(json!({ "cniVersion": "1.0.0", "name": name, "type": "macvlan", "master": "p0", "ipam": ipam }))
}

/// Returns the container's IPv4 unicast routes as `DESTINATION` or `DESTINATION via GATEWAY`.
fn routes(container: &Container) -> Vec<String> {
    let shown = container.ip("route");
    let all = shown.lines().map(|line| line.split(" dev ").next().unwrap().to_owned());
    all.filter(|route| route != "224.0.0.0/4" && route != "255.255.255.255").collect()
}

/// Runs `test` with each plugin, on a host that has an address and a default route on the LAN.
fn with_both(test: impl Fn(&Lan, &CniFixture<'_>)) {
    for kind in [PluginKind::Reference, PluginKind::Trunkline] {
        let lan = Lan::new();
        lan.host.add_address("p0", "10.20.0.250/24").unwrap();
        lan.host.run("ip", "route add default via 10.20.0.1".split(' ')).unwrap();
        println!("plugin: {kind:?}");
        test(&lan, &CniFixture::start(kind, &lan.host));
    }
}

#[test]
fn ipam_sections_give_same_addresses_and_routes() {
    let default = json!([{ "dst": "0.0.0.0/0" }]);
    let fixed =
        |addresses: Value, routes: &Value| json!({ "type": "static", "addresses": addresses, "routes": routes });
    let rows: [(Value, &[&str], &[&str]); 5] = [
        (
            json!({ "type": "host-local", "routes": default,
                "ranges": [[{ "subnet": "10.21.0.0/24" }], [range(10, 11)], [range(20, 21)]] }),
            &["10.21.0.2/24", "10.20.0.10/24", "10.20.0.20/24"],
            &["default via 10.21.0.1", SUBNET, "10.21.0.0/24"],
        ),
        (
            fixed(
                json!([{ "address": "10.20.0.30/24" }, { "address": "10.22.0.5/24", "gateway": "10.22.0.1" }]),
                &default,
            ),
            &["10.20.0.30/24", "10.22.0.5/24"],
            &["default via 10.22.0.1", SUBNET, "10.22.0.0/24"],
        ),
        // Without a gateway, routes are on-link even though the host knows a router.
        (
            fixed(json!([{ "address": "10.20.0.40/24" }]), &json!([{ "dst": "203.0.113.0/24" }])),
            &["10.20.0.40/24"],
            &[SUBNET, "203.0.113.0/24"],
        ),
        (
            fixed(json!([{ "address": "10.20.0.50/24" }, { "address": "10.20.0.51/24" }]), &json!([])),
            &["10.20.0.50/24", "10.20.0.51/24"],
            &[SUBNET],
        ),
        (
            fixed(json!([{ "address": "10.23.0.1/24", "gateway": "10.23.0.1" }]), &json!([])),
            &["10.23.0.1/24"],
            &["10.23.0.0/24"],
        ),
    ];
    with_both(|_, fixture| {
        for (n, (ipam, addresses, expected_routes)) in rows.iter().enumerate() {
            let c = Container::new(&format!("c{n}"));
            let config = config(fixture, &format!("n{n}"), ipam);
            let result = fixture.add(&c, &config).result();
            let listed: Vec<&str> =
                result["ips"].as_array().unwrap().iter().map(|ip| ip["address"].as_str().unwrap()).collect();
            assert_eq!(listed, *addresses, "{ipam}");
            assert_eq!(c.addresses(), *addresses, "{ipam}");
            assert_eq!(routes(&c), *expected_routes, "{ipam}");
            fixture.del(&c, &config).assert_ok();
        }
    });
}

#[test]
fn ranges_of_one_subnet_are_used_in_order_until_exhausted() {
    with_both(|_, fixture| {
        let ipam = json!({ "type": "host-local", "ranges": [[range(135, 135), range(133, 133)]] });
        let config = config(fixture, "n", &ipam);
        let [a, b, c] = ["a", "b", "c"].map(Container::new);
        fixture.add(&a, &config).result();
        fixture.add(&b, &config).result();
        fixture.add(&c, &config).error();
        assert_eq!([a.addresses(), b.addresses()].concat(), ["10.20.0.135/24", "10.20.0.133/24"]);
    });
}

#[test]
fn container_can_be_the_gateway_of_other_containers() {
    with_both(|_, fixture| {
        let clients = json!({ "type": "host-local", "subnet": "10.23.0.0/24", "routes": [{ "dst": "0.0.0.0/0" }] });
        let own = json!({ "type": "static", "addresses": [{ "address": "10.23.0.1/24", "gateway": "10.23.0.1" }] });
        let [early, router, late] = ["early", "router", "late"].map(Container::new);
        fixture.add(&early, &config(fixture, "early", &clients)).result();
        fixture.add(&router, &config(fixture, "router", &own)).result();
        fixture.add(&late, &config(fixture, "late", &with(&clients, &json!({ "rangeStart": "10.23.0.9" })))).result();
        router.ip("address add 203.0.113.1/32 dev eth0");
        assert!(early.ping("203.0.113.1"));
        assert!(late.ping("203.0.113.1"));
    });
}

#[test]
fn missing_master_selects_interface_of_default_route() {
    with_both(|lan, fixture| {
        let c = Container::new("c");
        let config = fixture.config("1.0.0", &json!({ "master": null }));
        fixture.add(&c, &config).result();
        assert!(c.ping("10.20.0.1"));
        fixture.del(&c, &config).assert_ok();
        lan.host.run("ip", "link set p0 down".split(' ')).unwrap();
        // Trunkline keeps the parent of a network that it knows, because a host can boot before its router.
        let unknown = fixture.config("1.0.0", &json!({ "master": null, "name": "other" }));
        assert!(fixture.add(&c, &unknown).error().1.contains("default route"));
    });
}
