//! Tests of merging reports and placing findings.

mod services;

use model::view::{self, Event, HostState, HostView, StoreState};
use model::{DriverKind, EndpointId, FindingCode, HostId, NetworkId, Subject, Timestamp};

use crate::*;

fn host_id(n: u8) -> HostId {
    HostId::from_entropy([n; 32])
}

fn host(n: u8) -> HostView {
    HostView {
        id: host_id(n),
        name: format!("h{n}"),
        this: n == 0,
        status: HostState::Alive,
        problems: Vec::new(),
        vtep: None,
        gossip: None,
        underlay_mtu: None,
        endpoints: 0,
        version: "1".into(),
    }
}

fn network(parent: &str, in_use: u128) -> Network {
    let prefix = "10.0.0.0/24".parse().unwrap();
    let subnet = Subnet { prefix, gateway: None, ranges: vec![], in_use, available: 256 - in_use, reserved: vec![] };
    Network {
        id: NetworkId::from_entropy([1; 32]),
        name: "lan".into(),
        driver: DriverKind::Macvlan,
        parent: Some(parent.into()),
        vni: None,
        encrypted: false,
        internal: false,
        dhcp: false,
        dns_servers: vec![],
        mtu: None,
        host_access: false,
        multicast: false,
        bandwidth: model::Bandwidth::default(),
        subnets: vec![subnet],
        hosts: vec![],
        findings: vec![],
    }
}

fn endpoint(id: u8, name: &str, host: u8) -> Endpoint {
    Endpoint {
        id: EndpointId::from_entropy([id; 32]),
        name: name.into(),
        aliases: vec![],
        mdns_names: vec![],
        urls: vec![],
        web_port: None,
        stopped: false,
        not_ready: false,
        network: NetworkId::from_entropy([1; 32]),
        host: host_id(host),
        runtime: None,
        addresses: vec![],
        mac: None,
        interface: None,
        mtu: None,
        published: vec![],
        floating_ips: vec![],
        bandwidth: model::Bandwidth::default(),
        policy: None,
        created: Timestamp(0),
        findings: vec![],
    }
}

fn report(network: Network, endpoints: Vec<Endpoint>) -> Report {
    let interface = Interface {
        name: network.parent.clone().unwrap(),
        kind: "physical".into(),
        vlan: None,
        lower: None,
        master: None,
        up: true,
        carrier: true,
        mtu: 1500,
        subnets: vec![],
        underlay: false,
        findings: vec![],
    };
    let inventory = Inventory { networks: vec![network], endpoints };
    Report { inventory, interfaces: vec![interface], ..Report::default() }
}

fn assemble(replies: [Reply<'_>; 2], stored: &Inventory) -> Topology {
    let hosts = [host(0), host(1)];
    Topology::assemble(&Sources {
        clustered: true,
        redacted: false,
        store_name: "etcd".into(),
        store_state: StoreState::Reachable { since: Timestamp(0) },
        hosts: hosts.iter().zip(replies).collect(),
        stored,
    })
}

fn of_reports(reports: &[Report; 2]) -> Topology {
    assemble(reports.each_ref().map(Reply::Report), &Inventory::default())
}

fn names(topology: &Topology) -> Vec<&str> {
    topology.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect()
}

fn finding(object: Subject, name: &str) -> view::Finding {
    view::Finding::new(FindingCode::RepairFailed, object, name, "broken")
}

#[test]
fn usage_and_parent_come_from_the_host_that_uses_the_network() {
    let topology =
        of_reports(&[report(network("eth0", 2), vec![]), report(network("ens3", 3), vec![endpoint(1, "db", 1)])]);
    let network = &topology.networks[0];
    assert_eq!((network.subnets[0].in_use, network.subnets[0].available), (3, 253));
    assert_eq!(network.hosts, [Attachment { host: host_id(1), interface: Some("ens3".into()), multicast: None }]);
    assert!(!topology.partial);
}

#[test]
fn store_is_used_only_for_hosts_without_a_report() {
    let stored = Inventory { networks: vec![], endpoints: vec![endpoint(1, "detached", 0), endpoint(2, "db", 1)] };
    let local = report(network("eth0", 2), vec![endpoint(3, "web", 0)]);
    let topology = assemble([Reply::Report(&local), Reply::Failed("timed out")], &stored);
    assert_eq!(names(&topology), ["db", "web"]);
    assert_eq!((topology.partial, topology.hosts[1].unavailable.as_deref()), (true, Some("timed out")));
    assert!(!assemble([Reply::Report(&local), Reply::NotQueried], &stored).partial);
}

#[test]
fn report_cannot_add_foreign_duplicate_or_dangling_endpoints() {
    let dangling = Endpoint { network: NetworkId::from_entropy([9; 32]), ..endpoint(3, "dangling", 1) };
    let hostile = report(network("eth0", 2), vec![endpoint(2, "foreign", 0), endpoint(1, "duplicate", 1), dangling]);
    assert_eq!(names(&of_reports(&[report(network("eth0", 2), vec![endpoint(1, "web", 0)]), hostile])), ["web"]);
}

#[test]
fn findings_are_attached_to_their_objects() {
    type Place = fn(&Topology) -> &Vec<Finding>;
    let cases: [(Subject, &str, Place); 8] = [
        (Subject::Endpoint, "web", |t| &t.endpoints[1].findings),
        (Subject::Pool, "lan", |t| &t.networks[0].findings),
        (Subject::Parent, "eth0", |t| &t.hosts[1].interfaces[0].findings),
        (Subject::Link, "eth0", |t| &t.hosts[1].interfaces[0].findings),
        (Subject::Host, "h0", |t| &t.hosts[0].findings),
        (Subject::Claim, "10.0.0.9", |t| &t.store.findings),
        (Subject::Endpoint, "removed", |t| &t.hosts[1].findings),
        (Subject::Intent, "attach", |t| &t.hosts[1].findings),
    ];
    let reports = [0, 1].map(|n| report(network("eth0", 2), vec![endpoint(n, "web", n)]));
    for (object, name, place) in cases {
        let mut topology = of_reports(&reports);
        topology.add_findings(&host_id(1), &[finding(object, name), finding(object, name)]);
        assert_eq!(place(&topology).len(), 1, "{object} {name}");
        assert_eq!(format!("{topology:?}").matches("broken").count(), 1, "{object} {name}");
    }
}

#[test]
fn dead_member_is_listed_once() {
    let about_h2 = |code, object, problem| view::Finding::new(code, object, "h2", problem);
    let own = vec![about_h2(FindingCode::StoreMemberDown, Subject::Member, "current")];
    let other = vec![
        about_h2(FindingCode::StoreMemberDown, Subject::Member, "outdated"),
        about_h2(FindingCode::HostUnreachable, Subject::Host, "symptom"),
    ];
    let reports = [own, other].map(|findings| Report { findings, ..report(network("eth0", 2), vec![]) });
    let topology = of_reports(&reports);
    let problems: Vec<_> = topology.hosts.iter().flat_map(|host| &host.findings).map(|it| &it.problem).collect();
    assert_eq!(problems, ["current"]);
}

#[test]
fn same_problem_from_two_hosts_is_listed_once() {
    let report = Report { findings: vec![finding(Subject::Network, "lan")], ..report(network("eth0", 2), vec![]) };
    let topology = of_reports(&[report.clone(), report]);
    let reporters: Vec<_> = topology.networks[0].findings.iter().map(|finding| &finding.reported_by).collect();
    assert_eq!(reporters, [&[host_id(0), host_id(1)]]);
}

#[test]
fn events_are_merged_by_time_and_limited() {
    let event = |time: usize| Event {
        time: Timestamp(time as u64),
        object: "endpoint".into(),
        action: "connect".into(),
        id: String::new(),
        name: String::new(),
        attributes: Default::default(),
    };
    let report = |n: usize| Report { events: (0..MAX_EVENTS).map(|i| event(2 * i + n)).collect(), ..Report::default() };
    let times: Vec<_> = of_reports(&[report(0), report(1)]).events.iter().map(|e| e.event.time.0 as usize).collect();
    assert_eq!(times, Vec::from_iter(MAX_EVENTS..2 * MAX_EVENTS));
}

/// Builds a report from events in the form `SECONDS OBJECT ACTION ID NAME [KEY=VALUE]`.
fn log(lines: &[&str]) -> Report {
    let mut events = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        let attributes = words[5..].iter().filter_map(|pair| pair.split_once('='));
        events.push(Event {
            time: Timestamp(words[0].parse::<u64>().unwrap() * 1000),
            object: words[1].into(),
            action: words[2].into(),
            id: words[3].into(),
            name: words[4].into(),
            attributes: attributes.map(|(key, value)| (key.into(), value.into())).collect(),
        });
    }
    Report { events, ..Report::default() }
}

fn history(reports: &[Report; 2]) -> Vec<String> {
    of_reports(reports)
        .events
        .iter()
        .map(|HostEvent { event, .. }| format!("{} {}", event.action, event.name))
        .collect()
}

#[test]
fn change_that_several_hosts_notice_is_listed_once_each_time() {
    let first =
        log(&["1 host register c h2", "900 host unknown c h2", "901 host failed c h2", "910 host register c h2"]);
    let late =
        log(&["500 host register c h2", "902 host unknown c h2", "903 host failed c h2", "911 host register c h2"]);
    assert_eq!(history(&[first, late]), ["register h2", "unknown h2", "failed h2", "register h2"]);
}

#[test]
fn events_use_the_names_that_docker_reveals_later() {
    let reports = [
        log(&[
            "1 network create a docker-aaaaaaaaaaaa",
            "2 endpoint connect e docker-eeeeeeeeeeee network=docker-aaaaaaaaaaaa",
            "3 network rename a shop_lan previous=docker-aaaaaaaaaaaa",
            "4 endpoint disconnect e shop-web-1",
            "5 network create b docker-bbbbbbbbbbbb",
            "6 network remove b docker-bbbbbbbbbbbb",
        ]),
        Report::default(),
    ];
    assert_eq!(history(&reports), ["create shop_lan", "connect shop-web-1", "disconnect shop-web-1"]);
    assert_eq!(of_reports(&reports).events[1].event.attributes["network"], "shop_lan");
}

/// Returns the URLs of a container at 10.0.0.5 on `network`, whose host reports a URL of its own.
fn urls(network: Network, name: &str, ports: &str) -> Vec<String> {
    let reported = Endpoint {
        mdns_names: vec![name.into()],
        urls: vec!["javascript:alert(1)".into()],
        addresses: vec!["10.0.0.5/24".parse().unwrap()],
        published: ports.split(' ').map(|ports| ports.parse().unwrap()).collect(),
        ..endpoint(1, "tv", 1)
    };
    of_reports(&[report(network.clone(), vec![]), report(network, vec![reported])]).endpoints.remove(0).urls
}

#[test]
fn only_web_ports_on_a_lan_have_urls() {
    let lan = || network("eth0", 1);
    for (ports, expected) in [
        ("8096:8096 80:8096", "http://tv.local http://tv.local:8096"),
        ("80:2283 443:8920", "http://tv.local https://tv.local"),
        ("5000-5001:5000-5001 9350:9350", "http://tv.local:5000"),
        ("2222:80 80:443", "https://tv.local:80 http://tv.local:2222"),
        ("53:53 53:53/udp 80:80/udp 22:22 8022:22 5432:5432 8000-8009:8000-8009 127.0.0.1:80:80", ""),
    ] {
        assert_eq!(urls(lan(), "tv.local", ports).join(" "), expected, "{ports}");
    }
    for other in [Network { driver: DriverKind::Overlay, ..lan() }, Network { internal: true, ..lan() }] {
        assert_eq!(urls(other, "tv.local", "80:80"), [""; 0]);
    }
}

#[test]
fn host_can_only_rule_out_urls_of_its_own_endpoints() {
    let nas = Endpoint {
        mdns_names: vec!["nas.local".into()],
        published: vec!["3000:3000".parse().unwrap(), "5000:5000".parse().unwrap()],
        ..endpoint(1, "nas", 1)
    };
    let served = vec!["http://nas.local:5000".to_owned(), "javascript:alert(1)".to_owned()];
    let other = Report { served_urls: [(nas.id.clone(), vec![])].into(), ..report(network("eth0", 1), vec![]) };
    let own = Report { served_urls: [(nas.id.clone(), served)].into(), ..report(network("eth0", 1), vec![nas]) };
    assert_eq!(of_reports(&[other, own]).endpoints[0].urls, ["http://nas.local:5000"]);
}

#[test]
fn url_has_the_address_if_the_name_could_lead_elsewhere() {
    for name in ["example.com", "example.com/.local", "a@b.local", "example.com#.local", "\u{1b}[2J.local", ".local"] {
        assert_eq!(urls(network("eth0", 1), name, "80:8096"), ["http://10.0.0.5"], "{name:?}");
    }
}
