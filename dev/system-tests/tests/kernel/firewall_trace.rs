//! `probe::firewall`: each case blocks a probe, checks the report, and applies the suggested fix.
//!
//! ```text
//! client 10.0.1.2 ── br0 (port `left`) 10.0.1.1  router  10.0.2.1 `right` ── server 10.0.2.2
//! ```
//!
//! The router forwards its port 8080 to the server's port 80, and masquerades with random source ports.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use probe::firewall::{Direction, Flow, Protocol, Report, Trace};
use rustix::net::{self, AddressFamily, SocketType, sockopt};
use testkit::{Host, until};

const NAT: &str = "nft 'add table ip t; add chain ip t pre { type nat hook prerouting priority -100; }
    add chain ip t post { type nat hook postrouting priority 100; }
    add rule ip t pre tcp dport 8080 dnat to 10.0.2.2:80; add rule ip t post oifname right masquerade fully-random'";

/// Defines `chain FAMILY HOOK RULE`, which adds a base chain with one rule.
const PRELUDE: &str =
    r#"chain() { nft "add table $1 f; add chain $1 f c { type filter hook $2 priority 0; }; add rule $1 f c $3"; }"#;

const V4: &str = "10.0.1.1:8080";
const V6: &str = "[fd00:2::2]:80";

/// The rules to add on the router, the probe's destination, and the expected block.
type Case<'a> = (&'a str, &'a str, &'a str);

struct Network {
    client: Host,
    router: Host,
    server: Host,
}

impl Network {
    fn new() -> Self {
        let [client, router, server] = ["client", "router", "server"].map(|name| Host::new(name).unwrap());
        router.wire("left", &client, "eth0").unwrap();
        router.wire("right", &server, "eth0").unwrap();
        sh(&router, &format!("ip link add br0 up type bridge; ip link set left master br0; {NAT}"));
        router.forward().unwrap();
        for (host, link, n) in [(&client, "br0", 1), (&server, "right", 2)] {
            for (prefix, length, default) in
                [(format!("10.0.{n}."), 24, "0.0.0.0/0"), (format!("fd00:{n}::"), 64, "::/0")]
            {
                router.add_address(link, &format!("{prefix}1/{length}")).unwrap();
                host.add_address("eth0", &format!("{prefix}2/{length}")).unwrap();
                host.add_route(default, &format!("{prefix}1")).unwrap();
            }
        }
        Self { client, router, server }
    }

    /// Traces one connection attempt on the router. Returns whether it succeeded, and the report.
    fn probe(&self, destination: &str) -> (bool, Report) {
        let destination: SocketAddr = destination.parse().unwrap();
        let (family, source, gateway) = match destination {
            SocketAddr::V4(_) => (AddressFamily::INET, "10.0.1.2", "10.0.1.1"),
            SocketAddr::V6(_) => (AddressFamily::INET6, "fd00:1::2", "fd00:1::1"),
        };
        let source: IpAddr = source.parse().unwrap();
        let socket = self.client.enter(|| net::socket(family, SocketType::STREAM, None)).unwrap().unwrap();
        net::bind(&socket, &SocketAddr::new(source, 0)).unwrap();
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(Duration::from_millis(200))).unwrap();
        let source_port = SocketAddr::try_from(net::getsockname(&socket).unwrap()).unwrap().port();
        let flow = Flow {
            source: Some(source),
            source_port: Some(source_port),
            destination_port: Some(destination.port()),
            ..Flow::new(Protocol::Tcp, destination.ip())
        };
        // The last two flows have no traffic. They check that nft accepts their rules in every family.
        let flows = [
            flow,
            Flow::new(Protocol::Neighbor, gateway.parse().unwrap()),
            Flow { protocol: Protocol::Icmp, ..flow },
            Flow { protocol: Protocol::Udp, vni: Some(256), ..flow },
        ];
        sh(&self.client, "ip neighbor flush all");
        let trace = self.router.enter(|| Trace::start(&flows)).unwrap();
        let connected = net::connect(&socket, &destination).is_ok();
        let report = self.router.enter(|| trace.finish()).unwrap();
        assert_eq!(report.gaps, [""; 0]);
        (connected, report)
    }
}

fn sh(host: &Host, script: &str) -> String {
    host.run("sh", ["-ec", &format!("{PRELUDE}\n{script}")]).unwrap().stdout
}

/// Runs a case in a new network, and returns the report.
fn check((rules, destination, expected): Case<'_>) -> Report {
    let network = Network::new();
    let _listener = network.server.listen("[::]:80".parse().unwrap()).unwrap();
    until!(network.probe(destination).0);
    sh(&network.router, rules);
    let before = sh(&network.router, "nft -s list ruleset");
    let report = testkit::wait_for(expected, || {
        let (connected, report) = network.probe(destination);
        assert!(!connected, "{rules}");
        (!report.blocks.is_empty()).then_some(report)
    });
    assert_eq!(sh(&network.router, "nft -s list ruleset"), before);
    let block = &report.blocks[0];
    assert!(block.to_string().starts_with(expected), "{rules}: {report:#?}");
    if let Some(fix) = &block.fix {
        let fix = fix.command().unwrap();
        sh(&network.router, &fix);
        testkit::until(&format!("`{fix}` has an effect"), || {
            let (connected, report) = network.probe(destination);
            connected && report.blocks.is_empty()
        });
    }
    report
}

#[test]
fn nftables_rules_are_found_in_every_family() {
    for (rules, destination, family, flow, direction) in [
        ("chain inet forward 'tcp dport 80 drop'", V4, "inet", 0, Direction::Request),
        ("chain ip forward 'tcp sport 80 drop'", V4, "ip", 0, Direction::Reply),
        ("chain ip6 forward 'tcp dport 80 drop'", V6, "ip6", 0, Direction::Request),
        ("chain bridge prerouting 'tcp dport 8080 drop'", V4, "bridge", 0, Direction::Request),
        ("chain netdev 'ingress device left' 'tcp dport 8080 drop'", V4, "netdev", 0, Direction::Request),
        ("chain netdev 'egress device br0' 'tcp sport 80 drop'", V6, "netdev", 0, Direction::Reply),
        ("chain arp input drop", V4, "arp", 1, Direction::Request),
        ("chain inet output 'icmpv6 type nd-neighbor-advert drop'", V6, "inet", 1, Direction::Reply),
    ] {
        let expected = format!("dropped by rule 1 of nftables chain {family} f c (handle 2): ");
        let report = check((rules, destination, &expected));
        assert_eq!(report.blocks[0].packet, Some((flow, direction)), "{rules}");
        assert!(report.blocks[0].fix.is_some(), "{rules}");
    }
}

#[test]
fn rules_are_described_in_the_terms_of_their_tool() {
    let cases: [Case<'_>; 9] = [
        (
            "iptables -A FORWARD -j NFQUEUE",
            V4,
            "dropped by rule 1 of the iptables FORWARD chain: -A FORWARD -j NFQUEUE",
        ),
        ("iptables -I FORWARD -j DROP", V4, "dropped by rule 1 of the iptables FORWARD chain: -A FORWARD -j DROP"),
        ("ip6tables -P FORWARD DROP", V6, "dropped by the policy of the ip6tables FORWARD chain: -P FORWARD DROP"),
        (
            "iptables -t raw -A PREROUTING -p udp -j DROP; iptables -t raw -A PREROUTING -p tcp --dport 8080 -j DROP",
            V4,
            "dropped by rule 2 of the iptables PREROUTING chain in the raw table: -A PREROUTING -p tcp",
        ),
        (
            "for c in DOCKER-USER DOCKER; do iptables -N $c; iptables -A FORWARD -j $c; done
             iptables -A DOCKER -j REJECT",
            V4,
            "rejected by rule 1 of the iptables DOCKER chain: -A DOCKER -j REJECT",
        ),
        (
            "nft 'add table inet f; add chain inet f c { type filter hook forward priority 0; policy drop; }'",
            V4,
            "dropped by the policy of nftables chain inet f c: policy drop",
        ),
        (
            "iptables-legacy -A FORWARD -p tcp -j REJECT",
            V4,
            "rejected by rule 1 of the iptables-legacy FORWARD chain: -A FORWARD -p tcp -j REJECT",
        ),
        ("ip6tables-legacy -P FORWARD DROP", V6, "dropped by the policy of the ip6tables-legacy FORWARD chain"),
        ("tc qdisc add dev right root pfifo limit 0", V4, "dropped by the pfifo qdisc of right"),
    ];
    for case in cases {
        // Counters do not show which packet was dropped, so there is no narrow exception.
        assert_eq!(check(case).blocks[0].fix.is_some(), !case.0.contains("legacy"), "{case:?}");
    }
}

#[test]
fn concurrent_traces_report_only_their_own_flows() {
    let network = Network::new();
    sh(&network.router, "chain inet forward drop");
    let other = Flow { destination_port: Some(81), ..Flow::new(Protocol::Tcp, "10.0.2.2".parse().unwrap()) };
    let trace = network.router.enter(|| Trace::start(&[other])).unwrap();
    until!(!network.probe(V4).1.blocks.is_empty());
    assert_eq!(network.router.enter(|| trace.finish()).unwrap(), Report::default());
}
