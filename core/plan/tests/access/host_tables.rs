//! The tables that stand between containers and their host.

use trunkline_plan::SysctlFamily::{Ipv4, Ipv6};
use trunkline_plan::egress::{EgressRules, HostForwarding, Publication};
use trunkline_plan::nft::host_access::{self, AccessLink, AccessRules};
use trunkline_plan::nft::store::StoreAccess;
use trunkline_plan::nft::{Family, InterfaceName, docker_ports, egress, lan_access};

use crate::{MAC, assert_has, has, pair, parse};

fn bridge() -> EgressRules {
    EgressRules {
        prefixes: ["172.31.0.0/16", "fd31::/64"].map(parse).into(),
        sources: ["172.31.0.5", "fd31::5"].map(pair).into(),
        ..EgressRules::default()
    }
}

#[test]
fn cluster_ports_stay_closed_to_a_container_with_host_access() {
    let rules = EgressRules {
        closed_ports: [4789, 7946].into(),
        closed_host_ports: [2379, 7946].into(),
        closed_servers: ["192.0.2.1:2379", "[fd02::1]:2379"].map(parse).into(),
        host_clients: [MAC].into(),
        ..bridge()
    };
    let table = egress::table(&rules, &HostForwarding::default(), true);
    assert_has(&table, &format!("host_clients {{ {MAC} }}"));
    assert_has(&table, "th dport { 2379, 4789, 7946 } return");
    assert_has(&table, "th dport { 4789, 7946 } reject");
    assert_has(&table, "ip daddr . th dport { 192.0.2.1 . 2379 } reject");
    assert_has(&table, "ip6 daddr . th dport { fd02::1 . 2379 } reject");
    assert!(table.fallback.unwrap().as_str().contains("th dport { 4789, 7946 } drop"));
}

#[test]
fn egress_bridge_accepts_only_checked_packets_from_its_subnets() {
    for has_port_filter in [false, true] {
        let table = egress::table(&bridge(), &HostForwarding::default(), has_port_filter);
        assert_eq!(has(&table, "meta priority !="), has_port_filter);
        assert_has(&table, "ip saddr != { 172.31.0.0/16 } drop");
        assert_has(&table, "ip6 saddr != { fd31::/64 }");
        assert_has(&table, &format!("pairs4 {{ {MAC} . 172.31.0.5 }}"));
        assert_has(&table, &format!("pairs6 {{ fd31:0:0:0:0:0:0:5 . {MAC} }}"));
    }
}

#[test]
fn forwarding_for_egress_does_not_make_the_host_a_router() {
    for (sources, enabled_by_others, expected) in [
        (bridge().sources, vec![], [true, true]),
        (bridge().sources, vec![Ipv4], [false, true]),
        (bridge().sources, vec![Ipv6], [true, false]),
        ([pair("172.31.0.5")].into(), vec![], [true, false]),
        ([pair("fd31::5")].into(), vec![], [false, true]),
    ] {
        let host = HostForwarding { enabled_by_others, ..HostForwarding::default() };
        let table = egress::table(&EgressRules { sources, ..bridge() }, &host, true);
        assert_eq!(["ipv4 iifname @uplinks", "ipv6 iifname @uplinks"].map(|rule| has(&table, rule)), expected);
    }
}

#[test]
fn masquerading_uses_no_published_or_closed_port() {
    let published = vec![Publication { ports: parse("40000:80"), to: vec![parse("172.31.0.5")] }];
    let rules = EgressRules { published, closed_ports: [60000].into(), ..bridge() };
    let table = egress::table(&rules, &HostForwarding::default(), true);
    assert_has(&table, "jump published");
    assert_has(&table, "tcp masquerade to :40001-59999");
    assert_has(&table, "udp masquerade to :32768-59999");
}

fn host_on_overlay(internal: bool) -> AccessRules {
    let link = AccessLink { addresses: vec![parse("10.0.0.2")], subnets: vec![parse("10.0.0.0/24")], internal };
    AccessRules { links: [(InterfaceName::new("tl0").unwrap(), link)].into(), closed_ports: [2379].into() }
}

#[test]
fn overlay_reaches_only_the_address_that_the_host_has_on_it() {
    let table = host_access::table(&host_on_overlay(false));
    assert!(table.is_needed);
    assert_has(&table, r#"links { "tl0" }"#);
    assert_has(&table, r#""tl0" ip saddr != { 10.0.0.0/24, 0.0.0.0 } drop"#);
    assert_has(&table, r#""tl0" ip daddr != { 10.0.0.2/32, 10.0.0.255/32, 255.255.255.255, 224.0.0.0/4 } drop"#);
    // The checks of IPv6 must not vanish because the overlay has no such subnet.
    assert_has(&table, r#""tl0" ip6 daddr != { ff00::/8, fe80::/10 } drop"#);
    assert_has(&table, "th dport { 2379 } reject");
    assert!(!host_access::table(&AccessRules::default()).is_needed);
}

#[test]
fn host_forwards_nothing_for_an_internal_overlay() {
    for internal in [false, true] {
        let table = host_access::table(&host_on_overlay(internal));
        assert_eq!(has(&table, r#"iifname { "tl0" } reject"#), internal);
        assert_eq!(has(&table, r#""docker_gwbridge" fib daddr type local jump closed"#), !internal);
        assert_eq!(table.forwarded.is_empty(), internal);
    }
}

#[test]
fn lan_device_that_routes_through_the_host_does_not_get_its_address() {
    let table = lan_access::table(&[lan_access::Path {
        link: InterfaceName::new("tl0").unwrap(),
        parent: InterfaceName::new("eth0"),
        subnet: parse("10.0.0.0/24"),
        source: parse("10.0.0.2"),
        own: vec![parse("10.0.0.2")],
        is_gateway: false,
    }]);
    assert!(table.is_needed);
    assert_has(&table, r#"ip daddr 10.0.0.0/24 iifname "eth0" ct status & dnat == 0 return"#);
    assert_has(&table, "ip daddr 10.0.0.0/24 snat ip to 10.0.0.2");
    assert!(!lan_access::table(&[]).is_needed);
}

#[test]
fn store_admits_only_its_members_and_users() {
    let table = StoreAccess { ports: [2379].into(), members: [parse("192.0.2.1")].into(), users: [0].into() }.table();
    assert!(table.is_needed);
    assert_has(&table, "members4 { 192.0.2.1 }");
    assert_has(&table, "tcp dport { 2379 } meta skuid != { 0 } goto from_stranger");
    assert_has(&table, "@members4 counter reject with tcp reset");
    assert!(table.fallback.unwrap().as_str().contains("@members4 counter drop"));
    assert!(!StoreAccess::default().table().is_needed);
}

#[test]
fn unknown_docker_ports_are_closed_while_the_bridge_is_held() {
    let ports = [docker_ports::known_port("veth1"), docker_ports::guarded_port("veth2")];
    let mut table = docker_ports::table(ports.into(), true);
    assert!(table.is_needed);
    assert_has(&table, r#"bridge trunkline-docker-ports known_ports { "veth1" }"#);
    assert_has(&table, r#"guarded_ports { "veth2" }"#);
    assert_eq!(table.dormancy(), Some((Family::Inet, true)));

    table.update(Vec::new(), vec![docker_ports::hold()]);
    assert_has(&table, r#"held_bridges { "docker_gwbridge" }"#);
    assert_eq!(table.dormancy(), Some((Family::Inet, false)));
    assert!(!docker_ports::table([].into(), true).is_needed);
}
