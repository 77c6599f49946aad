//! Tests what the program counts as part of a flow.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kernel::{Connection, PortFilter};
use model::PortProtocol;
use plan::LinkTag;
use plan::port_filter::{Attachment, Reason};

use super::frames::{ACK, FIN, Packet, SYN, TCP, UDP};
use super::{Filter, PORT};

const SERVES_80: &str = "policyTypes: [Ingress, Egress], ingress: [{ports: [{port: 80}, {protocol: UDP, port: 80}]}]";

fn server() -> Filter {
    let mut filter = Filter::load();
    filter.apply(SERVES_80);
    filter
}

/// Returns a request from a client's `port` to port 80, for IPv4 and for IPv6.
fn requests(protocol: u8, port: u16) -> [Packet; 2] {
    let at = |address: &str, port| SocketAddr::new(address.parse().unwrap(), port);
    [("10.9.0.3", "10.9.0.2"), ("fd09::3", "fd09::2")]
        .map(|(client, server)| Packet::new(protocol, at(client, port), at(server, 80)))
}

fn connect(filter: &Filter, request: &Packet) {
    assert!(filter.receives(request));
    assert!(filter.sends(&request.reply().with(SYN | ACK)));
    assert!(filter.receives(&request.with(ACK)));
}

#[test]
fn reply_needs_a_flow_and_its_rule() {
    let mut filter = server();
    for request in [requests(TCP, 40000), requests(UDP, 40000)].concat() {
        filter.apply(SERVES_80);
        assert!(!filter.sends(&request.reply()));
        connect(&filter, &request);
        assert!(request.protocol == UDP || !filter.sends(&request.reply().with(SYN)));

        // The server may open connections now, but this is not one of them.
        filter.apply("ingress: []");
        assert!(!filter.sends(&request.reply()));
        assert!(!filter.receives(&request.with(ACK)));
    }
    assert_eq!([Reason::Ingress, Reason::Egress].map(|reason| filter.program.drops(reason).unwrap()), [4, 10]);
}

#[test]
fn idle_connection_outlasts_floods_and_its_program() {
    let filter = server();
    let [idle, _] = requests(TCP, 40000);
    connect(&filter, &idle);

    // These fill the table of other flows, so that the last ones need the spare table.
    for port in 1..17000 {
        let [half_open, closed] = requests(TCP, port);
        assert!(filter.receives(&half_open) && filter.sends(&half_open.reply().with(SYN | ACK)));
        connect(&filter, &closed);
        assert!(filter.receives(&closed.with(FIN | ACK)) && filter.sends(&closed.reply().with(FIN | ACK)));
    }

    assert!(filter.program.trim_flows(PORT).is_ok());

    // Neither can another container's connections evict it, because each port has its own tables.
    let mut successor = server();
    assert!(!successor.sends(&idle.reply()));
    successor.program.track(PORT, Some(Attachment { program: filter.program.id(), port: PORT })).unwrap();
    drop(filter);
    successor.apply(SERVES_80);
    assert!(successor.sends(&idle.reply()));
}

#[test]
fn port_reaches_its_capacity_without_the_daemon() {
    let filter = server();
    let connections = Vec::from_iter((1..=8192).flat_map(|port| requests(TCP, port)));
    let datagrams = Vec::from_iter((1..=4096).flat_map(|port| requests(UDP, port)));
    for request in connections.iter().chain(&datagrams) {
        connect(&filter, request);
    }

    for request in connections.iter().chain(&datagrams) {
        assert!(filter.sends(&request.reply()), "{request:?}");
    }
}

#[test]
fn trimming_keeps_the_flows_that_were_used_last() {
    let filter = server();
    let old = Vec::from_iter((1..=100).flat_map(|port| requests(UDP, port)));
    let recent = Vec::from_iter((101..4197).flat_map(|port| requests(UDP, port)));
    for request in recent.iter().chain(&old) {
        connect(&filter, request);
    }
    // The program's clock counts units of 1.07 seconds.
    std::thread::sleep(Duration::from_millis(1100));
    assert!(recent.iter().all(|request| filter.receives(request)));

    assert_eq!(filter.program.trim_flows(PORT).unwrap(), old.len());
    assert!(recent.iter().all(|request| filter.sends(&request.reply())));
    assert!(!old.iter().any(|request| filter.sends(&request.reply())));
}

#[test]
fn older_connection_has_the_direction_that_the_daemon_gives_it() {
    let filter = server();
    // This predecessor has no tables that fit, like a program with another layout.
    let predecessor = Attachment { program: filter.program.id(), port: PORT + 1 };
    assert!(!filter.program.track(PORT, Some(predecessor)).unwrap());

    for request in requests(TCP, 40000) {
        assert!(!filter.sends(&request.reply()));
        for is_inbound in [false, true] {
            let older =
                Connection { protocol: PortProtocol::Tcp, own: request.destination, peer: request.source, is_inbound };
            filter.program.add_flows(PORT, &[older]).unwrap();
            assert!(!filter.sends(&request.reply().with(SYN)));
            assert_eq!(filter.sends(&request.reply()), is_inbound);
        }
    }
}

#[test]
fn next_holder_of_an_address_inherits_no_flow() {
    let mut filter = Filter::load();
    let (mut rules, tables) = filter.apply(SERVES_80);
    let [request, _] = requests(TCP, 40000);
    connect(&filter, &request);

    for (holder, is_reached) in [(1, true), (3, false)] {
        rules.assign(request.source.ip(), LinkTag(holder));
        filter.isolate(&mut rules, &tables, 0);
        assert_eq!(filter.sends(&request.reply()), is_reached);
    }
}

#[test]
fn first_fragment_decides_for_the_others() {
    let filter = server();
    for request in requests(UDP, 40000) {
        let fragment = |id, offset| Packet { fragment: Some((id, offset)), ..request.clone() };
        assert!(filter.receives(&fragment(1, 0)) && filter.receives(&fragment(1, 3)));
        assert!(!filter.sends(&fragment(1, 3).reply()));
        assert!(filter.sends(&fragment(1, 0).reply()) && filter.sends(&fragment(1, 3).reply()));

        // The payload of a later fragment is no header.
        let denied = (request.destination.ip(), 81).into();
        assert!(!filter.receives(&Packet { destination: denied, ..fragment(2, 0) }));
        assert!(!filter.sends(&Packet { destination: denied, ..fragment(2, 0) }.reply()));
        assert!(!filter.sends(&fragment(2, 3).reply()));

        // A fragment from the LAN may overtake the first one.
        assert!(filter.receives(&fragment(4, 3)) && filter.receives(&fragment(4, 0)));

        // The padding after a first fragment is no header either.
        let mut truncated = Packet { payload: Some(Vec::new()), ..fragment(3, 0) }.frame();
        truncated.extend([0x9c, 0x40, 0, 80, 0, 8, 0, 0]);
        assert!(!filter.passes_as(plan::port_filter::Role::SANDBOX, &truncated));
    }
}

#[test]
fn padding_cannot_name_the_protocol() {
    let mut filter = Filter::load();
    filter.apply("ingress: [{ports: [{protocol: ESP}]}]");
    let options = |next_header| vec![next_header, 0, 1, 4, 0, 0, 0, 0];
    let [_, request] = requests(60, 0);
    let fragment = |payload| Packet { payload: Some(payload), fragment: Some((1, 0)), ..request.clone() };

    assert!(filter.receives(&fragment([options(60), options(50)].concat())));
    let padded = [fragment(options(60)).frame(), options(50)].concat();
    assert!(!filter.passes_as(plan::port_filter::Role::SANDBOX, &padded));
}

#[test]
fn icmp_error_passes_only_about_a_flow_and_to_its_sender() {
    let filter = server();
    for (request, router) in requests(UDP, 40000).into_iter().zip(["192.0.2.1", "2001:db8::1"]) {
        let router: IpAddr = router.parse().unwrap();
        let unreachable = if router.is_ipv4() { 3 } else { 1 };
        let own = request.destination.ip();
        let from_router = Packet::icmp(unreachable, router, own, &request.reply().bytes());
        let to = |address| Packet::icmp(unreachable, own, address, &request.bytes());
        assert!(!filter.receives(&from_router) && !filter.sends(&to(request.source.ip())));

        assert!(filter.receives(&request));
        assert!(filter.receives(&from_router) && filter.sends(&to(request.source.ip())));
        assert!(!filter.sends(&to(router)));
    }
}

#[test]
fn ping_is_answered_only_in_the_allowed_direction() {
    let mut filter = Filter::load();
    filter.apply("policyTypes: [Ingress, Egress], ingress: [{ports: [{protocol: ICMP}]}]");
    for (request, [echo, reply]) in requests(UDP, 0).into_iter().zip([[8, 0], [128, 129]]) {
        let outbound = |kind| Packet::icmp(kind, request.destination.ip(), request.source.ip(), &[]);
        assert!(!filter.sends(&outbound(reply)));
        assert!(filter.receives(&Packet::icmp(echo, request.source.ip(), request.destination.ip(), &[])));
        assert!(filter.sends(&outbound(reply)) && !filter.sends(&outbound(echo)));
    }
}
