//! The tables that lead from an exposed address to a service on the host.

use std::collections::BTreeSet;

use model::Forward;
use model::PortProtocol::{Tcp, Udp};
use trunkline_plan::nft::exposed::{self, ExposedRules};

use crate::{MAC, assert_has, has, pair, parse};

const WEB: Forward =
    Forward { protocol: Tcp, port: 80, count: 1, host_address: None, host_port: 8080, service_port: 3000 };
const MEDIA: Forward = Forward { protocol: Udp, port: 5000, count: 3, host_port: 5000, ..WEB };

/// Exposes ports of the host 10.0.0.2 on 10.0.0.9.
fn rules(forwards: &[Forward]) -> ExposedRules {
    ExposedRules {
        forwards: forwards.iter().map(|forward| (parse("10.0.0.9"), *forward)).collect(),
        host_addresses: ["10.0.0.2", "10.0.0.3"].map(parse).into(),
        can_rewrite: true,
        ..ExposedRules::default()
    }
}

/// Returns the conntrack zones of the host's own requests.
fn zones(forwards: &[Forward]) -> BTreeSet<u16> {
    let table = exposed::host(&rules(forwards));
    let requests = table.rules.as_str().lines().filter_map(|rule| rule.split_once(" ip daddr set "));
    requests.map(|(start, _)| parse(start.rsplit(' ').next().unwrap())).collect()
}

#[test]
fn only_forwarded_ports_lead_to_the_host() {
    for (protocol, asked, expected) in [
        (Tcp, "10.0.0.9:80", Some("10.0.0.2:8080")),
        (Udp, "10.0.0.9:5002", Some("10.0.0.2:5002")),
        (Udp, "10.0.0.9:5003", None),
        (Udp, "10.0.0.9:80", None),
        (Tcp, "10.0.0.8:80", None),
    ] {
        assert_eq!(rules(&[WEB, MEDIA]).target(protocol, parse(asked)), expected.map(parse), "{protocol} {asked}");
    }
}

#[test]
fn each_forward_has_one_translation() {
    let rules = rules(&[WEB, MEDIA]);
    let expected = [
        "ip daddr 10.0.0.9 tcp dport 80 dnat ip to 10.0.0.2:8080",
        "ip daddr 10.0.0.9 udp dport 5000-5002 dnat ip to 10.0.0.2",
    ];
    for table in [exposed::inner(&rules), exposed::host(&ExposedRules { can_rewrite: false, ..rules.clone() })] {
        let translations = table.rules.as_str().lines().filter(|rule| rule.contains("dnat ip"));
        assert_eq!(Vec::from_iter(translations.map(str::trim)), expected);
    }
    assert_has(&exposed::host(&rules), "ip daddr set 10.0.0.2 tcp dport set 8080 goto rewritten");
    assert_has(&exposed::host(&rules), "ip daddr set 10.0.0.2 goto rewritten");
}

#[test]
fn nothing_is_forwarded_to_an_address_that_the_host_has_lost() {
    let bound_to = |address| rules(&[Forward { host_address: Some(parse(address)), ..WEB }]);
    assert_has(&exposed::inner(&bound_to("10.0.0.3")), "dnat ip to 10.0.0.3:8080");
    assert!(!has(&exposed::inner(&bound_to("10.0.0.4")), "dnat ip"));
    assert!(!has(&exposed::host(&bound_to("10.0.0.4")), "ip daddr set"));
}

#[test]
fn containers_on_the_parent_do_not_count_as_lan_devices() {
    let mut rules = rules(&[WEB]);
    rules.siblings.admitted.insert(pair("10.0.0.5"));
    rules.siblings.isolated.insert(parse("10.0.0.6"));
    assert_has(&exposed::inner(&rules), &format!("siblings {{ {MAC} . 10.0.0.5 }}"));
    assert_has(&exposed::inner(&rules), "isolated { 10.0.0.6 }");
}

#[test]
fn no_forward_shares_its_zone_with_another_one_or_with_the_lan() {
    let zones = zones(&Vec::from_iter((1..=100).map(|port| Forward { port, ..WEB })));
    assert_eq!(zones.len(), 100);
    assert!(zones.iter().all(|zone| *zone >= 0x8000));
}

#[test]
fn connections_keep_their_zone_when_another_port_closes() {
    let forwards = [WEB, Forward { protocol: Udp, ..WEB }, Forward { port: 81, ..WEB }];
    let alone = BTreeSet::from_iter(forwards.into_iter().flat_map(|forward| zones(&[forward])));
    assert_eq!(zones(&forwards), alone);
}
