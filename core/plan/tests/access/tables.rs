//! The tables in a sandbox, and the comparison of any table with the kernel's.

use trunkline_plan::LinkTag;
use trunkline_plan::nft::{Entry, Observed, SetChange, docker_dns, docker_ports, egress, sandbox};

use crate::{MAC, assert_has, has, pair, parse};

fn name_entry(name: &str) -> Entry {
    Entry::new(format!("{name:\0<16}").into())
}

#[test]
fn isolated_interface_is_closed_until_it_has_the_port_filter() {
    let held = sandbox::hold(LinkTag(7));
    assert_has(&held, "meta iifgroup 7 goto held");
    assert_has(&held, "meta oifgroup 7 goto held");

    let released = sandbox::sources(LinkTag(7));
    assert_eq!(released.name, held.name);
    assert_has(&released, "meta oifgroup 7 goto sources");
    assert!(!has(&released, "held"));
    assert!(!released.unneeded().is_needed);
}

#[test]
fn docker_resolver_can_be_closed_on_any_kernel() {
    let rule = "ip daddr 127.0.0.11 meta l4proto { tcp, udp } th dport !=";
    for is_closed in [false, true] {
        let table = docker_dns::container(is_closed);
        assert_eq!(has(&table, rule), is_closed);
        assert_eq!(table.fallback.unwrap().as_str().contains(rule), is_closed);
    }
}

/// The count reveals that other software has deleted a rule.
#[test]
fn declarations_do_not_count_as_rules() {
    assert_eq!(sandbox::sources(LinkTag(7)).rules.rule_count(), 5);
}

#[test]
fn stale_element_is_deleted_even_if_none_is_missing() {
    let table = docker_ports::table([docker_ports::known_port("veth1")].into(), true);
    let set = String::from("known_ports");
    let sets = [(set.clone(), ["veth1", "veth2"].map(name_entry).into())].into();
    let changes = table.delta(&Observed { has_rules: true, sets });
    assert_eq!(changes[0], SetChange::Delete(set, vec![name_entry("veth2")]));
}

#[test]
fn only_the_components_of_a_concatenation_are_padded() {
    let elements = egress::elements(&[pair("10.0.0.5")].into(), &[MAC].into());
    assert_eq!(elements[0].entry().key, [&MAC.0[..], &[0, 0], &[10, 0, 0, 5]].concat());
    assert_eq!(elements[1].entry().key, MAC.0);
}

#[test]
fn later_daemon_finds_the_interfaces_that_other_firewalls_accept() {
    let observed = Observed { has_rules: false, sets: [("links".into(), [name_entry("tl0")].into())].into() };
    assert_eq!(Vec::from_iter(observed.forwarded()), [parse::<model::LinkName>("tl0")]);
}
