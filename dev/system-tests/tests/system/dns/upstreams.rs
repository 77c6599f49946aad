//! Compares lookups in a container with the same lookups on its host.

use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use testkit::{DnsServer, Host, until};

use super::fixture::Behavior::{self, Normal, Silent, Slow, TcpOnly, Truncates};
use super::fixture::{NXDOMAIN, REFUSED, SERVFAIL, Upstream, first_address, query};
use crate::background_checks::{await_findings, await_raised, finding_events};
use crate::fixtures::host::{TestHost, ip, lan};

/// Starts the daemon, the DNS server and the container `app` at 192.168.1.20 on the network `lan`.
fn start(host: &Host) -> (TestHost<'_>, DnsServer<'_>) {
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    host.configure("resolv.conf", "search .").unwrap();
    let fixture = TestHost::start(host);
    let server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 --ip-range 192.168.1.32/27 lan");
    fixture.ok("run -d --net lan --ip 192.168.1.20 --name app sleep 3600");
    until!(fixture.cli("exec app getent ahostsv4 app").success());
    (fixture, server)
}

/// Looks up `name` through glibc in a new container.
fn in_container(fixture: &TestHost<'_>, database: &str, name: &str) -> String {
    first_address(&fixture.cli(&format!("run --rm --net lan getent {database} {name}")))
}

const WWW: &str = "www.example.test";

#[test]
fn resolv_conf_need_not_be_utf8() {
    let (_switch, host, router) = lan();
    let (fixture, _server) = start(&host);
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let _upstream = Upstream::start(&router, "192.168.1.1", 1, Normal);
    let script = r"printf '# r\351seau\nnameserver 192.168.1.1\nsearch example.test\n' >/etc/resolv.conf";
    host.run("sh", ["-ec", script]).unwrap();

    assert_eq!(in_container(&fixture, "ahostsv4", WWW), "203.0.113.1");
    let inherited = fixture.ok("run --rm --net lan cat /etc/resolv.conf");
    assert!(inherited.contains("search dns.trunkline example.test"), "{inherited}");
}

#[test]
fn dead_upstream_server_is_reported_until_it_responds() {
    let (_switch, host, router) = lan();
    let (fixture, _server) = start(&host);
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let first = Upstream::start(&router, "192.168.1.1", 1, Silent);
    let _second = Upstream::start(&host, "127.0.0.1", 2, Normal);
    host.configure("resolv.conf", "nameserver 192.168.1.1\nnameserver 127.0.0.1\noptions timeout:2").unwrap();
    until!(in_container(&fixture, "ahostsv4", WWW) == "203.0.113.2");
    await_raised(&fixture.daemon, "dns_upstream_unreachable");
    assert!(await_findings(&fixture.daemon, &["dns_upstream_unreachable"]).contains("server 192.168.1.1 is not"));
    first.set(Normal);
    await_findings(&fixture.daemon, &[]);
    // A server that is known to work is watched even while containers send no queries.
    first.set(Silent);
    await_raised(&fixture.daemon, "dns_upstream_unreachable");
    host.configure("resolv.conf", "nameserver 127.0.0.1").unwrap();
    await_findings(&fixture.daemon, &[]);
    assert_eq!(
        finding_events(&fixture.daemon),
        ["raise dns_upstream_unreachable", "clear dns_upstream_unreachable"].repeat(2)
    );
}

/// Each case has the upstream servers, another line for resolv.conf, a name, and the server whose answer is expected,
/// counting from 1. With 0, the name must not resolve.
const CASES: &[(&[Behavior], &str, &str, u8)] = &[
    (&[Normal, Normal], "", WWW, 1),
    (&[NXDOMAIN, Normal], "", WWW, 0),
    (&[SERVFAIL, Normal], "", WWW, 2),
    (&[REFUSED, Normal], "", WWW, 2),
    (&[Behavior::Code(4), SERVFAIL, Normal], "", WWW, 3),
    (&[SERVFAIL, REFUSED], "", WWW, 0),
    (&[Silent, Normal], "", WWW, 2),
    (&[Silent, Silent, Normal], "options timeout:2", WWW, 3),
    (&[Slow(3000), NXDOMAIN], "", WWW, 1),
    (&[Slow(1000), Normal], "", WWW, 1),
    (&[Slow(6000)], "options timeout:12 attempts:1", WWW, 1),
    (&[Truncates], "", WWW, 1),
    (&[TcpOnly], "options use-vc", WWW, 1),
    (&[Normal], "options edns0 rotate", WWW, 1),
    (&[Normal], "search other.test home.test", "nas", 1),
    (&[Normal], "domain home.test", "nas", 1),
    (&[Normal], "search test\noptions ndots:2", "nas.home", 1),
    (&[Normal], "", "nas", 0),
    (&[Normal], "", "nas.internal", 1),
    (&[Normal], "", "tv.lan.internal", 1),
    (&[Normal], "", "db.corp.internal", 1),
    (&[Normal], "", "gone.lan.internal", 0),
];

#[test]
fn container_resolves_what_the_host_resolves() {
    let (_switch, host, router) = lan();
    let (fixture, _server) = start(&host);
    let compare = |config: &str, name: &str, number: u8| {
        host.configure("resolv.conf", config).unwrap();
        let found = thread::scope(|scope| {
            let on_host = scope.spawn(|| first_address(&host.output("getent", ["ahostsv4", name]).unwrap()));
            [in_container(&fixture, "ahostsv4", name), on_host.join().unwrap()]
        });
        let expected = if number == 0 { String::new() } else { format!("203.0.113.{number}") };
        assert_eq!(found, [expected.as_str(); 2], "{name} in the container and on the host, with:\n{config}");
    };
    let mut addresses = (100..).map(|last| format!("192.168.1.{last}"));
    for (behaviors, line, name, expected) in CASES {
        let mut config = format!("# {behaviors:?}\n{line}\n");
        let mut upstreams = Vec::new();
        for ((behavior, number), address) in behaviors.iter().zip(1..).zip(&mut addresses) {
            router.add_address("eth0", &format!("{address}/24")).unwrap();
            upstreams.push(Upstream::start(&router, &address, number, *behavior));
            config += &format!("nameserver {address}\n");
        }
        compare(&config, name, *expected);
    }

    for (on, address) in [(&host, "fd00::10"), (&host, "fe80::10"), (&router, "fd00::53"), (&router, "fe80::53")] {
        ip(on, &format!("address add {address}/64 dev eth0 nodad"));
    }
    let link_local = format!("fe80::53%{}", ip(&router, "-o link show eth0").split(':').next().unwrap());
    let servers = [(&host, "127.0.0.1"), (&host, "127.0.0.53"), (&router, "fd00::53"), (&router, &link_local)];
    let _upstreams: Vec<_> = servers.iter().zip(1..).map(|((on, at), n)| Upstream::start(on, at, n, Normal)).collect();
    for (config, expected) in [
        ("# No servers", 1),
        ("nameserver 127.0.0.53\noptions edns0 trust-ad", 2),
        ("nameserver fd00::53", 3),
        ("nameserver fe80::53%eth0", 4),
        // The first server has a closed port, no route or an invalid address.
        ("nameserver 127.0.0.2\nnameserver fd00::53", 3),
        ("nameserver 198.51.100.1\nnameserver fd00::53", 3),
        ("nameserver router\nnameserver fd00::53", 3),
    ] {
        compare(config, WWW, expected);
    }
}

#[test]
fn container_names_do_not_depend_on_search_domains_or_upstream_servers() {
    let (_switch, host, _router) = lan();
    let (fixture, _server) = start(&host);
    let upstream = Upstream::start(&host, "127.0.0.1", 1, Normal);
    for (config, names) in [("search wild.test", "app"), ("search dead.test wild.test\noptions ndots:5", "app.lan")] {
        host.configure("resolv.conf", config).unwrap();
        for name in [names, "app.lan.internal."] {
            assert_eq!(in_container(&fixture, "ahosts", name), "192.168.1.20", "{name} with {config}");
        }
        // This lookup asks for IPv6 addresses first, which only the wildcard has.
        assert_eq!(in_container(&fixture, "hosts", names), "192.168.1.20", "{names} with {config}");
    }
    // The very first lookup succeeds, even if the network's listener did not exist before.
    fixture.ok("network create -o parent=eth0 -o dns=true --subnet 10.9.0.0/24 new");
    for _ in 0..10 {
        assert!(fixture.ok("run --rm --net new --name me getent ahostsv4 me").starts_with("10.9.0."));
    }
    assert_eq!(upstream.queries(""), 0);
}

#[test]
fn burst_of_queries_is_answered() {
    const QUERIES: usize = 150;
    let (_switch, host, _router) = lan();
    let (fixture, _server) = start(&host);
    let _upstream = Upstream::start(&host, "127.0.0.1", 1, Slow(500));
    let client = fixture.attach("lan", "");
    let socket = client.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let send = |n: usize| socket.send_to(&query(&format!("{n}.wild.test")), "169.254.53.53:53").unwrap();
    let mut buffer = [0; 512];
    // The first query also resolves the server's MAC address, for which the kernel queues only a few packets.
    for count in [1, QUERIES] {
        for n in 0..count {
            assert_ne!(send(n), 0);
        }
        for _ in 0..count {
            let length = socket.recv(&mut buffer).unwrap();
            assert!(buffer[..length].ends_with(&[203, 0, 113, 1]), "{:?}", &buffer[..length]);
        }
    }
}

#[test]
fn first_server_is_preferred_whenever_it_responds() {
    let (_switch, host, _router) = lan();
    let (fixture, _server) = start(&host);
    host.configure("resolv.conf", "nameserver 127.0.0.1\nnameserver 127.0.0.2").unwrap();
    let first = Upstream::start(&host, "127.0.0.1", 1, Slow(300));
    let second = Upstream::start(&host, "127.0.0.2", 2, Normal);
    let lookup = || first_address(&fixture.cli(&format!("exec app getent ahostsv4 {WWW}")));
    // A name that the first server never answers does not affect other lookups.
    fixture.cli("exec app dig +tries=1 +time=5 one.dead.test");
    assert_ne!(second.queries("dead.test"), 0);
    assert_eq!(lookup(), "203.0.113.1");
    first.set(Silent);
    // Once the server counts as down, lookups no longer wait for it.
    until!(fixture.cli(&format!("exec app dig +short +tries=1 +time=1 {WWW}")).stdout == "203.0.113.2\n");
    first.set(Normal);
    until!(lookup() == "203.0.113.1");
}

/// The host cannot reach a macvlan container, such as Pi-hole.
#[test]
fn upstream_server_can_be_a_container_on_the_same_host() {
    let (_switch, host, _router) = lan();
    let (fixture, _server) = start(&host);
    let container = fixture.attach("lan", "--ip 192.168.1.53");
    let _upstream = Upstream::start(&container, "192.168.1.53", 1, Normal);
    host.configure("resolv.conf", "nameserver 192.168.1.53").unwrap();
    assert_eq!(in_container(&fixture, "ahostsv4", WWW), "203.0.113.1");
    assert_eq!(super::dig(&fixture.daemon, "app", &format!("+tcp {WWW}")), "203.0.113.1");
    // The server's own queries are not sent back to it.
    assert_eq!(super::parse_answer(&container.output("dig", ["@169.254.53.53", WWW]).unwrap()), "SERVFAIL");
}
