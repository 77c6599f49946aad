use super::*;
use crate::{IpvlanFlag, IpvlanMode};

fn spec(driver: &str, options: &[(&str, &str)]) -> NetworkSpec {
    NetworkSpec {
        name: "net1".into(),
        driver: driver.into(),
        options: options.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
        ..NetworkSpec::default()
    }
}

fn with_ipam(mut spec: NetworkSpec, subnets: &[&str], gateways: &[&str], ranges: &[&str]) -> NetworkSpec {
    let owned = |list: &[&str]| list.iter().map(|s| (*s).to_owned()).collect();
    (spec.subnets, spec.gateways, spec.ip_ranges) = (owned(subnets), owned(gateways), owned(ranges));
    spec
}

#[test]
fn macvlan_mode_is_parsed_and_validated() {
    for (text, mode) in [
        ("bridge", MacvlanMode::Bridge),
        ("private", MacvlanMode::Private),
        ("vepa", MacvlanMode::Vepa),
        ("passthru", MacvlanMode::Passthru),
        ("source", MacvlanMode::Source),
        ("", MacvlanMode::Bridge),
    ] {
        let resolved = spec("macvlan", &[("macvlan_mode", text)]).resolve().unwrap();
        assert_eq!(resolved.settings.driver, Driver::Macvlan { mode });
    }
    let error = spec("macvlan", &[("macvlan_mode", "bogus")]).resolve().unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid value \"bogus\" for option macvlan_mode: expected one of bridge, private, vepa, passthru, source"
    );
}

#[test]
fn ipvlan_mode_and_flag_are_parsed_and_validated() {
    let resolved = spec("ipvlan", &[("ipvlan_mode", "l3s"), ("ipvlan_flag", "vepa")]).resolve().unwrap();
    assert_eq!(resolved.settings.driver, Driver::Ipvlan { mode: IpvlanMode::L3s, flag: IpvlanFlag::Vepa });
    assert!(spec("ipvlan", &[("ipvlan_mode", "l4")]).resolve().is_err());
    assert!(spec("ipvlan", &[("ipvlan_flag", "open")]).resolve().is_err());
}

#[test]
fn export_routes_requires_a_routed_network_that_other_machines_can_reach() {
    let export = ("export_routes", "");
    let parent = ("parent", "eth0");
    let l3 = ("ipvlan_mode", "l3");
    assert!(spec("ipvlan", &[export, parent, l3]).resolve().unwrap().settings.export_routes);
    spec("ipvlan", &[export, l3, ("parent", "auto")]).resolve().unwrap();
    for (rejected, reason) in [
        (spec("ipvlan", &[export, parent]), "ipvlan_mode=l3"),
        (spec("ipvlan", &[export, l3]), "-o parent"),
        (NetworkSpec { internal: true, ..spec("ipvlan", &[export, parent, l3]) }, "--internal"),
    ] {
        let error = rejected.resolve().unwrap_err().to_string();
        assert!(error.contains("export_routes"), "{error}");
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn loopback_parent_is_rejected() {
    for options in [&[("parent", "lo")][..], &[("parent", "lo.10")], &[("parent", "lo"), ("vlan", "10")]] {
        let error = spec("macvlan", options).resolve().unwrap_err();
        assert!(matches!(error, Error::LoopbackParent { .. }), "{options:?}: {error}");
    }
}

#[test]
fn network_without_parent_gets_default_ipv4_subnet() {
    let resolved = spec("macvlan", &[]).resolve().unwrap();
    assert!(resolved.default_ipv4);
    assert!(!resolved.default_ipv6);
    assert_eq!(resolved.parent, Parent::None);
}

#[test]
fn network_with_parent_gets_no_default_ipv4_subnet() {
    for options in [&[("parent", "eth0")][..], &[("parent", "eth0"), ("accept_ra", "true")]] {
        let resolved = NetworkSpec { ipv6: options.len() > 1, ..spec("macvlan", options) }.resolve().unwrap();
        assert!(!resolved.default_ipv4);
        assert!(!resolved.default_ipv6);
        assert!(resolved.subnets.is_empty());
    }
    let with_ipv6 = NetworkSpec { ipv6: true, ..spec("macvlan", &[("parent", "eth0")]) };
    assert!(with_ipv6.resolve().unwrap().default_ipv6);
    assert!(spec("overlay", &[]).resolve().unwrap().default_ipv4);
}

#[test]
fn gateway_outside_subnet_requires_onlink_unless_plausible() {
    let base = || spec("macvlan", &[("parent", "eth0")]);
    let gateways = |spec: NetworkSpec| -> Vec<Option<std::net::IpAddr>> {
        spec.resolve().unwrap().subnets.iter().map(|s| s.gateway).collect()
    };
    let at = |text: &str| Some(text.parse::<std::net::IpAddr>().unwrap());
    let two = with_ipam(base(), &["192.0.2.0/24", "2001:db8:1::/64"], &["fe80::1", "192.0.2.1"], &[]);
    assert_eq!(gateways(two), [at("192.0.2.1"), at("fe80::1")]);
    for (subnet, gateway) in [
        ("203.0.113.10/32", "192.0.2.1"),
        ("203.0.113.10/31", "192.0.2.1"),
        ("2001:db8::9/128", "2001:db8:ffff::1"),
        ("192.0.2.128/25", "192.0.2.1"),
        ("2001:db8:0:0:8000::/65", "2001:db8::1"),
    ] {
        assert_eq!(gateways(with_ipam(base(), &[subnet], &[gateway], &[])), [at(gateway)], "{subnet}");
    }
    let elsewhere = || with_ipam(base(), &["203.0.113.8/29"], &["192.0.2.1"], &[]);
    assert!(elsewhere().resolve().is_err());
    let mut onlink = elsewhere();
    onlink.options.insert("onlink".into(), "true".into());
    assert_eq!(gateways(onlink), [at("192.0.2.1")]);
    // A subnet has at most one gateway, which must be in the same address family.
    assert!(with_ipam(base(), &["192.0.2.0/24"], &["192.0.2.1", "fe80::1"], &[]).resolve().is_err());
    assert!(with_ipam(base(), &["2001:db8::/64"], &["fe80::1", "fe80::2"], &[]).resolve().is_err());
}

#[test]
fn gateways_ranges_and_aux_addresses_are_grouped_by_subnet() {
    let mut request = with_ipam(
        spec("macvlan", &[("parent", "eth0")]),
        &["192.168.216.0/24", "192.168.218.0/24", "2001:db8:abc8::/64"],
        &["192.168.218.1", "2001:db8:abc8::10"],
        &["192.168.216.128/25"],
    );
    request.aux_addresses.insert("mine".into(), "192.168.218.9".into());
    let subnets = request.resolve().unwrap().subnets;
    assert_eq!(subnets[0].gateway, None);
    assert_eq!(subnets[0].ranges, ["192.168.216.128/25".parse().unwrap()]);
    assert_eq!(subnets[1].gateway, Some("192.168.218.1".parse().unwrap()));
    assert_eq!(subnets[1].aux["mine"], "192.168.218.9".parse::<std::net::IpAddr>().unwrap());
    assert_eq!(subnets[2].gateway, Some("2001:db8:abc8::10".parse().unwrap()));
}

#[test]
fn invalid_subnet_configurations_are_rejected() {
    let base = || spec("macvlan", &[("parent", "eth0")]);
    let cases = [
        (
            with_ipam(base(), &["10.50.9.0/24"], &["10.60.0.1"], &[]),
            "no matching subnet for gateway 10.60.0.1; hint: to use a gateway outside the subnet, add -o onlink=true",
        ),
        (
            with_ipam(spec("overlay", &[]), &["10.50.9.0/25"], &["10.50.9.200"], &[]),
            "no matching subnet for gateway 10.50.9.200",
        ),
        (with_ipam(base(), &["10.50.9.0/24"], &[], &["10.51.0.0/28"]), "no matching subnet for range 10.51.0.0/28"),
        (
            with_ipam(base(), &["10.50.9.0/24"], &[], &["10.50.9.15-10.50.9.20", "10.50.9.0/28"]),
            "IP ranges 10.50.9.15-10.50.9.20 and 10.50.9.0/28 overlap",
        ),
        (with_ipam(base(), &["10.50.9.5/24"], &[], &[]), "invalid subnet 10.50.9.5/24: it should be 10.50.9.0/24"),
        (
            with_ipam(base(), &["notacidr"], &[], &[]),
            "invalid subnet \"notacidr\": expected CIDR notation, such as 192.168.1.0/24 or fd00:1::/64",
        ),
        (
            with_ipam(base(), &["10.0.0.0/24"], &["10.0.0.1", "10.0.0.2"], &[]),
            "cannot configure multiple gateways (10.0.0.1, 10.0.0.2) on the same subnet (10.0.0.0/24)",
        ),
        (
            with_ipam(base(), &["10.0.0.0/24", "10.0.0.0/25"], &[], &[]),
            "multiple overlapping subnet configuration is not supported: 10.0.0.0/24 and 10.0.0.0/25",
        ),
    ];
    for (request, message) in cases {
        assert_eq!(request.resolve().unwrap_err().to_string(), message);
    }
}

#[test]
fn mdns_implies_dns_and_needs_a_link_with_multicast() {
    let mdns = ("mdns", "true");
    assert!(spec("macvlan", &[mdns]).resolve().unwrap().settings.dns);
    for (driver, other) in
        [("macvlan", ("dns", "false")), ("macvlan", ("macvlan_mode", "private")), ("ipvlan", ("ipvlan_mode", "l3"))]
    {
        let error = spec(driver, &[mdns, other]).resolve().unwrap_err().to_string();
        assert!(error.contains("option mdns requires"), "{error}");
    }
}

#[test]
fn host_access_needs_bridge_mode_and_a_parent() {
    let invalid = [
        spec("macvlan", &[("host_access", "true")]),
        spec("macvlan", &[("host_access", "true"), ("parent", "eth0"), ("macvlan_mode", "private")]),
        spec("macvlan", &[("host_access", "perhaps"), ("parent", "eth0")]),
    ];
    for request in invalid {
        assert!(request.resolve().is_err());
    }
    assert!(spec("macvlan", &[("host_access", "true"), ("parent", "eth0")]).resolve().unwrap().settings.host_access);
    let overlay = spec("overlay", &[("host_access", "true")]).resolve().unwrap();
    assert!(overlay.settings.host_access);
}

#[test]
fn gateway_causes_warning_in_l3_mode() {
    let request =
        with_ipam(spec("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3")]), &["10.0.0.0/24"], &["10.0.0.1"], &[]);
    assert_eq!(request.resolve().unwrap().warnings.len(), 1);
}

#[test]
fn dns_requires_known_subnet_and_bridge_mode() {
    let resolve_with_dns = |driver: &str, options: &[(&str, &str)], subnets: &[&str]| {
        let options = [&[("dns", "true"), ("parent", "eth0")], options].concat();
        with_ipam(spec(driver, &options), subnets, &[], &[]).resolve().map(drop).map_err(|error| error.to_string())
    };
    for driver in ["macvlan", "ipvlan"] {
        resolve_with_dns(driver, &[], &["10.1.0.0/24"]).unwrap();
        resolve_with_dns(driver, &[], &["fd00::/64"]).unwrap();
        // No subnet is required because the DHCP server provides it.
        resolve_with_dns(driver, &[("dhcp", "true")], &[]).unwrap();
        assert!(resolve_with_dns(driver, &[("accept_ra", "true")], &[]).unwrap_err().contains("add --subnet"));
    }
    assert!(
        resolve_with_dns("ipvlan", &[("ipvlan_flag", "private")], &["10.1.0.0/24"])
            .unwrap_err()
            .contains("ipvlan_flag=bridge")
    );
}

#[test]
fn multicast_needs_eager_stored_peers() {
    let resolve = |options: &[(&str, &str)]| spec("overlay", options).resolve();
    assert!(resolve(&[("multicast", "")]).unwrap().settings.multicast);
    for (options, conflict) in [
        (&[("multicast", "true"), ("peers", "lazy")][..], "peers=lazy"),
        (&[("multicast", "true"), ("remote", "192.0.2.1"), ("vxlanid_list", "7")], "remote or group"),
        (&[("multicast_route", "false")], "requires option multicast"),
    ] {
        assert!(resolve(options).unwrap_err().to_string().contains(conflict), "{options:?}");
    }
}

#[test]
fn routers_must_be_addresses_or_prefixes_that_overlap_a_subnet() {
    let routers = |list| {
        let resolved = with_ipam(spec("overlay", &[("routers", list)]), &["10.9.0.0/24"], &[], &[]).resolve();
        resolved.map(|resolved| resolved.settings.routers.iter().map(ToString::to_string).collect::<Vec<_>>())
    };
    assert_eq!(routers("10.9.0.248/29, 10.9.0.5,10.9.0.5").unwrap(), ["10.9.0.5/32", "10.9.0.248/29"]);
    assert_eq!(routers("0.0.0.0/0").unwrap(), ["0.0.0.0/0"]);
    for list in ["true", "10.9.0.5/24", "10.9.0.5,", "10.8.0.5", "fd00::5"] {
        assert!(routers(list).is_err(), "{list}");
    }
}
