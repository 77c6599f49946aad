//! Tests networks and parent interfaces on the fake kernel. Modeled on Moby's `TestDockerNetworkMacvlan` and
//! `TestDockerNetworkIpvlan`.

use ipnet::IpNet;
use kernel::{Kernel, Netns};
use model::request::EndpointSpec;
use model::view::Health;
use model::{ErrorCode, FindingCode, Subject, VlanProtocol, VlanTag};
use plan::{Hardware, ObservedKind};
use testkit::until;
use trunkline_engine::Kind;

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::{TestEngine, spec};

const NET: &[&str] = &["192.168.1.0/24"];

fn parent(name: &str) -> Vec<(&str, &str)> {
    vec![("parent", name)]
}

#[test]
fn unmanaged_parent_survives_network_removal() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_link("foo", ObservedKind::Dummy);
    fixture.create(&spec("macvlan", "n", NET, &parent("foo"))).unwrap();
    assert!(!fixture.engine.network("n").unwrap().parent_provisioned);
    fixture.engine.remove_network("n").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "foo", "lo"]);
}

#[test]
fn shared_parent_is_deleted_with_last_network() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "first", &["10.1.0.0/24"], &parent("eth0.40"))).unwrap();
    fixture.create(&spec("macvlan", "second", &["10.2.0.0/24"], &parent("eth0.40"))).unwrap();
    // As in Moby's OverlapDeleteCreatedSecond, first remove the network that created the parent.
    fixture.engine.remove_network("first").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth0.40", "eth1", "lo"]);
    fixture.engine.remove_network("second").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"]);
    assert_eq!((fixture.keys(), fixture.intents()), (vec![], 0));
}

#[test]
fn qinq_parents_are_deleted_with_last_network() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "outer", &["10.1.0.0/24"], &parent("eth0.100"))).unwrap();
    fixture.create(&spec("macvlan", "inner", &["10.2.0.0/24"], &[("parent", "eth0.100.10")])).unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth0.100", "eth0.100.10", "eth1", "lo"]);
    fixture.engine.remove_network("outer").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth0.100", "eth0.100.10", "eth1", "lo"]);
    fixture.engine.remove_network("inner").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"]);
}

#[test]
fn passthru_requires_exclusive_parent() {
    let fixture = TestEngine::new();
    let passthru = [("parent", "eth0"), ("macvlan_mode", "passthru")];
    fixture.create(&spec("macvlan", "first", &["10.1.0.0/24"], &passthru)).unwrap();
    let error = fixture.create(&spec("macvlan", "second", &["10.2.0.0/24"], &parent("eth0"))).unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict);
    fixture.engine.remove_network("first").unwrap();
    fixture.create(&spec("macvlan", "second", &["10.2.0.0/24"], &parent("eth0"))).unwrap();
    assert!(fixture.create(&spec("macvlan", "first", &["10.1.0.0/24"], &passthru)).is_err());
    // Passthru on a parent with a host address warns that the host may become unreachable.
    fixture.engine.remove_network("second").unwrap();
    fixture.kernel().add_host_address("eth0", "10.1.0.5/24".parse().unwrap());
    let warnings = fixture.create(&spec("macvlan", "first", &["10.1.0.0/24"], &passthru)).unwrap();
    assert!(warnings.iter().any(|w| w.contains("unreachable at 10.1.0.5")), "{warnings:?}");
}

#[test]
fn ipvlan_networks_on_same_parent_must_match_mode_and_flag() {
    let fixture = TestEngine::new();
    let with = |mode, flag| [("parent", "eth0"), ("ipvlan_mode", mode), ("ipvlan_flag", flag)];
    fixture.create(&spec("ipvlan", "a", &["10.1.0.0/24"], &with("l2", "bridge"))).unwrap();
    fixture.create(&spec("ipvlan", "b", &["10.2.0.0/24"], &with("l2", "bridge"))).unwrap();
    for (mode, flag) in [("l3", "bridge"), ("l3s", "bridge"), ("l2", "private"), ("l2", "vepa")] {
        let error = fixture.create(&spec("ipvlan", "c", &["10.3.0.0/24"], &with(mode, flag))).unwrap_err();
        assert_eq!(error.kind(), Kind::Conflict, "{mode} {flag}: {error}");
    }
    assert!(fixture.create(&spec("macvlan", "d", &["10.4.0.0/24"], &parent("eth0"))).is_err());
    assert_eq!(fixture.engine.networks().len(), 2);
}

#[test]
fn network_without_parent_is_internal_and_uses_dummy() {
    let fixture = TestEngine::new();
    fixture.create(&spec("ipvlan", "n", NET, &[])).unwrap();
    let view = fixture.engine.network("n").unwrap();
    assert!(view.internal);
    assert!(view.parent_provisioned);
    assert_eq!(view.parent, format!("di-{}", view.id.short()));
    assert!(fixture.host_links().contains(&view.parent));
    fixture.engine.remove_network("n").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"]);
}

#[test]
fn invalid_parent_is_rejected_without_side_effects() {
    let fixture = TestEngine::new();
    let bridge = fixture.kernel().add_host_link("br0", ObservedKind::Other("bridge".into()));
    fixture.kernel().change_host_link("eth1", |l| l.master = Some(bridge));
    let tag = VlanTag { id: 20.try_into().unwrap(), protocol: VlanProtocol::Dot1Q };
    let wlan0 = fixture.kernel().add_wireless("wlan0");
    fixture.kernel().add_host_link("byhand", ObservedKind::Vlan(tag));
    fixture.kernel().change_host_link("byhand", |l| l.lower = Some(wlan0));
    let before = fixture.process.kernel.steps();
    for (driver, name, code, detail) in [
        ("macvlan", "lo", "invalid_parent", "loopback"),
        ("macvlan", "lo.5", "invalid_parent", "loopback"),
        ("macvlan", "eth1", "invalid_parent", "br0"),
        ("ipvlan", "eth1", "invalid_parent", "br0"),
        ("macvlan", "wlan0", "invalid_parent", "Wi-Fi"),
        ("macvlan", "wlan0.10", "invalid_parent", "Wi-Fi"),
        ("macvlan", "byhand", "invalid_parent", "Wi-Fi"),
        ("macvlan", "nosuch0", "parent_not_found", "nosuch0"),
        ("macvlan", "nosuch0.10", "parent_not_found", "nosuch0"),
        ("macvlan", "eth0.4095", "invalid_option", "4095"),
    ] {
        let error = fixture.create(&spec(driver, "n", NET, &parent(name))).unwrap_err();
        assert!(error.code().as_str() == code, "{name}: {error}");
        assert!(error.to_string().contains(detail), "{name}: {error}");
    }
    assert_eq!((fixture.process.kernel.steps(), fixture.keys(), fixture.intents()), (before, vec![], 0));
    fixture.create(&spec("ipvlan", "n", NET, &parent("wlan0"))).unwrap();
}

#[test]
fn invalid_mtu_is_rejected_without_side_effects() {
    let fixture = TestEngine::new();
    let before = fixture.process.kernel.steps();
    for (options, subnets, detail) in [
        (&[("parent", "eth0"), ("mtu", "9000")][..], NET, "ip link set eth0 mtu 9000"),
        (&[("parent", "eth0.50"), ("mtu", "9000")], NET, "ip link set eth0 mtu 9000"),
        (&[("mtu", "9000")], NET, "at most 1500"),
        (&[("parent", "eth0"), ("mtu", "1000")], &["fd00::/64"], "1280"),
    ] {
        let error = fixture.create(&spec("macvlan", "n", subnets, options)).unwrap_err();
        assert_error(&error, ErrorCode::InvalidOption, &[detail]);
    }
    assert_eq!((fixture.process.kernel.steps(), fixture.keys(), fixture.intents()), (before, vec![], 0));
}

#[test]
fn duplicate_name_and_overlapping_overlay_subnet_are_rejected() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, &parent("eth0"))).unwrap();
    let error = fixture.create(&spec("macvlan", "n", &["10.0.0.0/24"], &parent("eth0"))).unwrap_err();
    assert_eq!((error.kind(), error.code()), (Kind::Conflict, ErrorCode::NetworkExists));
    // An overlay is free to use any subnet, so it must not overlap one that is in use.
    for subnet in ["192.168.1.0/24", "192.168.1.0/25", "192.168.0.0/16"] {
        let error = fixture.create(&spec("overlay", "other", &[subnet], &[])).unwrap_err();
        assert_eq!(error.code(), ErrorCode::SubnetOverlap, "{error}");
        assert!(error.to_string().contains("192.168.1.0/24 of network n"), "{error}");
    }
    assert_eq!(fixture.engine.networks().len(), 1);
}

#[test]
fn macvlan_ipam_reports_address_counts() {
    let fixture = TestEngine::new();
    let mut request = spec("macvlan", "n", &["10.66.77.0/24", "2001:db8:abcd::/64"], &parent("eth0"));
    request.gateways = vec!["10.66.77.1".into()];
    request.ip_ranges = vec!["10.66.77.64/30".into(), "2001:db8:abcd::/120".into()];
    request.aux_addresses = [("a", "10.66.77.65"), ("b", "10.66.77.128")].map(|(k, v)| (k.into(), v.into())).into();
    fixture.create(&request).unwrap();
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    let counts: Vec<_> =
        fixture.engine.network("n").unwrap().subnets.iter().map(|s| (s.ips_in_use, s.dynamic_ips_available)).collect();
    assert_eq!(counts, [(6, 2), (3, 253)]);
}

#[test]
fn macvlan_ipam_counts_addresses_across_overlapping_ranges() {
    let fixture = TestEngine::new();
    let counts = |v6: bool| -> Vec<_> {
        let of = |name: &str| {
            let view = fixture.engine.network(name).unwrap();
            let subnet = view.subnets.iter().find(|s| s.subnet.is_ipv6() == v6).unwrap().clone();
            (subnet.ips_in_use, subnet.dynamic_ips_available)
        };
        ["net1", "net2", "net3"].map(of).to_vec()
    };
    for (name, v4, v6) in [
        ("net1", "192.168.0.0/25", "2001:db8:abcd::/124"),
        ("net2", "192.168.0.0/24", "2001:db8:abcd::/120"),
        ("net3", "192.168.0.128/25", "2001:db8:abcd::80/124"),
    ] {
        let mut request = spec("macvlan", name, &["192.168.0.0/24", "2001:db8:abcd::/64"], &parent("eth0"));
        request.ip_ranges = vec![v4.into(), v6.into()];
        if name == "net1" {
            request.gateways = vec!["192.168.0.1".into()];
            request.aux_addresses = [("a".into(), "192.168.0.2".into())].into();
        }
        fixture.create(&request).unwrap();
    }
    assert_eq!(counts(false), [(4, 125), (4, 252), (4, 127)]);
    assert_eq!(counts(true).iter().map(|c| c.1).collect::<Vec<_>>(), [14, 254, 16]);
    fixture.sandbox("c1");
    fixture.connect("net1", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(counts(false), [(5, 124), (5, 251), (5, 127)]);
    assert_eq!(counts(true).iter().map(|c| c.1).collect::<Vec<_>>(), [13, 253, 16]);
}

#[test]
fn gateway_and_host_address_are_detected_from_parent() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "192.168.1.5/24".parse().unwrap());
    let default: IpNet = "0.0.0.0/0".parse().unwrap();
    let via = Some("192.168.1.254".parse().unwrap());
    fixture.kernel().add_host_route("eth0", plan::Route::new(default, via));
    let warnings = fixture.create(&spec("macvlan", "n", NET, &parent("eth0"))).unwrap();
    assert_eq!(warnings.last().unwrap(), "using gateway 192.168.1.254 from the default route on eth0");
    assert_eq!(fixture.engine.network("n").unwrap().subnets[0].subnet.gateway, via);
    fixture.sandbox("c1");
    let taken = EndpointSpec { ip: Some("192.168.1.5".into()), ..EndpointSpec::default() };
    assert_eq!(fixture.connect("n", "c1", taken).unwrap_err().kind(), Kind::Conflict);
    // Detected addresses neither duplicate nor overwrite user-specified auxiliary addresses.
    let mut named = spec("macvlan", "named", &["192.168.1.0/24"], &parent("eth0"));
    named.aux_addresses = [("router".into(), "192.168.1.254".into()), ("eth0".into(), "192.168.1.9".into())].into();
    fixture.engine.remove_network("n").unwrap();
    fixture.create(&named).unwrap();
    let subnet = fixture.engine.network("named").unwrap().subnets[0].subnet.clone();
    assert_eq!(subnet.gateway, via);
    let aux: Vec<_> = subnet.aux.iter().map(|(name, address)| format!("{name} {address}")).collect();
    assert_eq!(aux, ["eth0 192.168.1.9", "eth0-1 192.168.1.5"]);
    // A subnet that differs from the parent's is only a warning: it may be a typo or a second subnet on the link.
    let warnings = fixture.create(&spec("macvlan", "mistyped", &["192.168.11.0/24"], &parent("eth0"))).unwrap();
    assert!(matches!(&*warnings, [one] if one.contains("192.168.1.0/24, not 192.168.11.0/24")), "{warnings:?}");
    // Without --gateway or a default route on the parent, the network has no gateway.
    fixture.create(&spec("macvlan", "m", &["10.9.0.0/24"], &parent("eth1"))).unwrap();
    assert_eq!(fixture.engine.network("m").unwrap().subnets[0].subnet.gateway, None);
}

#[test]
fn ipv6_gateway_defaults_to_link_local_router() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "2001:db8:1::5/64".parse().unwrap());
    let via = Some("fe80::1".parse().unwrap());
    let default = plan::Route::new("::/0".parse().unwrap(), via);
    fixture.kernel().add_host_route("eth0", default);
    let gateway = |name: &str| fixture.engine.network(name).unwrap().subnets[0].subnet.gateway;
    let warnings = fixture.create(&spec("macvlan", "n", &["2001:db8:1::/64"], &parent("eth0"))).unwrap();
    assert_eq!(warnings[0], "using gateway fe80::1 from the default route on eth0");
    assert_eq!(gateway("n"), via);
    // The router is not assumed to serve a subnet in which the host has no address.
    fixture.create(&spec("macvlan", "other", &["2001:db8:2::/64"], &parent("eth0"))).unwrap();
    assert_eq!(gateway("other"), None);
}

/// Creates an engine whose `eth0` is on a LAN and whose `eth1` has no address.
fn host_on_lan() -> TestEngine {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "192.168.1.5/24".parse().unwrap());
    fixture
}

#[test]
fn network_without_subnet_takes_the_parents_or_fails() {
    for (driver, options, ipv6, expected) in [
        ("macvlan", &[("parent", "eth0")][..], false, Ok("192.168.1.0/24")),
        ("ipvlan", &[("parent", "eth0"), ("dns", "true")], false, Ok("192.168.1.0/24")),
        ("macvlan", &[("parent", "eth1"), ("accept_ra", "true")], true, Ok("")),
        ("macvlan", &[("parent", "eth0")], true, Err("no IPv6 subnet")),
        ("macvlan", &[("parent", "eth1")], false, Err("--subnet CIDR or -o dhcp=true")),
        ("macvlan", &[("parent", "eth1")], true, Err("eth1 has no IP address")),
        ("macvlan", &[("parent", "eth0.5")], false, Err("eth0.5 has no IP address")),
        ("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3")], false, Err("routed")),
    ] {
        let fixture = host_on_lan();
        let created = fixture.create(&model::NetworkSpec { ipv6, ..spec(driver, "n", &[], options) });
        match expected {
            Ok(expected) => {
                let subnets = created.and_then(|_| fixture.engine.network("n")).unwrap().subnets;
                assert_eq!(subnets.iter().map(|s| s.subnet.prefix.to_string()).collect::<String>(), expected);
            }
            Err(detail) => crate::assert_error(&created.unwrap_err(), model::ErrorCode::InvalidSubnet, &[detail]),
        }
    }
}

#[test]
fn docker_network_with_parent_cannot_use_a_default_pool() {
    use trunkline_engine::{DOCKER_IPAM_LABEL, PoolRequest, RuntimeNetwork};
    // A row without a subnet requests one from Trunkline's IPAM driver. The others come from Docker's.
    for (link, subnet, gateway, is_accepted) in [
        ("eth0", None, None, false),
        ("eth1", None, None, false),
        ("eth0", Some("172.19.0.0/16"), Some("172.19.0.1"), false),
        ("eth1", Some("172.19.0.0/16"), None, false),
        ("eth1", Some("172.17.0.0/16"), Some("172.17.0.1"), false),
        ("eth1", Some("172.19.0.0/16"), Some("172.19.0.1"), true),
        ("eth0", Some("172.19.0.0/16"), Some("172.19.0.254"), true),
        ("eth0", Some("172.19.0.0/24"), Some("172.19.0.1"), true),
    ] {
        let fixture = host_on_lan();
        let chosen = || fixture.engine.runtimes().request_pool(&PoolRequest::default()).unwrap().id.subnet.to_string();
        let mut spec = spec("macvlan", "n", &[&subnet.map_or_else(chosen, str::to_owned)], &parent(link));
        spec.gateways.extend(gateway.map(str::to_owned));
        spec.labels.extend(subnet.map(|_| (DOCKER_IPAM_LABEL.to_owned(), "default".to_owned())));
        let request = RuntimeNetwork { id: "d".repeat(64), spec, ..RuntimeNetwork::default() };
        let result = fixture.engine.runtimes().bind_network(&request).map(drop).map_err(|e| e.code());
        let expected = if is_accepted { Ok(()) } else { Err(model::ErrorCode::InvalidSubnet) };
        assert_eq!(result, expected, "{link} {subnet:?} {gateway:?}");
    }
}

#[test]
fn docker_ipam_must_reserve_floating_ips() {
    use trunkline_engine::{DOCKER_IPAM_LABEL, RuntimeNetwork};
    // Docker's network creates a network, joins one by name, or selects one with `-o network`.
    for (exists, existing) in [(false, None), (true, None), (true, Some("n".to_owned()))] {
        let fixture = TestEngine::new();
        let mut spec = spec("macvlan", "n", &["10.1.0.0/24"], &[("parent", "eth0"), ("floating_ips", "10.1.0.9")]);
        if exists {
            fixture.create(&spec).unwrap();
        }
        spec.labels.insert(DOCKER_IPAM_LABEL.into(), "default".into());
        let mut request = RuntimeNetwork { id: "d".repeat(64), existing, spec, creation: None };
        let error = fixture.engine.runtimes().bind_network(&request).unwrap_err();
        assert!(error.to_string().contains("--aux-address"), "{error}");
        request.spec.aux_addresses.insert("vip".into(), "10.1.0.9".into());
        fixture.engine.runtimes().bind_network(&request).unwrap();
    }
}

#[test]
fn network_follows_its_parents_alternative_name() {
    for altname in ["uplink", "uplink-to-the-core-switch"] {
        let mut fixture = TestEngine::new();
        fixture.kernel().add_alternative_name(&"eth0".parse().unwrap(), altname);
        fixture.create(&spec("macvlan", "n", &["10.1.0.0/24"], &parent(altname))).unwrap();
        fixture.kernel().change_host_link("eth0", |link| link.name = "enp5s0".into());
        fixture.kernel().add_alternative_name(&"enp5s0".parse().unwrap(), altname);
        fixture.sandbox("c1");
        fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
        fixture.reopen();
        assert_eq!((fixture.engine.network("n").unwrap().parent, fixture.findings()), ("enp5s0".into(), vec![]));
    }
}

#[test]
fn no_subnet_gives_endpoints_no_address() {
    let fixture = host_on_lan();
    let bare = model::NetworkSpec { no_subnet: true, ..spec("macvlan", "n", &[], &parent("eth0")) };
    assert_eq!(fixture.create(&bare).unwrap(), [""; 0]);
    let sandbox = fixture.sandbox("c1");
    let endpoint = fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!((endpoint.addresses.len(), fixture.links_in(&sandbox)), (0, vec!["eth0".to_owned()]));
    assert!(endpoint.mac.is_some());
    assert_eq!(fixture.findings(), [""; 0]);
    let fixed = EndpointSpec { ip: Some("192.168.1.9".into()), ..EndpointSpec::default() };
    fixture.sandbox("c2");
    assert_eq!(fixture.connect("n", "c2", fixed).unwrap_err().kind(), Kind::Invalid);
}

#[test]
fn default_pools_avoid_host_prefixes() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "172.17.0.1/16".parse().unwrap());
    let mut request = spec("macvlan", "n", &[], &[]);
    request.ipv6 = true;
    fixture.create(&request).unwrap();
    let prefixes: Vec<_> = fixture.engine.network("n").unwrap().subnets.iter().map(|s| s.subnet.prefix).collect();
    assert_eq!(prefixes[0].to_string(), "172.18.0.0/16");
    assert_eq!((prefixes[1].prefix_len(), prefixes[1].to_string().starts_with("fd")), (64, true));
}

#[test]
fn parent_resolves_by_alternative_name() {
    let fixture = TestEngine::new();
    fixture.kernel().add_alternative_name(&"eth1".parse().unwrap(), "uplink-rack12-port3");
    fixture.create(&spec("macvlan", "n", NET, &parent("uplink-rack12-port3"))).unwrap();
    fixture.create(&spec("macvlan", "v", NET, &parent("uplink-rack12-port3.100.7"))).unwrap();
    let parents: Vec<_> = ["n", "v"].map(|name| fixture.engine.network(name).unwrap().parent).into();
    assert_eq!(parents, ["eth1", "eth1.100.7"]);
    let error = fixture.create(&spec("macvlan", "x", NET, &parent("uplink-rack12-port4"))).unwrap_err();
    assert!(error.to_string().contains("uplink-rack12-port4"), "{error}");
}

#[test]
fn managed_vlan_mtu_is_raised_up_to_nic_mtu() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "small", NET, &parent("eth0.40"))).unwrap();
    fixture.kernel().change_host_link("eth0", |link| link.mtu = 9000);
    let jumbo = |name: &str, mtu: &str| spec("macvlan", name, &["10.1.0.0/24"], &[("parent", "eth0.40"), ("mtu", mtu)]);
    let error = fixture.create(&jumbo("large", "9001")).unwrap_err();
    assert_error(&error, ErrorCode::InvalidOption, &["9001", "9000", "eth0.40"]);
    fixture.create(&jumbo("large", "9000")).unwrap();
    let vlan = fixture.kernel().host_link(&"eth0.40".parse().unwrap()).unwrap().unwrap();
    assert_eq!(vlan.mtu, 9000);
    // The MTU of an unmanaged parent is not changed. The error suggests the command instead.
    fixture.kernel().add_host_link("foo", ObservedKind::Dummy);
    let error = fixture.create(&spec("macvlan", "m", NET, &[("parent", "foo"), ("mtu", "9000")])).unwrap_err();
    assert_error(&error, ErrorCode::InvalidOption, &["ip link set foo mtu 9000"]);
}

#[test]
fn create_warns_when_parent_is_down() {
    let fixture = TestEngine::new();
    fixture.kernel().change_host_link("eth0", |link| link.up = false);
    for name in ["eth0", "eth0.40"] {
        let warnings = fixture.create(&spec("macvlan", &name.replace('.', "-"), NET, &parent(name))).unwrap();
        assert!(matches!(&*warnings, [one] if one.contains("ip link set eth0 up")), "{warnings:?}");
    }
}

/// The host's route to an overlay endpoint is more specific than its route to Docker's bridge, and would shadow it.
#[test]
fn create_warns_when_overlay_overlaps_bridge_subnet() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_link("docker0", ObservedKind::Other("bridge".into()));
    fixture.kernel().add_host_address("docker0", "172.17.0.1/16".parse().unwrap());
    let warnings = fixture.create(&spec("overlay", "over", &["172.17.3.0/24"], &[])).unwrap();
    assert!(matches!(&*warnings, [one] if one.contains("172.17.3.0/24 overlaps 172.17.0.0/16")), "{warnings:?}");
    assert_eq!(fixture.create(&spec("overlay", "free", &["10.7.0.0/24"], &[])).unwrap(), [""; 0]);
}

/// A gateway can be wrong because of a typo, or because Docker chose a default subnet when none was specified.
#[test]
fn check_reports_unreachable_gateway() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "192.168.1.5/24".parse().unwrap());
    let default = plan::Route::new("0.0.0.0/0".parse().unwrap(), Some("192.168.1.1".parse().unwrap()));
    fixture.kernel().add_host_route("eth0", default);
    for (name, subnet, gateway) in [
        ("lan", "192.168.1.0/24", "192.168.1.1"),
        ("mistyped", "192.168.1.0/24", "192.168.1.254"),
        ("docker", "172.20.0.0/16", "172.20.0.1"),
        ("sibling", "10.7.0.0/24", "10.7.0.1"),
    ] {
        let mut request = spec("macvlan", name, &[subnet], &parent("eth0"));
        request.gateways = vec![gateway.into()];
        fixture.create(&request).unwrap();
    }
    let findings = audit(&fixture.engine);
    let of =
        |name: &str| findings.iter().find(|finding| finding.name == name).and_then(|finding| finding.hint.as_deref());
    assert!(findings.iter().all(|finding| finding.code == FindingCode::GatewayUnreachable), "{findings:?}");
    assert!(of("docker").unwrap().contains("with --ipam-driver trunkline --subnet 192.168.1.0/24"), "{findings:?}");
    assert!(of("mistyped").unwrap().contains("network update --gateway 192.168.1.1 mistyped"), "{findings:?}");
    assert_eq!(findings.len(), 2, "{findings:?}");
    // A gateway outside the host's subnet is a problem once a container depends on it.
    fixture.sandbox("c1");
    fixture.connect("sibling", "c1", EndpointSpec::default()).unwrap();
    assert!(audit(&fixture.engine).iter().any(|finding| finding.name == "sibling"));
}

/// Docker and CNI cannot show the warnings that creating a network returns.
#[test]
fn mistakes_are_reported_at_creation_and_afterward() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_address("eth0", "192.168.1.5/24".parse().unwrap());
    let default = |via: &str| plan::Route::new("0.0.0.0/0".parse().unwrap(), Some(via.parse().unwrap()));
    fixture.kernel().add_host_route("eth0", default("192.168.1.1"));
    let mut ranged = spec("macvlan", "n", NET, &parent("eth0"));
    ranged.ip_ranges = vec!["192.168.1.224/27".into()];
    for (request, expected) in [
        (spec("macvlan", "n", &["192.168.0.0/24"], &parent("eth0")), Some(FindingCode::SubnetMismatch)),
        (spec("macvlan", "n", NET, &parent("eth0")), Some(FindingCode::RangeOverlapsLan)),
        (spec("overlay", "n", &["10.7.0.0/24"], &[("macvlan_mode", "vepa")]), Some(FindingCode::OptionIgnored)),
        (ranged, None),
    ] {
        let shown = fixture.create(&request).unwrap();
        let warnings = fixture.engine.warnings();
        assert_eq!(Vec::from_iter(warnings.iter().map(|warning| warning.code)), Vec::from_iter(expected));
        assert!(warnings.iter().all(|w| w.code.is_warning() && shown.iter().any(|text| text.contains(&w.problem))));
        assert_eq!(fixture.findings(), [""; 0]);
        fixture.engine.remove_network("n").unwrap();
    }

    let error = fixture.create(&spec("overlay", "over", &["192.168.0.0/16"], &[])).unwrap_err();
    assert_error(&error, ErrorCode::SubnetOverlap, &["192.168.1.0/24 on eth0"]);
    // The host moves to a LAN that an existing overlay covers.
    fixture.create(&spec("overlay", "over", &["10.7.0.0/24"], &[])).unwrap();
    fixture.sandbox("c1");
    fixture.connect("over", "c1", EndpointSpec::default()).unwrap();
    fixture.kernel().add_host_address("eth1", "10.7.0.200/24".parse().unwrap());
    fixture.kernel().add_host_route("eth1", default("10.7.0.254"));
    assert!(audit(&fixture.engine).iter().any(|finding| finding.code == FindingCode::OverlayCoversLan));
}

#[test]
fn missing_kernel_module_is_reported_without_leaks() {
    let fixture = TestEngine::new();
    fixture.kernel().set_unsupported("vlan");
    let error = fixture.create(&spec("macvlan", "n", NET, &parent("eth0.7"))).unwrap_err();
    assert_error(&error, ErrorCode::KernelModuleMissing, &["modprobe 8021q"]);
    assert_eq!((fixture.keys(), fixture.intents(), fixture.host_links().len()), (vec![], 0, 3));
    let status = fixture.engine.status();
    assert!(matches!(&status.modules["8021q"], Health::Degraded { code: FindingCode::KernelModuleMissing, .. }));
    assert_eq!(status.modules["macvlan"], Health::Ready);
}

#[test]
fn dry_run_changes_nothing() {
    let fixture = TestEngine::new();
    let before = fixture.process.kernel.steps();
    let plan = fixture.engine.plan_network(&spec("macvlan", "n", NET, &parent("eth0.100.10"))).unwrap();
    assert!(plan.commands[4].starts_with("# for each container"), "{:?}", plan.commands);
    assert!(plan.commands[5].starts_with("ip link add link eth0.100.10 name eth%d address 02:42:c0:a8:01:02 "));
    assert!(plan.commands[0].starts_with("ip link add link eth0 name eth0.100 "));
    assert!(plan.commands[0].ends_with("type vlan protocol 802.1Q id 100"));
    assert!(plan.commands[2].starts_with("ip link add link eth0.100 name eth0.100.10 "));
    assert_eq!((fixture.process.kernel.steps(), fixture.keys(), fixture.engine.networks().len()), (before, vec![], 0));
}

#[test]
fn network_recovers_when_parent_reappears() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, &parent("eth0.7"))).unwrap();
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    // Removing the NIC also removes the VLAN interface and the endpoint's link.
    fixture.kernel().remove_host_link("eth0");
    until("the network is degraded", || fixture.engine.network("n").unwrap().health != Health::Ready);
    until!("the endpoint has lost its link", fixture.links_in(&sandbox).is_empty());
    assert_eq!(audit(&fixture.engine).iter().filter(|f| f.object == Subject::Parent).count(), 1);
    assert!(fixture.engine.status().degraded.iter().any(|finding| finding.code == FindingCode::ParentMissing));
    fixture.kernel().add_physical("eth0");
    until!("the endpoint's link is re-created", fixture.links_in(&sandbox) == ["eth0"]);
    until!("the network is ready", fixture.engine.network("n").unwrap().health == Health::Ready);
    assert_eq!(fixture.findings(), [""; 0]);
}

#[test]
fn network_survives_missing_parent_at_startup() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, &parent("eth0"))).unwrap();
    fixture.engine.stop();
    fixture.kernel().remove_host_link("eth0");
    fixture.reopen();
    assert!(matches!(fixture.engine.network("n").unwrap().health, Health::Degraded { .. }));
    fixture.kernel().add_physical("eth0");
    until!("the network is ready", fixture.engine.network("n").unwrap().health == Health::Ready);
}

#[test]
fn parent_list_includes_warnings() {
    let fixture = TestEngine::new();
    fixture.kernel().add_wireless("wlan0");
    let machine = Some("innotek GmbH VirtualBox".to_owned());
    fixture.kernel().set_hardware("eth1", Hardware { machine, ..Hardware::default() });
    fixture.kernel().add_host_address("eth0", "192.168.1.5/24".parse().unwrap());
    fixture.create(&spec("macvlan", "n", NET, &parent("eth0.7"))).unwrap();
    fixture.create(&spec("ipvlan", "i", &["10.1.0.0/24"], &parent("wlan0"))).unwrap();
    let views = fixture.engine.parents().unwrap();
    let of = |name: &str| views.iter().find(|p| p.name == name).unwrap().clone();
    assert_eq!(views.iter().map(|p| p.name.as_str()).collect::<Vec<_>>(), ["eth0", "eth0.7", "eth1", "wlan0"]);
    assert_eq!(of("eth0").subnets, ["192.168.1.0/24".parse().unwrap()]);
    assert!(of("eth0.7").provisioned);
    assert!(of("eth0.7").kind == "vlan 7");
    assert!(of("eth0.7").networks == ["n"]);
    assert!(of("eth1").warnings[0].contains("VirtualBox"));
    assert!(of("wlan0").warnings[0].contains("ipvlan"));
    assert!(of("wlan0").networks == ["i"]);
    // The warning must name the ipvlan network, although its links would not be visible in the host namespace.
    assert!(of("wlan0").warnings[1].contains("network i (ipvlan mode l2"), "{:?}", of("wlan0").warnings);
    assert_eq!(of("eth0.7").warnings, [""; 0]);
}

#[test]
fn prune_keeps_networks_in_use() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "used", &["10.1.0.0/24"], &parent("eth0"))).unwrap();
    fixture.create(&spec("macvlan", "idle", &["10.2.0.0/24"], &parent("eth0.2"))).unwrap();
    fixture.sandbox("c1");
    fixture.connect("used", "c1", EndpointSpec::default()).unwrap();
    let error = fixture.engine.remove_network("used").unwrap_err();
    assert_error(&error, ErrorCode::NetworkInUse, &[]);
    assert_eq!(fixture.engine.prune_networks().unwrap().removed, ["idle"]);
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"]);
}

/// Simulates losing the state directory while containers keep running.
#[test]
fn addresses_in_use_are_not_reallocated_after_store_loss() {
    let mut fixture = TestEngine::new();
    let lan = || spec("macvlan", "lan", &["192.168.7.0/24"], &[("parent", "eth0")]);
    fixture.create(&lan()).unwrap();
    let a = fixture.sandbox("a");
    fixture.connect("lan", "a", EndpointSpec::default()).unwrap();
    fixture.lose_store();
    let previous = fixture.kernel().observe(&Netns::Sandbox(a.clone()), None).unwrap();
    fixture.create(&lan()).unwrap();
    for restart in [false, true] {
        if restart {
            fixture.reopen();
            fixture.engine.remove_network("lan").unwrap();
            fixture.create(&lan()).unwrap();
        }
        assert!(
            fixture.findings().iter().any(|f| f.contains("[unknown_container_interface]")),
            "{:?}",
            fixture.findings()
        );
        fixture.sandbox("b");
        let b = fixture.connect("lan", "b", EndpointSpec::default()).unwrap();
        assert_eq!(b.addresses, ["192.168.7.3/24".parse().unwrap()]);
        assert!(
            fixture
                .connect("lan", "b", EndpointSpec { ip: Some("192.168.7.2".into()), ..EndpointSpec::default() })
                .is_err()
        );
        fixture.disconnect("lan", "b").unwrap();
    }
    assert_eq!(
        fixture.kernel().observe(&Netns::Sandbox(a.clone()), None).unwrap(),
        previous,
        "the container must be unchanged"
    );
    // Once the orphaned container exits, its address can be assigned again.
    fixture.kernel().destroy_namespace(&a.id);
    fixture.sandbox("again");
    let again = EndpointSpec { ip: Some("192.168.7.2".into()), ..EndpointSpec::default() };
    fixture.connect("lan", "again", again).unwrap();
    assert_eq!(fixture.findings(), [""; 0]);
}
