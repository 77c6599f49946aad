//! Tests exposed services next to the host's other programs, and the diagnosis of their firewalls.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};

use socket2::{Domain, Socket, Type};
use testkit::{Sandbox, until};

use super::{HOST, LAPTOP, PORTS, Server, at, shell};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{ATTEMPT, tcp, udp};

/// The commands of wg-quick for a tunnel that takes the default route.
const WG_QUICK: &str = "
    ip link add wg0 up type veth peer name far; ip link set far up; ip address add 10.64.0.2/32 dev wg0
    ip route add default dev wg0 table 51820
    ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0
    echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark
    nft 'table ip wg-quick { chain premangle { type filter hook prerouting priority -150
        meta l4proto udp meta mark set ct mark; }; }'";

/// What other programs do to the host, each on top of the earlier ones.
const DISTURBANCES: [(&str, &str); 8] = [
    ("Tailscale", "ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main; ip rule add pref 5270 lookup 52"),
    ("wg-quick", WG_QUICK),
    (
        "a firewall that overwrites all marks",
        "nft 'table ip marks { chain c { type filter hook prerouting priority -150; \
         ct mark set 7 meta mark set 7; }; }'",
    ),
    ("a deleted table", "nft delete table inet trunkline-expose"),
    (
        "a saved and restored table",
        "saved=$(nft list table inet trunkline-expose); nft \"delete table inet trunkline-expose; $saved\"",
    ),
    ("a deleted routing rule", "ip rule del lookup 74000"),
    ("a deleted interface", "ip link del tl-expose"),
    ("a new address", "ip address del 192.168.1.10/24 dev eth0; ip address add 192.168.1.11/24 dev eth0"),
];

#[test]
fn urls_survive_the_other_programs_of_the_host() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", PORTS);
    server.node.ok("expose web");
    let address = server.resolve("web");
    lan.host.set_rp_filter(1).unwrap();

    let footprint = || shell(&lan.host, "ip rule; ip -br link; nft list ruleset | grep hook | sort");
    let with_one = footprint();
    server.node.ok("expose --name cockpit --port 9090");
    assert_eq!(footprint(), with_one);

    let host = Sandbox::open(&lan.host.path()).unwrap();
    let cockpit = SocketAddr::new(server.resolve("cockpit"), 80);
    for (cause, script) in DISTURBANCES {
        shell(&lan.host, script);
        until(&format!("the URLs open after {cause}"), || {
            tcp(&server.laptop, SocketAddr::new(address, 80), &web.netns, 8096).is_some()
                && udp(&server.laptop, SocketAddr::new(address, 7000), &web.netns, 7000).is_some()
                && tcp(&server.laptop, cockpit, &host, 9090).is_some()
        });
    }
    assert!(shell(&lan.host, "ip route get 203.0.113.1").contains("dev wg0"));
    assert!(shell(&lan.host, &format!("ip route get {LAPTOP}")).contains("dev eth0"));
}

#[test]
fn one_port_opens_both_urls_and_large_replies_find_the_path_mtu() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", PORTS);
    server.node.ok("expose web");
    shell(&lan.router, "ip route replace 198.51.100.0/24 dev wan mtu lock 1200");

    let listener = web.netns.enter(|| TcpListener::bind("0.0.0.0:8096")).unwrap().unwrap();
    let mut open = Vec::new();
    for url in [SocketAddr::new(server.resolve("web"), 80), at(HOST, 18096)] {
        let socket = server.visitor.enter(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap().unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&at("0.0.0.0", 40000).into()).unwrap();
        socket.connect_timeout(&url.into(), 30 * ATTEMPT).unwrap();
        open.push((TcpStream::from(socket), listener.accept().unwrap().0));
    }

    for (mut client, mut served) in open {
        served.write_all(&[1; 8000]).unwrap();
        client.set_read_timeout(Some(30 * ATTEMPT)).unwrap();
        std::io::Read::read_exact(&mut client, &mut [0; 8000]).unwrap();
    }
}

#[test]
fn check_and_explain_name_the_firewall_that_blocks_a_url() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.serve("web", "-p 8096:80", 80);
    server.serve("plex", "--network host --expose 32400", 32400);
    server.node.ok("expose --all");
    let expect = |command: &str, parts: &[&str]| {
        let output = server.node.daemon.cli(command.split(' ')).unwrap().to_string();
        let text = Vec::from_iter(output.split_whitespace()).join(" ");
        for part in parts {
            assert!(text.contains(part), "{part} is missing: {output}");
        }
    };
    for name in ["web", "plex"] {
        expect(&format!("explain http://{name}.local"), &["Reachable", "HTTP status 200"]);
        expect(&format!("explain host http://{}", server.resolve(name)), &["Reachable", "HTTP status 200"]);
    }
    expect("explain host http://web.local", &["resolve web.local", "libnss-mdns"]);
    expect("explain http://web.local:22", &["Port 22 of web is closed"]);
    server.node.check();

    for (name, hook) in [("web", "forward"), ("plex", "input")] {
        let chain =
            format!("chain {name}_wall {{ type filter hook {hook} priority -1; iifname eth0 ip protocol tcp drop; }}");
        shell(&lan.host, &format!("nft 'table inet own {{ {chain}; }}'"));
        expect(&format!("explain http://{name}.local"), &["Unreachable", &format!("{name}_wall")]);
    }
    until!(server.node.daemon.cli(["check"]).unwrap().to_string().matches("expose_blocked").count() >= 2);

    server.node.docker("stop -t 0 web");
    expect("explain http://web.local", &["web is stopped", "docker start web"]);
}
