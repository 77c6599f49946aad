//! Tests the questions that the engine asks about policies, in order to decide where and how to enforce them.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::sync::Arc;

use model::PortMap;
use trunkline_policy::{Compiled, Direction, Identity, MAX_FILE_BYTES, Policy, Tables, Workload, parse};

fn document(spec: &str) -> String {
    format!("{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: p}}, spec: {{{spec}}}}}")
}

fn compile(spec: &str) -> Compiled {
    Compiled::new(parse(&document(spec)).unwrap(), Default::default())
}

fn container(name: &str) -> Identity {
    let container = Workload { name: name.into(), namespace: "default".into(), labels: Default::default() };
    Identity { network: "lan".into(), container: Some(container) }
}

#[test]
fn published_port_is_allowed_exactly_if_its_target_is() {
    let map = PortMap::new(&["80:8096", "81:8096", "22:2222", "53:8096/udp"].map(|ports| ports.parse().unwrap()));
    let compiled = compile("ingress: [{ports: [{port: 8096}]}, {ports: [{port: 22}]}]").behind(&map);
    let rules = compiled.rules(&container("web"), Direction::Ingress).unwrap();
    let described = Vec::from_iter(rules.iter().map(|rule| rule.describe(Direction::Ingress)));
    assert_eq!(described, ["from anywhere on TCP/80-81, TCP/8096"]);
}

#[test]
fn policy_concerns_only_its_networks() {
    let compiled = Compiled::new(vec![Policy::deny_all("p", ["lan".to_owned()].into())], Default::default());
    assert!(compiled.covers("lan") && !compiled.covers("iot"));
    assert!(!compiled.is_empty() && Compiled::default().is_empty());
    for direction in Direction::BOTH {
        assert!(compiled.rules(&container("web"), direction).unwrap().is_empty());
        assert!(!compiled.isolates(&Identity { network: "iot".into(), ..container("web") }, direction));
    }
}

#[test]
fn only_selectors_need_to_know_the_containers() {
    for (spec, expected) in [
        ("containerSelector: {matchNames: [db]}, ingress: []", true),
        ("networks: [iot], containerSelector: {matchNames: [db]}, ingress: []", false),
        ("egress: [{to: [{containerSelector: {matchNames: [db]}}]}]", true),
        ("ingress: [{from: [{containerSelector: {}}, {ipBlock: {cidr: 10.0.0.0/8}}]}]", false),
    ] {
        assert_eq!(compile(spec).needs_identity("lan"), expected, "{spec}");
    }
}

#[test]
fn unidentified_container_is_isolated_without_the_exceptions() {
    let compiled = compile("containerSelector: {matchNames: [db]}, ingress: [{}]");
    assert!(compiled.rules(&Identity { container: None, ..container("db") }, Direction::Ingress).unwrap().is_empty());
}

#[test]
fn queries_are_forwarded_only_to_servers_that_the_container_may_ask() {
    for (cidr, protocol, expected) in
        [("10.0.0.53/32", "UDP", Some(1)), ("0.0.0.0/0", "TCP", Some(0)), ("0.0.0.0/0", "UDP", None)]
    {
        let rule = format!("to: [{{ipBlock: {{cidr: {cidr}}}}}], ports: [{{port: 53, protocol: {protocol}}}]");
        let servers = compile(&format!("egress: [{{{rule}}}]")).dns_servers(&container("web"));
        assert_eq!(servers.map(|ranges| ranges.len()), expected, "{rule}");
    }
}

#[test]
fn tables_are_needed_only_while_a_container_is_isolated() {
    let mut tables = Tables::new(Arc::new(compile("containerSelector: {matchNames: [alice/db]}, ingress: []")));
    tables.set_subject(1, &container("db"));
    assert!(!tables.has_subjects());
    tables.set_subject(2, &container("alice/db"));
    assert!(tables.has_subjects());
    tables.remove_subject(&2);
    assert!(!tables.has_subjects());
}

#[test]
fn exceptions_count_toward_the_size_of_a_policy() {
    let peer = "{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16, 10.3.0.0/16]}}";
    let compiled = compile(&format!("ingress: [{{from: [{peer}], ports: [{{port: 1}}, {{port: 3}}]}}]"));
    assert_eq!(compiled.policies()[0].combinations(), 6);
}

#[test]
fn file_may_have_exactly_the_largest_size() {
    let mut text = document("ingress: []");
    text += &" ".repeat(MAX_FILE_BYTES - text.len());
    assert!(parse(&text).is_ok());
    assert!(parse(&(text + " ")).is_err());
}

#[test]
fn item_of_a_list_keeps_its_meaning_as_a_document() {
    let item = document("containerSelector: {matchLabels: {a: 'null'}}, ingress: [{from: [{containerSelector: {}}]}]");
    let listed = parse(&format!("{{apiVersion: v1, kind: List, items: [{item}]}}")).unwrap();
    assert_eq!(listed[0].summary(), parse(&item).unwrap()[0].summary());
}
