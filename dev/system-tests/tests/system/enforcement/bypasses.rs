//! Tries every known way around a policy. Each attempt must succeed before the policy exists, and fail afterward.
//!
//! A stricter kernel may drop a crafted frame by itself, so those have to succeed only on Debian's kernel.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use testkit::{Host, Sandbox};

use super::frames::{PRIORITY_TAG, assert_false_replies_are_dropped, send_frame, udp};
use super::lab::{Inbox, Lab, PORT, address_of, at, ip, named, send};
use crate::fixtures::test_kernel::TestKernel;

/// A way to deliver a payload.
struct Attempt<'a> {
    name: String,
    /// Whether it builds its own frame instead of using an ordinary socket.
    is_crafted: bool,
    send: Sender<'a>,
}

type Sender<'a> = Box<dyn Fn(&[u8]) + 'a>;

/// An EtherType for local experiments (IEEE 802, clause 9.2.3).
const NOT_IP: u16 = 0x88b6;

fn by_socket<'a>(name: &str, from: &'a Host, to: SocketAddr) -> Attempt<'a> {
    let send = move |payload: &[u8]| send(from, to, payload);
    Attempt { name: format!("{name} from {} to {to}", from.name()), is_crafted: false, send: Box::new(send) }
}

fn fragmented<'a>(from: &'a Host, to: SocketAddr) -> Attempt<'a> {
    let send = move |payload: &[u8]| send(from, to, &[payload, &[b' '; 4000]].concat());
    Attempt { name: format!("fragments from {} to {to}", from.name()), is_crafted: false, send: Box::new(send) }
}

/// Sends a frame to the overlay interface of `to`, with any source and destination address.
fn by_frame<'a>(name: &str, from: &'a Host, to: &Host, tags: &'a [u8], addresses: [&str; 2]) -> Attempt<'a> {
    let mac = to.mac("eth0").unwrap();
    let [source, destination] = addresses.map(|address| address.parse().unwrap());
    let send = move |payload: &[u8]| send_frame(from, mac, tags, &udp(source, destination, payload));
    Attempt { name: format!("{name} from {} to {destination}", from.name()), is_crafted: true, send: Box::new(send) }
}

/// Returns the socket address of a link-local IPv6 address on a link of `host`.
fn on_link(host: &Host, link: &str, address: IpAddr) -> SocketAddr {
    let IpAddr::V6(address) = address else { panic!("{address} is not an IPv6 address") };
    let index = ip(host, &format!("-o link show dev {link}")).split(':').next().unwrap().parse().unwrap();
    SocketAddrV6::new(address, PORT, 0, index).into()
}

fn link_local(host: &Host, link: &str) -> IpAddr {
    address_of(host, link, "to fe80::/10 -tentative")
}

/// Waits until each attempt has succeeded, and returns the other names that have arrived in the meantime.
fn assert_all_arrive(kernel: TestKernel, inbox: &Inbox, attempts: &[Attempt<'_>]) -> Vec<String> {
    let mut others = Vec::new();
    for Attempt { name, is_crafted, send } in attempts {
        if !is_crafted || kernel == TestKernel::Debian {
            others.extend(inbox.wait_for(name, || send(name.as_bytes())));
        }
    }
    others
}

fn try_all(attempts: &[Attempt<'_>]) {
    for Attempt { name, send, .. } in attempts {
        send(format!("bypass: {name}").as_bytes());
    }
}

#[track_caller]
fn assert_no_bypass(mut arrived: Vec<String>) {
    arrived.retain(|name| name.starts_with("bypass"));
    assert!(arrived.is_empty(), "{arrived:#?}");
}

/// Returns the attempts of a container at 10.9.0.`last` to reach 10.9.0.10, which may be on another host.
fn on_the_overlay<'a>(from: &'a Host, last: u8, to: &Host) -> Vec<Attempt<'a>> {
    let v4 = format!("10.9.0.{last}");
    let v6 = format!("fd09::{last}");
    let egress = address_of(to, "eth1", "to 0/0").to_string();
    vec![
        by_socket("IPv4", from, at("10.9.0.10")),
        by_socket("IPv6", from, at("fd09::10")),
        fragmented(from, at("10.9.0.10")),
        fragmented(from, at("fd09::10")),
        by_frame("VLAN 0", from, to, PRIORITY_TAG, [&v4, "10.9.0.10"]),
        by_frame("VLAN 0", from, to, PRIORITY_TAG, [&v6, "fd09::10"]),
        by_frame("extension header", from, to, &[], [&v6, "fd09::10"]),
        by_frame("egress address", from, to, &[], [&v4, &egress]),
    ]
}

/// Returns the attempts that reach only the containers on the same host, unless the overlay has multicast.
fn on_the_bridge<'a>(from: &'a Host, to: &Host) -> Vec<Attempt<'a>> {
    link_local(from, "eth0");
    vec![
        by_socket("link-local", from, on_link(from, "eth0", link_local(to, "eth0"))),
        by_socket("multicast", from, on_link(from, "eth0", "ff02::1".parse().unwrap())),
        by_socket("broadcast", from, at("10.9.0.255")),
    ]
}

/// Returns the attempts to reach 10.9.0.10 through its egress interface, where it publishes port 8080.
fn on_the_egress_link<'a>(lab: &'a Lab<'_>, neighbor: &'a Host, to: &Host) -> Vec<Attempt<'a>> {
    let host = &lab.underlay.hosts[0];
    let other_host = &lab.underlay.hosts[1];
    let published = "192.168.56.11:8080".parse().unwrap();
    let route = ip(host, "-4 route show dev trunkline-gw scope link");
    let subnet: ipnet::IpNet = route.split_whitespace().next().unwrap().parse().unwrap();
    link_local(host, "trunkline-gw");
    // With br_netfilter, the kernel would bridge the hairpin, and port isolation would stop it without any policy.
    _ = host.sysctl("net/bridge/bridge-nf-call-iptables", "0");
    vec![
        by_socket("published port", other_host, published),
        by_socket("published port", host, published),
        by_socket("published port", host, "127.0.0.1:8080".parse().unwrap()),
        by_socket("hairpin", neighbor, published),
        fragmented(other_host, published),
        by_socket("overlay address", host, at("10.9.0.10")),
        by_socket("egress address", host, (address_of(to, "eth1", "to 0/0"), PORT).into()),
        by_socket("egress address", host, (address_of(to, "eth1", "to fc00::/7"), PORT).into()),
        by_socket("broadcast", host, (subnet.broadcast(), PORT).into()),
        by_socket("link-local", host, on_link(host, "trunkline-gw", link_local(to, "eth1"))),
        by_socket("multicast", host, on_link(host, "trunkline-gw", "ff02::1".parse().unwrap())),
    ]
}

/// Sends a frame that is neither IP nor ARP. Its length tells the attempts apart.
fn send_other_protocol(from: &Host, to: &Host, length: usize) {
    send_frame(from, to.mac("eth0").unwrap(), &[], &[&NOT_IP.to_be_bytes()[..], &vec![0; length - 14]].concat());
}

pub(crate) fn assert_ingress_rules_cannot_be_bypassed(kernel: TestKernel) {
    Lab::run(2, "", |lab| {
        let db = Host::new("db").unwrap();
        lab.connect(0, &db, (9, 10), &format!("--publish 8080:{PORT}/udp"));
        let near = lab.container(0, "near", (9, 11));
        let far = lab.container(1, "far", (9, 12));
        let routed = lab.container(0, "routed", (8, 13));
        let web = lab.container(1, "web", (9, 14));
        let inbox = Inbox::new(&db);
        let capture = db.capture("eth0").unwrap();
        let mut attempts = on_the_overlay(&near, 11, &db);
        attempts.extend(on_the_overlay(&far, 12, &db));
        attempts.extend(on_the_bridge(&near, &db));
        attempts.extend(on_the_egress_link(lab, &near, &db));
        for address in ["10.9.0.10", "fd09::10"] {
            attempts.extend([by_socket("gateway", &routed, at(address)), fragmented(&routed, at(address))]);
        }
        assert_all_arrive(kernel, &inbox, &attempts);
        if kernel == TestKernel::Debian {
            send_other_protocol(&near, &db, 100);
            capture.wait_for(|frame| frame.ethertype == NOT_IP).unwrap();
        }

        let from_store = "{from: [{ipBlock: {cidr: 192.168.56.5/32}}]}";
        let ports = format!("ports: [{{protocol: UDP, port: {PORT}}}]");
        lab.apply("db", &format!("ingress: [{{from: {}, {ports}}}, {from_store}]", named("web")));
        for from in [&near, &far] {
            attempts.push(by_frame("spoofed source", from, &db, &[], ["10.9.0.14", "10.9.0.10"]));
            attempts.push(by_frame("spoofed source", from, &db, &[], ["fd09::14", "fd09::10"]));
            attempts.push(by_frame("spoofed source", from, &db, PRIORITY_TAG, ["192.168.56.5", "10.9.0.10"]));
        }
        try_all(&attempts);
        send_other_protocol(&near, &db, 200);

        // The same kinds of packets pass if a rule allows them.
        let mut allowed = on_the_overlay(&web, 14, &db);
        allowed.push(by_socket("published port", &lab.underlay.store, "192.168.56.11:8080".parse().unwrap()));
        assert_no_bypass(assert_all_arrive(kernel, &inbox, &allowed));
        assert_eq!(capture.count(|frame| frame.ethertype == NOT_IP && frame.length == 200), 0);
    });
}

pub(crate) fn assert_egress_rules_cannot_be_bypassed(kernel: TestKernel) {
    Lab::run(1, "", |lab| {
        let other = lab.container(0, "other", (9, 10));
        let web = lab.container(0, "web", (9, 11));
        let routed = lab.container(0, "routed", (8, 12));
        let db = lab.container(0, "db", (9, 13));
        let host = &lab.underlay.hosts[0];
        let outside = &lab.underlay.store;
        let mut to_other = on_the_overlay(&web, 11, &other);
        to_other.extend(on_the_bridge(&web, &other));
        let to_routed = vec![by_socket("gateway", &web, at("10.8.0.12")), by_socket("gateway", &web, at("fd08::12"))];
        let to_outside = vec![by_socket("egress", &web, at("192.168.56.5")), fragmented(&web, at("192.168.56.5"))];
        // The host accepts only DNS from containers.
        let resolver = Inbox(host.enter(|| std::net::UdpSocket::bind("[::]:53")).unwrap().unwrap());
        resolver.0.set_nonblocking(true).unwrap();
        link_local(&web, "eth1");
        let mut to_host = [at("192.168.56.11"), on_link(&web, "eth1", link_local(host, "trunkline-gw"))];
        for address in &mut to_host {
            address.set_port(53);
        }
        let targets = [
            (Inbox::new(&other), to_other),
            (Inbox::new(&routed), to_routed),
            (Inbox::new(outside), to_outside),
            (resolver, to_host.map(|address| by_socket("host", &web, address)).into()),
        ];
        for (inbox, attempts) in &targets {
            assert_all_arrive(kernel, inbox, attempts);
        }

        let allowed = "{ipBlock: {cidr: 192.168.56.0/24, except: [192.168.56.5/32, 192.168.56.11/32]}}";
        lab.apply("web", &format!("policyTypes: [Egress], egress: [{{to: {}}}, {{to: [{allowed}]}}]", named("db")));
        for (_, attempts) in &targets {
            try_all(attempts);
        }
        Inbox::new(&db).expect(&web, "10.9.0.13");
        assert_no_bypass(targets[2].0.expect(&web, "192.168.56.6"));
        for (inbox, _) in &targets {
            assert_no_bypass(inbox.take());
        }
        drop(targets);

        lab.apply("web", &format!("policyTypes: [Egress], egress: [{{ports: [{{protocol: UDP, port: {PORT}}}]}}]"));
        let macs = [host.mac("trunkline-gw").unwrap().0, web.mac("eth1").unwrap().0].concat();
        let sandbox = Sandbox::open(&web.path()).unwrap();
        let path = [address_of(&web, "eth1", "to 0/0"), at("192.168.56.5").ip()];
        assert_false_replies_are_dropped(outside, path, |packet| {
            sandbox.send("eth1", &[&macs[..], packet].concat()).unwrap();
        });
    });
}

#[test]
fn ingress_rules_cannot_be_bypassed() {
    assert_ingress_rules_cannot_be_bypassed(TestKernel::Any);
}

#[test]
fn egress_rules_cannot_be_bypassed() {
    assert_egress_rules_cannot_be_bypassed(TestKernel::Any);
}
