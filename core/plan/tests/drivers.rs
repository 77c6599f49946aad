//! Tests for link planning, parent validation and dry-run output.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod records;

use std::collections::BTreeMap;

use model::{Endpoint, LinkName, Network, NetworkId, Parent, ProvisionedKind, ProvisionedLink};
use trunkline_plan as plan;
use trunkline_plan::parent::{HostLinks, Tenant, check_link, check_nic, check_sharing, choose, may_be_nic};
use trunkline_plan::{Hardware, LinkInfo, ObservedKind, ObservedLink, Op};

use crate::records::{endpoint, network, observed, observed_with};

fn render(network: &Network, endpoint: &Endpoint) -> Vec<String> {
    let desired = plan::endpoint(network, endpoint);
    plan::commands(&plan::delta(&desired, None), &desired.link, Some("c1"))
}

#[test]
fn macvlan_endpoint_renders_as_ip_commands() {
    let network = network("macvlan", "eth0.215", &[("192.168.1.0/24", Some("192.168.1.1"))], &[], false);
    let commands = render(&network, &endpoint(&network, Some("192.168.1.20/24"), None));
    assert_eq!(
        commands,
        [
            "ip link add link eth0.215 name eth%d address 02:42:c0:a8:01:14 group 75793541 netns c1 type macvlan mode \
             bridge",
            "ip netns exec c1 sysctl -w net.ipv6.conf.eth0.disable_ipv6=1",
            "ip -n c1 addr add 192.168.1.20/24 brd + dev eth0",
            "ip -n c1 link set eth0 alias 'trunkline endpoint 090909090909 network net1' up",
            "ip -n c1 route add default via 192.168.1.1 dev eth0",
            "ip -n c1 route add 224.0.0.0/4 dev eth0 metric 10000",
            "ip -n c1 route add 255.255.255.255/32 dev eth0 metric 10000",
        ]
    );
}

#[test]
fn web_port_kept_from_expose_opens_nothing_that_the_user_left_closed() {
    let network = network("macvlan", "eth0", &[("192.168.1.0/24", None)], &[("accept_ra", "true")], false);
    for (option, published, is_public, is_private) in [
        (None, "", false, false),
        (None, "8096:8096", false, false),
        (None, "127.0.0.1:8096:8096", false, true),
        (None, "80:8096", true, false),
        (Some(8096), "", false, false),
        (Some(8096), "127.0.0.1:8096:8096", false, false),
        (None, "0.0.0.0:80:8096 127.0.0.1:8096:8096", false, false),
    ] {
        let mut moved = endpoint(&network, Some("192.168.1.20/24"), None);
        moved.given_web_port = Some(model::web::WebPort { port: 8096, scheme: model::web::Scheme::Http });
        moved.options.web_port = option;
        moved.published = published.split_whitespace().map(|ports| ports.parse().unwrap()).collect();

        let exposure = plan::ports::Exposure::of(&network, &moved);
        let table = plan::nft::ports::table(plan::LinkTag(7), &exposure, &plan::ports::Surroundings::default());
        let rules = table.rules.as_str();
        assert!(rules.contains("tcp dport 80 dnat ip6 to ip6 daddr : 8096"), "{rules}");
        assert_eq!(rules.contains("proto-dst 80 accept"), is_public, "{published}: {rules}");
        assert_eq!(rules.contains("dport 8096 goto private_port"), is_private, "{published}: {rules}");
    }
}

/// All DNS servers share one address, so a host-specific next hop selects the local server.
#[test]
fn ipv6_dns_route_uses_host_specific_next_hop() {
    let routes = |driver: &str, options: &[(&str, &str)]| {
        let options = [&[("dns", "true")], options].concat();
        let network = network(driver, "eth0", &[("fd01::/64", None)], &options, true);
        let endpoint = endpoint(&network, None, Some("fd01::5/64"));
        let all = plan::endpoint(&network, &endpoint).routes;
        all.into_iter().map(|route| (route.destination.to_string(), route.via.is_some())).collect::<Vec<_>>()
    };
    let server = |by_next_hop| ("fd53:6e61:6d65::53/128".to_owned(), by_next_hop);
    for driver in ["macvlan", "ipvlan"] {
        let found = routes(driver, &[]);
        assert!(found[0].0.starts_with("fd53:6e61:6d65:0:"), "{found:?}");
        assert!(!found[0].1, "{found:?}");
        assert_eq!(found[1..], [server(true)]);
    }
    // Routed links need no next hop.
    assert_eq!(routes("ipvlan", &[("ipvlan_mode", "l3")]), [server(false)]);
}

#[test]
fn l3_mode_uses_on_link_routes_and_ignores_gateways() {
    let subnets = [("10.1.0.0/24", Some("10.1.0.1")), ("10.2.0.0/24", None), ("fd01::/64", None), ("fd02::/64", None)];
    let mode = [("ipvlan_mode", "l3")];
    let open = network("ipvlan", "eth0", &subnets, &mode, false);
    let desired = plan::endpoint(&open, &endpoint(&open, Some("10.1.0.5/24"), Some("fd01::5/64")));
    let routes: Vec<String> = desired.routes.iter().map(|r| format!("{} {:?}", r.destination, r.via)).collect();
    assert_eq!(routes, ["0.0.0.0/0 None", "::/0 None"]);

    let internal = network("ipvlan", "eth0", &subnets, &mode, true);
    let desired = plan::endpoint(&internal, &endpoint(&internal, Some("10.1.0.5/24"), Some("fd01::5/64")));
    let routes: Vec<String> = desired.routes.iter().map(|r| r.destination.to_string()).collect();
    assert_eq!(routes, ["10.2.0.0/24", "fd02::/64"]);
}

/// Adding an IPv6 address before the link is up can delay its activation by up to a second.
#[test]
fn ipv6_addresses_are_added_after_link_is_up() {
    let subnets = [("10.1.0.0/24", None), ("fd01::/64", None)];
    let network = network("ipvlan", "eth0", &subnets, &[("ipvlan_mode", "l3")], false);
    let desired = plan::endpoint(&network, &endpoint(&network, Some("10.1.0.5/24"), Some("fd01::5/64")));
    let at = |ops: &[Op], what: &dyn Fn(&Op) -> bool| ops.iter().position(what).unwrap();
    let down = ObservedLink { addresses: Vec::new(), routes: Vec::new(), ..observed_with(&desired, down(&desired)) };
    for observed in [None, Some(&down)] {
        let ops = plan::delta(&desired, observed);
        let up = at(&ops, &|op| matches!(op, Op::SetUp { .. }));
        let address =
            |v4: bool| at(&ops, &|op| matches!(op, Op::AddAddress { address, .. } if address.addr().is_ipv4() == v4));
        assert!(address(true) < up, "{ops:?}");
        assert!(up < address(false), "{ops:?}");
    }
}

/// Returns an ipvlan L3 link with the plan's tag and no alias, so that it still needs `Op::SetUp`.
fn down(desired: &plan::LinkPlan) -> LinkInfo {
    let kind = ObservedKind::Ipvlan(model::IpvlanMode::L3, model::IpvlanFlag::Bridge);
    LinkInfo { group: desired.link.tag.0, ..link(2, "eth0", kind, Some(9)) }
}

#[test]
fn gateway_outside_subnet_gets_on_link_route() {
    let subnets = &[("203.0.113.10/32", Some("192.0.2.1")), ("2001:db8:1::/64", Some("fe80::1"))];
    let network = network("macvlan", "eth0", subnets, &[], false);
    let mut endpoint = endpoint(&network, Some("203.0.113.10/32"), Some("2001:db8:1::9/64"));
    let render = |endpoint: &Endpoint| -> Vec<String> {
        let via = |r: &plan::Route| r.via.map_or_else(|| "link".to_owned(), |via| via.to_string());
        let routes = plan::routes(&network, endpoint);
        routes.iter().map(|r| format!("{} {} {:?}", r.destination, via(r), r.metric)).collect()
    };
    let default = ["192.0.2.1/32 link None", "0.0.0.0/0 192.0.2.1 None", "::/0 fe80::1 None"];
    assert_eq!(render(&endpoint), default);
    endpoint.route_priority = 1;
    let second = ["192.0.2.1/32 link Some(100)", "0.0.0.0/0 192.0.2.1 Some(100)", "::/0 fe80::1 Some(1124)"];
    assert_eq!(render(&endpoint), second);
    // Hosting providers' CNI examples list the route to the gateway explicitly. It must be added first.
    endpoint.route_priority = 0;
    let requested = |to: &str, via: Option<&str>| model::EndpointRoute {
        destination: to.parse().unwrap(),
        gateway: via.map(|via| via.parse().unwrap()),
        metric: None,
        settings: Default::default(),
    };
    endpoint.routes =
        Some(vec![requested("0.0.0.0/0", None), requested("192.0.2.1/32", None), requested("::/0", None)]);
    assert_eq!(render(&endpoint), default);
}

#[test]
fn ipv6_stays_enabled_on_links_without_addresses() {
    let sysctls = |addr: Option<&str>, options: &[(&str, &str)]| -> String {
        let subnets: Vec<(&str, Option<&str>)> = addr.map(|_| ("192.168.1.0/24", None)).into_iter().collect();
        let network = network("macvlan", "eth0", &subnets, options, false);
        let plan = plan::endpoint(&network, &endpoint(&network, addr, None));
        plan.sysctls.iter().map(|s| format!("{}={} ", s.key, s.value)).collect()
    };
    assert_eq!(sysctls(None, &[]), "accept_ra=0 autoconf=0 disable_ipv6=0 ");
    assert_eq!(sysctls(Some("192.168.1.9/24"), &[]), "disable_ipv6=1 ");
    let advertised =
        "accept_ra_rt_info_min_plen=64 accept_ra_rt_info_max_plen=64 accept_ra=1 autoconf=1 disable_ipv6=0 ";
    assert_eq!(sysctls(Some("192.168.1.9/24"), &[("accept_ra", "true")]), advertised);
}

#[test]
fn docker_container_takes_no_address_from_the_router_on_a_network_without_addresses() {
    let ignores_router = |subnets: &[(&str, Option<&str>)], addrv6: Option<&str>| {
        let network = network("macvlan", "eth0", subnets, &[], false);
        let owner = model::Owner { runtime: model::Runtime::Docker, container: "c".into(), ifname: "eth0".into() };
        let endpoint = model::Endpoint { owner: Some(owner), ..endpoint(&network, None, addrv6) };
        plan::sysctls::planned(&network, &endpoint).get(&model::Ipv6Sysctl::AcceptRa) == Some(&0)
    };
    assert!(ignores_router(&[], None));
    assert!(!ignores_router(&[("fd00::/64", None)], Some("fd00::2/64")));
}

#[test]
fn custom_routes_replace_network_routes() {
    let route = |destination: &str, gateway: Option<&str>, metric| model::EndpointRoute {
        destination: destination.parse().unwrap(),
        gateway: gateway.map(|g| g.parse().unwrap()),
        metric,
        settings: Default::default(),
    };
    let requested = vec![
        route("0.0.0.0/0", None, None),
        route("10.9.0.0/16", Some("10.1.0.9"), Some(7)),
        route("fd09::/64", None, None),
    ];
    let subnets = [("10.1.0.0/24", Some("10.1.0.1")), ("fd01::/64", Some("fd01::1"))];
    let routes = |driver: &str, options: &[(&str, &str)], priority: u32, requested: &Vec<model::EndpointRoute>| {
        let network = network(driver, "eth0", &subnets, options, false);
        let mut desired = endpoint(&network, Some("10.1.0.5/24"), Some("fd01::5/64"));
        desired.routes = Some(requested.clone());
        desired.route_priority = priority;
        let planned = plan::routes(&network, &desired);
        let describe = |r: &plan::Route| format!("{} {:?} {:?}", r.destination, r.via, r.metric);
        (planned.iter().map(describe).collect::<Vec<_>>(), plan::has_default_route(&network, &desired))
    };
    let (actual, default) = routes("macvlan", &[], 0, &requested);
    assert_eq!(
        actual,
        ["0.0.0.0/0 Some(10.1.0.1) None", "10.9.0.0/16 Some(10.1.0.9) Some(7)", "fd09::/64 Some(fd01::1) None"]
    );
    assert!(default);
    // A later endpoint gets a higher metric, and L3 routes default to on-link.
    let (actual, _) = routes("ipvlan", &[("ipvlan_mode", "l3")], 2, &requested);
    assert_eq!(actual, ["0.0.0.0/0 None Some(200)", "10.9.0.0/16 Some(10.1.0.9) Some(7)", "fd09::/64 None None"]);
    assert_eq!(routes("macvlan", &[], 0, &Vec::new()), (Vec::new(), false));
}

#[test]
fn internal_networks_and_dummies_have_no_default_route() {
    let subnet = [("192.168.1.0/24", Some("192.168.1.1"))];
    let internal = network("macvlan", "eth0", &subnet, &[], true);
    assert_eq!(plan::routes(&internal, &endpoint(&internal, Some("192.168.1.5/24"), None)), []);
    let own_dummy = network("macvlan", "dm-070707070707", &subnet, &[], false);
    assert_eq!(plan::endpoint(&own_dummy, &endpoint(&own_dummy, Some("192.168.1.5/24"), None)).routes, []);
}

#[test]
fn delta_contains_only_necessary_changes() {
    let network = network("macvlan", "eth0", &[("192.168.1.0/24", Some("192.168.1.1"))], &[], false);
    let desired = plan::endpoint(&network, &endpoint(&network, Some("192.168.1.20/24"), None));
    let mut current = observed(&desired, ObservedKind::Macvlan(model::MacvlanMode::Bridge));
    assert_eq!(plan::delta(&desired, Some(&current)), []);
    // Extra addresses and a rename inside the sandbox are left unchanged.
    current.addresses.push("10.9.9.9/32".parse().unwrap());
    current.info.name = "lan0".into();
    assert_eq!(plan::delta(&desired, Some(&current)), []);
    // Only the missing route is added.
    current.routes.clear();
    assert_eq!(plan::delta(&desired, Some(&current)), [Op::AddRoute(desired.routes[0].clone())]);
    // A mode change requires re-creating the link.
    current.info.kind = ObservedKind::Macvlan(model::MacvlanMode::Private);
    let ops = plan::delta(&desired, Some(&current));
    assert!(matches!(ops[..2], [Op::DelLink, Op::AddLink(_)]), "{ops:?}");
}

/// Before Linux 5.18, a link-local address that the kernel has generated looks like any other.
#[test]
fn delta_keeps_only_link_local_addresses_that_are_not_planned() {
    let network =
        network("macvlan", "eth0", &[("192.168.1.0/24", None)], &[("host_access", "true"), ("parent", "eth0")], false);
    let host = endpoint(&network, None, None).host;
    let desired = plan::host_access_link(&network, &host, &["192.168.1.250".parse().unwrap()], false, &[]).unwrap();
    let mut current = observed(&desired, ObservedKind::Macvlan(model::MacvlanMode::Bridge));
    let foreign = "fd00::9/64".parse().unwrap();
    current.addresses.extend(["fe80::42:acff:fe11:2/64".parse().unwrap(), foreign]);
    assert_eq!(plan::delta(&desired, Some(&current)), [Op::DelAddress(foreign)]);
}

#[test]
fn restore_preserves_changes_made_in_sandbox() {
    let network = network("macvlan", "eth0", &[("192.168.1.0/24", Some("192.168.1.1"))], &[("mtu", "1500")], false);
    let desired = plan::endpoint(&network, &endpoint(&network, Some("192.168.1.20/24"), None));
    let mut current = observed(&desired, ObservedKind::Macvlan(model::MacvlanMode::Private));
    current.routes.clear();
    current.addresses.clear();
    (current.info.mtu, current.info.up, current.info.mac) = (1400, false, None);
    assert_eq!(plan::restore(&desired, Some(&current)), []);
    // A temporary alias marks the link until it is fully configured, so that an interrupted restore can resume.
    let ops = plan::restore(&desired, None);
    let aliases: Vec<&str> =
        ops.iter().filter_map(|op| if let Op::SetUp { alias } = op { Some(&**alias) } else { None }).collect();
    assert_eq!(aliases, ["trunkline: unfinished", &desired.link.alias]);
    assert!(matches!(ops.last(), Some(Op::SetUp { .. })), "{ops:?}");
    current.info.kind = ObservedKind::Macvlan(model::MacvlanMode::Bridge);
    for (alias, up) in [(None, false), (Some("trunkline: unfinished".to_owned()), true)] {
        (current.info.alias, current.info.up) = (alias, up);
        let ops = plan::restore(&desired, Some(&current));
        assert!(ops.contains(&Op::AddRoute(desired.routes[0].clone())), "{ops:?}");
        assert_eq!(ops.last(), Some(&Op::SetUp { alias: desired.link.alias.clone() }));
    }
}

#[test]
fn stale_host_access_routes_are_deleted() {
    let network =
        network("macvlan", "eth0", &[("192.168.1.0/24", None)], &[("host_access", "true"), ("parent", "eth0")], false);
    let e = endpoint(&network, Some("192.168.1.20/24"), None);
    let source = "192.168.1.250".parse().unwrap();
    let destination = plan::Destination { address: "192.168.1.20".parse().unwrap(), source, mac: None };
    let desired = plan::host_access_link(&network, &e.host, &[source], false, &[destination]).unwrap();
    assert_eq!(desired.routes[0].destination.to_string(), "192.168.1.20/32");
    assert_eq!(desired.routes[0].source, Some(source));
    let current = observed(&desired, ObservedKind::Macvlan(model::MacvlanMode::Bridge));
    let without = plan::host_access_link(&network, &e.host, &[source], false, &[]).unwrap();
    assert_eq!(plan::delta(&without, Some(&current)), [Op::DelRoute(desired.routes[0].clone())]);
}

struct Links(Vec<LinkInfo>);

impl HostLinks for Links {
    fn link(&self, name: &LinkName) -> Option<LinkInfo> {
        self.0.iter().find(|l| l.name == name.as_str()).cloned()
    }
}

fn link(index: u32, name: &str, kind: ObservedKind, lower: Option<u32>) -> LinkInfo {
    LinkInfo {
        index,
        name: name.into(),
        kind,
        lower,
        lower_elsewhere: false,
        master: None,
        mac: None,
        mtu: 1500,
        up: true,
        carrier: true,
        group: 0,
        alias: None,
    }
}

fn vlan(id: u16) -> ObservedKind {
    ObservedKind::Vlan(model::VlanTag { id: id.try_into().unwrap(), protocol: model::VlanProtocol::Dot1Q })
}

fn links_to_create(
    parent: &str,
    vlan: Option<&str>,
    lower: Option<&str>,
    host: &Links,
) -> Result<Vec<String>, plan::Error> {
    let requested = Parent::parse(Some(parent), vlan, None, lower).unwrap();
    let choice =
        choose(&requested, model::DriverKind::Macvlan, &NetworkId::from_entropy([3; 32]), host, &BTreeMap::new())?;
    Ok(choice.to_create.iter().map(|l| l.name.to_string()).collect())
}

#[test]
fn choose_verifies_existing_parents_and_plans_missing_vlans() {
    let host = Links(vec![
        link(2, "eth0", ObservedKind::Physical, None),
        link(3, "eth0.50", vlan(50), Some(2)),
        link(4, "eth0.60", vlan(61), Some(2)),
        link(5, "eth0.70", ObservedKind::Dummy, None),
        link(6, "foo.19", vlan(19), Some(2)),
        link(7, "eth1", ObservedKind::Physical, None),
        link(8, "eth1.80", vlan(80), Some(2)),
    ]);
    assert_eq!(links_to_create("eth0", None, None, &host).unwrap(), [""; 0]);
    assert_eq!(links_to_create("eth0.215", None, None, &host).unwrap(), ["eth0.215"]);
    assert_eq!(links_to_create("eth0.50", None, None, &host).unwrap(), [""; 0]);
    assert_eq!(links_to_create("foo.19", None, None, &host).unwrap(), [""; 0]);
    assert_eq!(links_to_create("eth0.100.10", None, None, &host).unwrap(), ["eth0.100", "eth0.100.10"]);
    assert_eq!(links_to_create("eth0.50.10", None, None, &host).unwrap(), ["eth0.50.10"]);
    assert_eq!(links_to_create("trunk7", Some("7"), Some("eth0"), &host).unwrap(), ["trunk7"]);
    for mismatched in ["eth0.60", "eth0.70", "eth1.80"] {
        let result = links_to_create(mismatched, None, None, &host);
        assert!(matches!(result, Err(plan::Error::ParentMismatch { .. })), "{mismatched}: {result:?}");
    }
    assert!(matches!(
        links_to_create("foo.19", Some("19"), Some("eth1"), &host),
        Err(plan::Error::ParentMismatch { .. })
    ));
    for missing in ["nosuch0", "nosuch0.10"] {
        assert!(
            matches!(links_to_create(missing, None, None, &host), Err(plan::Error::ParentMissing { .. })),
            "{missing}"
        );
    }
}

#[test]
fn altname_resolves_to_primary_name() {
    // `enp0s18` is an altname of `ens18`.
    struct Udev;
    impl HostLinks for Udev {
        fn link(&self, name: &LinkName) -> Option<LinkInfo> {
            matches!(name.as_str(), "ens18" | "enp0s18").then(|| link(2, "ens18", ObservedKind::Physical, None))
        }
    }
    let id = NetworkId::from_entropy([3; 32]);
    let choose = |parent, vlan, lower, known: &BTreeMap<_, _>| {
        let requested = Parent::parse(Some(parent), vlan, None, lower).unwrap();
        choose(&requested, model::DriverKind::Ipvlan, &id, &Udev, known).unwrap()
    };
    let none = BTreeMap::new();
    assert_eq!(choose("enp0s18", None, None, &none).name.unwrap().as_str(), "ens18");
    let created = choose("enp0s18.50", None, None, &none).to_create;
    assert_eq!((created[0].name.as_str(), created[0].lower().unwrap().as_str()), ("enp0s18.50", "ens18"));
    assert_eq!(choose("v7", Some("7"), Some("enp0s18"), &none).to_create[0].lower().unwrap().as_str(), "ens18");
    // A repeated request reuses the existing VLAN interface.
    let known = created.into_iter().map(|link| (link.name.clone(), link)).collect();
    assert!(choose("enp0s18.50", None, None, &known).to_create.is_empty());
}

#[test]
fn provisioned_parent_is_reused_when_interface_is_missing() {
    let record = ProvisionedLink {
        name: "eth0.215".parse().unwrap(),
        kind: ProvisionedKind::Vlan {
            lower: "eth0".parse().unwrap(),
            tag: model::VlanTag { id: 215.try_into().unwrap(), protocol: model::VlanProtocol::Dot1Q },
        },
        group: 1,
        alias: String::new(),
    };
    let known = BTreeMap::from([(record.name.clone(), record)]);
    let id = NetworkId::from_entropy([3; 32]);
    let requested = Parent::parse(Some("eth0.215"), None, None, None).unwrap();
    let choice = choose(&requested, model::DriverKind::Macvlan, &id, &Links(vec![]), &known).unwrap();
    assert_eq!((choice.name.as_ref().unwrap().as_str(), choice.to_create.len()), ("eth0.215", 0));
    let requested = Parent::parse(Some("eth0.215"), Some("7"), None, Some("eth0")).unwrap();
    assert!(choose(&requested, model::DriverKind::Macvlan, &id, &Links(vec![]), &known).is_err());
}

#[test]
fn only_compatible_drivers_can_share_parent() {
    let driver = |kind: &str, options: &[(&str, &str)]| network(kind, "eth0", &[], options, false).settings.driver;
    let macvlan = driver("macvlan", &[]);
    let private = driver("macvlan", &[("macvlan_mode", "private")]);
    let passthru = driver("macvlan", &[("macvlan_mode", "passthru")]);
    let l2 = driver("ipvlan", &[]);
    let l3 = driver("ipvlan", &[("ipvlan_mode", "l3")]);
    let l2_vepa = driver("ipvlan", &[("ipvlan_flag", "vepa")]);
    let eth0 = "eth0".parse().unwrap();
    let may = |new, old| check_sharing(&eth0, new, &[Tenant { network: "old".into(), driver: old }]).is_ok();
    for (new, old, allowed) in [
        (macvlan, macvlan, true),
        (macvlan, private, true),
        (passthru, macvlan, false),
        (macvlan, passthru, false),
        (passthru, passthru, false),
        (macvlan, l2, false),
        (l2, macvlan, false),
        (l2, l2, true),
        (l3, l2, false),
        (l2_vepa, l2, false),
    ] {
        assert_eq!(may(new, old), allowed, "{new} with existing {old}");
    }
}

#[test]
fn unsuitable_parent_interfaces_are_rejected() {
    let macvlan = network("macvlan", "eth0", &[], &[], false).settings.driver;
    let ipvlan = network("ipvlan", "eth0", &[], &[], false).settings.driver;
    let eth0 = link(2, "eth0", ObservedKind::Physical, None);
    let bridge = link(9, "br0", ObservedKind::Other("bridge".into()), None);
    let wifi = Hardware { wireless: true, ..Hardware::default() };
    let none = Hardware::default();
    assert!(check_link(&eth0, macvlan, &[], None).is_ok());
    assert!(check_link(&eth0, macvlan, &[], Some(&bridge)).is_err());
    assert!(check_nic("wlan0", macvlan, &wifi).is_err());
    assert!(check_nic("wlan0", ipvlan, &wifi).is_ok());
    assert!(check_nic("eth0", macvlan, &none).is_ok());
    assert!(may_be_nic(&ObservedKind::Physical));
    assert!(may_be_nic(&ObservedKind::Other("virt_wifi".into())));
    assert!(!may_be_nic(&ObservedKind::Veth));
    assert!(!may_be_nic(&ObservedKind::Dummy));
    assert!(check_link(&link(1, "lo", ObservedKind::Loopback, None), macvlan, &[], None).is_err());
    let unmanaged = link(10, "ipvl0", ObservedKind::Ipvlan(model::IpvlanMode::L2, model::IpvlanFlag::Bridge), Some(2));
    assert!(check_link(&eth0, macvlan, std::slice::from_ref(&unmanaged), None).is_err());
    assert!(check_link(&eth0, ipvlan, std::slice::from_ref(&unmanaged), None).is_ok());
}
