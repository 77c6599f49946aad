use super::*;
use crate::egress::{EgressRules, HostForwarding, Publication};

fn observe(table: &Table) -> Observed {
    let entries = |name: &String| (name.clone(), table.elements_of(name).map(Element::entry).collect());
    Observed { has_rules: true, sets: table.sets.keys().map(entries).collect() }
}

#[test]
fn names_with_nft_syntax_reach_the_kernel_only_as_bytes() {
    let hostile = ["a\"}", "a\\", "eth*", "${table}"];
    assert!(hostile.iter().all(|name| InterfaceName::new(name).is_none()));
    let uplinks = hostile.into_iter().chain(["eth0"]).map(String::from).collect();
    let table = egress::table(&EgressRules::default(), &HostForwarding { uplinks, ..HostForwarding::default() }, true);
    assert_eq!(table.element_commands(), "add element inet trunkline-egress uplinks { \"eth0\" }\n");
    assert_eq!(observe(&table).sets["uplinks"].len(), 5);
}

#[test]
fn published_ports_become_dnat_rules() {
    let to = vec!["172.31.0.5".parse().unwrap(), "fd00::5".parse().unwrap()];
    let publication = |text: &str| Publication { ports: text.parse().unwrap(), to: to.clone() };
    let published = ["8080:80", "192.0.2.1:53-54:53-54/udp", "192.0.2.1:7000-7001:9000-9001"].map(publication).into();
    let table = egress::table(&EgressRules { published, ..EgressRules::default() }, &HostForwarding::default(), true);
    let expected = [
        "meta nfproto ipv4 tcp dport 8080 dnat ip to 172.31.0.5:80",
        "meta nfproto ipv6 tcp dport 8080 dnat ip6 to [fd00::5]:80",
        "ip daddr 192.0.2.1 udp dport 53-54 dnat ip to 172.31.0.5",
        "ip daddr 192.0.2.1 tcp dport 7000 dnat ip to 172.31.0.5:9000",
        "ip daddr 192.0.2.1 tcp dport 7001 dnat ip to 172.31.0.5:9001",
    ];
    assert_eq!(Vec::from_iter(table.rules.as_str().lines().filter(|rule| rule.contains(" dnat ip"))), expected);
}

#[test]
fn update_makes_the_same_changes_as_a_comparison() {
    let port = docker_ports::known_port;
    let mut table = docker_ports::table(["a", "b", "c"].map(port).into(), true);
    let before = observe(&table);
    assert_eq!(table.delta(&before), []);

    let changes = table.update(["a", "b", "x"].map(port).into(), ["b", "c", "d"].map(port).into());
    assert_eq!(changes, table.delta(&before));
    let [SetChange::Delete(_, stale), SetChange::Add(_, new)] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!((stale.len(), new.len()), (1, 1));
}
