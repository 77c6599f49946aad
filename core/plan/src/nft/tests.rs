use policy::{Site, elements};

use super::*;
use crate::egress::{EgressRules, HostForwarding, Publication};

fn observe(table: &Table) -> Observed {
    let entries = |name: &String| (name.clone(), table.elements_of(name).flat_map(Element::entries).collect());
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
    let address = |last| std::net::IpAddr::from([10, 0, 0, last]);
    let peer = |last, class| elements::peer(address(last), class);
    let range = |first, last| elements::range(address(first), address(last), 9);
    let mut table = policy::table(
        &Site::Overlay,
        [peer(1, 5), peer(2, 5), peer(3, 5), range(0, 9)].into(),
        super::Abilities::default(),
    );
    let before = observe(&table);
    assert_eq!(table.delta(&before), []);
    let remove = vec![peer(1, 5), peer(2, 5), peer(7, 5)];
    let changes = table.update(remove, vec![peer(1, 6), peer(2, 5), peer(3, 5), range(10, 19)]);
    assert_eq!(changes, table.delta(&before));
    let [SetChange::Delete(_, stale), SetChange::Add(_, new), SetChange::Flush(_), SetChange::Add(_, ranges)] =
        &changes[..]
    else {
        panic!("{changes:?}");
    };
    assert_eq!((stale.len(), new.len(), ranges.len()), (1, 1, 4));
}
