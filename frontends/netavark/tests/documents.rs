//! Tests the conversions between netavark's types and the daemon's API types.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

use std::net::{IpAddr, Ipv4Addr};

use model::view::EndpointView;
use model::{DriverKind, NetworkSpec, Runtime};
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use serde_json::{Value, json};
use trunkline_netavark::creation;
use trunkline_netavark::document::{Attachment, Network};
use trunkline_netavark::spec::{self, NetworkTarget};

fn network(value: Value) -> Network {
    serde_json::from_value(value).unwrap()
}

fn defined(value: Value) -> NetworkSpec {
    match spec::network(DriverKind::Macvlan, &network(value)).unwrap() {
        NetworkTarget::Defined(spec) => spec,
        bound => panic!("{bound:?}"),
    }
}

/// The input is adapted from the example in netavark's documentation.
#[test]
fn podman_network_converts_to_spec() {
    let spec = defined(json!({
        "dns_enabled": false, "driver": "trunkline-macvlan", "internal": true, "ipv6_enabled": true, "name": "example1",
        "id": "2f259bab93aaaaa2542ba43ef33eb990d0999ee1b9924b557b7be53c0b7a1bb9", "created": "2022-01-01T00:00:00Z",
        "network_interface": "eth0.215", "options": {"mtu": "1400", "mode": "vepa"},
        "ipam_options": {"driver": "host-local"},
        "subnets": [
            {"subnet": "192.168.1.0/24", "gateway": "192.168.1.1", "lease_range": {"start_ip": "192.168.1.10"}},
            {"subnet": "fd00:1::/64", "gateway": null, "lease_range": null},
        ],
        "network_dns_servers": ["9.9.9.9"], "labels": {"a": "b"}, "unknown_field": {},
    }));
    let options = [("macvlan_mode", "vepa"), ("mtu", "1400"), ("parent", "eth0.215")];
    assert_eq!(
        spec,
        NetworkSpec {
            name: "example1".into(),
            driver: "macvlan".into(),
            subnets: vec!["192.168.1.0/24".into(), "fd00:1::/64".into()],
            gateways: vec!["192.168.1.1".into()],
            ip_ranges: vec!["192.168.1.10-192.168.1.255".into()],
            ipv6: true,
            internal: true,
            labels: [("a".into(), "b".into())].into(),
            options: options.map(|(key, value)| (key.into(), value.into())).into(),
            ..NetworkSpec::default()
        }
    );
    spec.resolve().unwrap();
}

#[test]
fn unknown_container_option_is_rejected() {
    let requested = |options: Value| {
        let network = json!({ "name": "n", "driver": "trunkline-macvlan" });
        let own = json!({ "interface_name": "eth0", "options": options });
        let document = json!({ "container_id": "c", "network": network, "network_options": own });
        spec::endpoint(&serde_json::from_value::<Attachment>(document).unwrap()).map(|e| e.options)
    };
    let options = requested(json!({ "egress_rate": "1mbit", "label.app": "db" })).unwrap();
    assert_eq!((options.bandwidth.to_string().as_str(), options.labels.len()), ("out 1mbit", 2));
    let error = requested(json!({ "egres_rate": "1mbit" })).unwrap_err();
    assert!(error.to_string().contains("did you mean egress_rate?"), "{error}");
}

#[test]
fn alias_that_starts_the_containers_id_is_kept() {
    let id = "db".repeat(32);
    let network = json!({ "name": "n", "driver": "trunkline-macvlan" });
    let own = json!({ "interface_name": "eth0", "aliases": ["db", id[..12]] });
    let document = json!({ "container_id": id, "network": network, "network_options": own });
    let endpoint = spec::endpoint(&serde_json::from_value::<Attachment>(document).unwrap()).unwrap();
    assert_eq!(endpoint.aliases, ["db"]);
}

#[test]
fn route_and_ipam_options_are_translated_or_rejected() {
    let requested = |driver: &str, options: Value, ifname: &str| {
        let network = json!({ "name": "n", "driver": driver, "options": options });
        let document =
            json!({ "container_id": "c", "network": network, "network_options": { "interface_name": ifname } });
        spec::endpoint(&serde_json::from_value::<Attachment>(document).unwrap()).map(|e| (e.options.metric, e.routes))
    };
    assert_eq!(requested("trunkline-macvlan", json!({}), "eth0").unwrap(), (Some(99), None));
    assert_eq!(requested("trunkline-macvlan", json!({}), "eth1").unwrap(), (Some(98), None));
    assert_eq!(requested("trunkline-overlay", json!({}), "lan").unwrap(), (Some(99), None));
    assert_eq!(requested("trunkline-macvlan", json!({ "metric": "70" }), "eth1").unwrap(), (Some(70), None));
    for value in ["1", "true", "True", "T"] {
        let (_, routes) = requested("trunkline-macvlan", json!({ "no_default_route": value }), "eth0").unwrap();
        assert_eq!(routes, Some(Vec::new()), "{value}");
    }
    assert!(requested("trunkline-overlay", json!({ "no_default_route": "1" }), "eth0").is_err());
    assert!(requested("trunkline-macvlan", json!({ "metric": "low" }), "eth0").is_err());
    let driver = |driver: &str, subnets: Value| {
        let document = json!({ "name": "n", "driver": "trunkline-macvlan", "options": { "parent": "eth0" },
            "ipam_options": { "driver": driver }, "subnets": subnets });
        spec::network(DriverKind::Macvlan, &network(document))
    };
    assert!(driver("host-local", json!([])).is_ok());
    assert!(driver("none", json!([])).is_ok());
    assert!(driver("none", json!([{ "subnet": "10.0.0.0/24" }])).is_err());
    for (name, subnets, uses_dhcp) in [
        ("dhcp", json!([]), true),
        ("", json!([]), true),
        ("", json!([{ "subnet": "10.0.0.0/24" }]), false),
        ("none", json!([]), false),
    ] {
        let target = driver(name, subnets).unwrap();
        assert_eq!(target.definition().unwrap().options.contains_key("dhcp"), uses_dhcp, "{name}");
    }
}

#[test]
fn driver_is_selected_by_file_name() {
    for kind in [DriverKind::Macvlan, DriverKind::Ipvlan, DriverKind::Overlay] {
        assert_eq!(spec::driver(spec::file_name(kind)), Some(kind));
    }
    assert_eq!(spec::driver("trunkline-netavark"), None);
    assert_eq!(spec::driver("macvlan"), None);
}

/// Generates an address in 10.0.0.0/8.
fn address() -> impl Strategy<Value = IpAddr> {
    any::<[u8; 3]>().prop_map(|[a, b, c]| IpAddr::V4(Ipv4Addr::new(10, a, b, c)))
}

proptest! {
    #[test]
    fn lease_range_is_preserved_or_rejected(
        length in 8u8..=32,
        base in address(),
        start in of(address()),
        end in of(address())
    ) {
        let subnet = ipnet::IpNet::new(base, length).unwrap().trunc();
        let document = json!({"name": "n", "driver": "trunkline-macvlan",
            "subnets": [{"subnet": subnet, "lease_range": {"start_ip": start, "end_ip": end}}]});
        let (first, last) = (start.unwrap_or(subnet.network()), end.unwrap_or(subnet.broadcast()));
        let valid = first <= last && subnet.contains(&first) && subnet.contains(&last);
        match spec::network(DriverKind::Macvlan, &network(document)) {
            Ok(NetworkTarget::Defined(spec)) => {
                let range: model::AddressRange = spec.ip_ranges[0].parse().unwrap();
                prop_assert!(valid && range.first() == first && range.last() == last);
            }
            other => prop_assert!(!valid && other.is_err()),
        }
    }

    #[test]
    fn with_gateways_fills_only_missing_gateways(
        length in 8u8..=32,
        base in address(),
        given in any::<bool>(),
        internal in any::<bool>()
    ) {
        let prefix = ipnet::IpNet::new(base, length).unwrap().trunc();
        let gateway = given.then(|| prefix.broadcast());
        let planned = [model::Subnet { gateway, ..model::Subnet::bare(prefix) }];
        let requested = NetworkSpec { name: "n".into(), internal, ..NetworkSpec::default() };
        let completed = spec::with_gateways(&requested, &planned);
        if internal {
            prop_assert_eq!(completed, requested);
        } else {
            prop_assert_eq!(&completed.subnets, &[prefix.to_string()]);
            match completed.gateways.as_slice() {
                [] => prop_assert!(length == 32 && !given),
                [one] => {
                    let one: IpAddr = one.parse().unwrap();
                    prop_assert!(prefix.contains(&one) && (given || one != prefix.addr()));
                    prop_assert!(!given || Some(one) == gateway);
                }
                more => prop_assert!(false, "{more:?}"),
            }
        }
    }

    #[test]
    fn attachment_options_are_preserved(
        ips in vec(prop_oneof![address(),
        any::<[u8; 16]>().prop_map(IpAddr::from)],
        0..4
    ),
              mac in of("[0-9a-f:]{0,17}"), ifname in "[a-z0-9/]{0,20}", container in "[a-f0-9]{1,64}") {
        let document = json!({"container_id": container, "network": {"name": "n", "driver": "trunkline-macvlan"},
            "network_options": {"interface_name": ifname, "static_ips": ips, "static_mac": mac}});
        let attachment: Attachment = serde_json::from_value(document).unwrap();
        let spec = spec::endpoint(&attachment).unwrap();
        let mut requested: Vec<String> = spec.ip.iter().chain(&spec.ip6).chain(&spec.secondary_ips).cloned().collect();
        let mut given: Vec<String> = ips.iter().map(ToString::to_string).collect();
        requested.sort();
        given.sort();
        prop_assert_eq!(requested, given);
        prop_assert_eq!(spec.mac_address, mac.filter(|mac| !mac.is_empty()));
        prop_assert_eq!(spec.ifname, Some(ifname.clone()));
        let owner = spec.owner.unwrap();
        prop_assert_eq!((owner.runtime, owner.container, owner.ifname), (Runtime::Podman, container, ifname));
    }
}

fn endpoint(addresses: &[&str], gateways: &[&str], mac: Option<&str>, link_mac: Option<&str>) -> EndpointView {
    serde_json::from_value(json!({
        "id": "0".repeat(64), "name": "e", "network_id": "1".repeat(64), "network": "n", "addresses": addresses,
        "mac": mac, "host": "2".repeat(64), "host_name": null, "locator": null, "path": "/run/netns/x",
        "namespace": {"device": 4, "inode": 5, "boot": "b"}, "sandbox": null, "owner": null, "gateways": gateways,
        "routes": [], "link": "eth0", "link_mac": link_mac, "mtu": 1500, "health": {"state": "ready"}, "created": 0,
    }))
    .unwrap()
}

#[test]
fn status_reports_addresses() {
    let attachment: Attachment = serde_json::from_value(json!({
        "container_id": "c", "network": {"name": "n", "driver": "trunkline-ipvlan", "network_dns_servers": ["9.9.9.9"]},
        "network_options": {"interface_name": "lan0"},
    }))
    .unwrap();
    let dual = endpoint(&["10.0.0.2/24", "fd00::2/64"], &["fd00::1"], None, Some("02:00:00:00:00:01"));
    assert_eq!(
        serde_json::to_value(spec::status(&attachment, &dual)).unwrap(),
        json!({"dns_server_ips": ["9.9.9.9"], "interfaces": {"lan0": {"mac_address": "02:00:00:00:00:01",
            "subnets": [{"ipnet": "10.0.0.2/24"}, {"ipnet": "fd00::2/64", "gateway": "fd00::1"}]}}})
    );
}

#[test]
fn learned_subnet_is_not_added_to_the_definition() {
    let learned = model::Subnet { learned: true, ..model::Subnet::bare("192.168.1.0/24".parse().unwrap()) };
    let given = model::Subnet::bare("fd00::/64".parse().unwrap());
    let completed = spec::with_gateways(&NetworkSpec::default(), &[learned, given]);
    assert_eq!((completed.subnets, completed.gateways), (vec!["fd00::/64".into()], vec!["fd00::1".into()]));
}

#[test]
fn disable_dns_is_applied_or_rejected() {
    let has_dns = |kind: DriverKind, options: Value| {
        let mut network =
            network(json!({"name": "n", "driver": spec::file_name(kind), "dns_enabled": false, "options": options}));
        creation::prepare(kind, &mut network).ok()?;
        Some(spec::network(kind, &network).unwrap().definition().unwrap().resolve().unwrap().settings.dns)
    };
    assert_eq!(has_dns(DriverKind::Overlay, Value::Null), Some(false));
    assert_eq!(has_dns(DriverKind::Macvlan, Value::Null), Some(false));
    assert_eq!(has_dns(DriverKind::Overlay, json!({"dns": "true"})), None);
    assert_eq!(has_dns(DriverKind::Macvlan, json!({"mdns": "true"})), None);
}

#[test]
fn network_of_docker_compose_is_rejected_because_podman_drops_its_options() {
    for kind in [DriverKind::Macvlan, DriverKind::Ipvlan, DriverKind::Overlay] {
        for subnets in [Value::Null, json!([{"subnet": "192.168.1.0/24"}])] {
            let prepare = |label: &str| {
                let mut network = network(json!({
                    "name": "nvr_iot", "driver": spec::file_name(kind), "dns_enabled": false, "subnets": subnets,
                    "options": {"mtu": "1400"}, "labels": {"com.docker.compose.project": "nvr", label: "iot"},
                }));
                creation::prepare(kind, &mut network)
            };
            assert!(prepare("com.docker.compose.network").unwrap_err().to_string().contains("external: true"));
            prepare("io.podman.compose.project").unwrap();
        }
    }
}

#[test]
fn invalid_host_address_is_named() {
    let attachment: Attachment = serde_json::from_value(json!({
        "container_id": "c", "network": {"name": "n", "driver": "trunkline-overlay"},
        "network_options": {"interface_name": "eth0"},
        "port_mappings": [{"container_port": 80, "host_ip": "abcd", "host_port": 8080}],
    }))
    .unwrap();
    let error = spec::endpoint(&attachment).unwrap_err().to_string();
    assert!(error.ends_with(r#"port 8080: "abcd" is not a valid IP address"#), "{error}");
}
