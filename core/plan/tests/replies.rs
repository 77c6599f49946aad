//! Tests of the routing rules for a container on several networks.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use trunkline_plan::replies::{self, Rule, Uplink};
use trunkline_plan::{Advertised, LinkInfo, ObservedKind, ObservedLink, Op, Route};

fn link(index: u32, group: u32, address: &str) -> ObservedLink {
    let info = LinkInfo {
        index,
        name: format!("eth{index}"),
        kind: ObservedKind::Veth,
        lower: None,
        lower_elsewhere: true,
        master: None,
        mac: None,
        mtu: 1500,
        up: true,
        carrier: true,
        group,
        alias: None,
    };
    ObservedLink {
        info,
        master: None,
        port: None,
        neighbors: Vec::new(),
        sysctls: Vec::new(),
        addresses: vec![address.parse().unwrap()],
        routes: Vec::new(),
        advertised: Advertised::default(),
    }
}

fn uplink<'a>(link: &'a ObservedLink, gateway: Option<&str>) -> Uplink<'a> {
    let route = gateway.map(|gateway| Route::new("0.0.0.0/0".parse().unwrap(), gateway.parse().ok()));
    Uplink { link, is_lan: link.info.group != 0, offered: Vec::from_iter(route), host_gateways: Vec::new() }
}

fn added(uplinks: &[Uplink<'_>]) -> Vec<Rule> {
    let ops = replies::delta(uplinks, &[]).into_iter();
    ops.filter_map(|op| if let Op::AddRule(rule) = op { Some(rule) } else { None }).collect()
}

#[test]
fn single_lan_needs_no_rules_and_loses_old_ones() {
    let lan = link(2, 7, "192.168.1.5/24");
    let bridge = link(3, 0, "172.18.0.2/16");
    let both = [uplink(&lan, Some("192.168.1.1")), uplink(&bridge, Some("172.18.0.1"))];
    assert_eq!(replies::delta(&both[..1], &[]), []);

    let rules = added(&both);
    assert_eq!(rules.len(), 7);
    assert!(replies::delta(&both, &rules).iter().all(|op| matches!(op, Op::PutRoute(..) | Op::SetNamespaceSysctl(_))));
    assert_eq!(replies::delta(&both[..1], &rules), Vec::from_iter(rules.iter().rev().copied().map(Op::DelRule)));
}

#[test]
fn internal_lan_gets_no_way_out() {
    let lan = link(2, 7, "192.168.1.5/24");
    let bridge = link(3, 0, "172.18.0.2/16");
    let rules = added(&[uplink(&lan, None), uplink(&bridge, Some("172.18.0.1"))]);
    let rules: Vec<String> = rules.iter().map(Rule::to_string).collect();
    assert_eq!(rules, ["priority 32760 from 172.18.0.2/32 to 192.168.1.0/24 iif lo lookup 74003"]);
}

#[test]
fn router_between_two_lans_still_reaches_both_directly() {
    let lan = link(2, 7, "192.168.1.5/24");
    let vlan = link(3, 9, "192.168.30.5/24");
    let rules = added(&[uplink(&lan, Some("192.168.1.1")), uplink(&vlan, Some("192.168.30.1"))]);
    assert_eq!(rules.len(), 6);
    assert!(rules.iter().all(|rule| rule.to.is_none()));
}

#[test]
fn only_replies_get_the_default_route_of_an_interface() {
    let lan = link(2, 7, "192.168.1.5/24");
    let bridge = link(3, 0, "172.18.0.2/16");
    let vlan = link(4, 9, "192.168.30.5/24");
    let all =
        [uplink(&lan, Some("192.168.1.1")), uplink(&bridge, Some("172.18.0.1")), uplink(&vlan, Some("192.168.30.1"))];
    for uplinks in [&all[..2], &all[..]] {
        let rules = added(uplinks);
        let own: Vec<_> = rules.iter().filter(|rule| rule.table == 74_002).map(Rule::to_string).collect();
        assert_eq!(own, ["priority 32762 from 192.168.1.5/32 fwmark 0x74000000 iif lo lookup 74002"]);
    }
}

#[test]
fn rules_of_a_vpn_that_started_first_are_not_overruled() {
    let lan = link(2, 7, "192.168.1.5/24");
    let bridge = link(3, 0, "172.18.0.2/16");
    let both = [uplink(&lan, Some("192.168.1.1")), uplink(&bridge, Some("172.18.0.1"))];
    let vpn = Rule { is_foreign: true, ..Rule::new(32_765, "0.0.0.0/0".parse().unwrap(), 0) };
    assert_eq!(replies::delta(&both, &[vpn]), []);

    let own = added(&both)[0];
    assert_eq!(replies::delta(&both, &[own, vpn]), [Op::DelRule(own)]);
}
