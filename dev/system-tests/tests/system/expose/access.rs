//! Compares the old and the new URL for each kind of client and firewall, as `SECURITY.md` promises.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::thread;

use testkit::{DnsServer, Host, Podman, Process, Sandbox, TestDaemon, until, wait_for};

use super::{HOST, LAPTOP, Server, at, create_lan, shell};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{self, ATTEMPT, tcp};
use crate::fixtures::{bin_dir, mdns};

/// The rules of a firewall, and the clients that they must stop. Each goes into the input and the forward hook.
const FIREWALLS: [(&str, &[&str]); 7] = [
    ("accept", &[]),
    ("iifname eth0 drop", &["laptop", "visitor"]),
    ("iifname != { eth0, lo } fib saddr type != local drop", &["bridge", "lan", "vpn"]),
    ("iifname vpn0 reject with tcp reset", &["vpn"]),
    ("ip saddr != 192.168.1.0/24 fib saddr type != local drop", &["visitor", "bridge", "vpn"]),
    ("ip saddr 192.168.1.20 drop", &["laptop"]),
    ("iifname != lo ct original proto-dst { 18096, 9090 } drop", &["laptop", "visitor", "bridge", "lan", "vpn"]),
];

/// A server's socket, and the two ways to it.
struct Service {
    _listener: TcpListener,
    old: SocketAddr,
    new: SocketAddr,
}

impl Service {
    fn new(lan: &DualStackLan, name: &str, netns: &Sandbox, [host_port, port]: [u16; 2]) -> Self {
        let listener = netns.enter(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap();
        // The connections are never accepted.
        socket2::SockRef::from(&listener).listen(4096).unwrap();
        let address = wait_for(name, || mdns::ask(&lan.laptop, LAPTOP, name).pop());
        Self { _listener: listener, old: at(HOST, host_port), new: SocketAddr::new(address, 80) }
    }

    /// Waits until `client` opens both URLs or, if it `is_stopped`, asserts that it opens neither.
    fn assert_access(&self, what: &str, client: &Sandbox, is_stopped: bool) {
        for url in [self.old, self.new] {
            let opens = || client.enter(|| TcpStream::connect_timeout(&url, ATTEMPT)).unwrap().is_ok();
            if is_stopped {
                assert!(!opens(), "{what} opens {url}");
            } else {
                until(&format!("{what} opens {url}"), opens);
            }
        }
    }
}

/// Exposes the container `web`, which publishes 18096:8096, and a port of the host. `bridged` is its neighbor.
fn compare(lan: &DualStackLan, daemon: &TestDaemon<'_>, web: &Sandbox, bridged: Sandbox) {
    let phone = Host::new("phone").unwrap();
    lan.host.wire("vpn0", &phone, "eth0").unwrap();
    lan.host.add_address("vpn0", "10.8.0.1/24").unwrap();
    phone.add_address("eth0", "10.8.0.2/24").unwrap();
    phone.add_route("0.0.0.0/0", "10.8.0.1").unwrap();

    let sibling = Host::new("sibling").unwrap();
    daemon.ok(["network", "connect", "lan", &sibling.path().display().to_string()]).unwrap();
    daemon.ok(["expose", "web"]).unwrap();
    daemon.ok("expose --name cockpit --port 9090".split(' ')).unwrap();

    let open = |host: &Host| Sandbox::open(&host.path()).unwrap();
    let machines =
        [("laptop", &lan.laptop), ("visitor", &lan.visitor), ("host", &lan.host), ("lan", &sibling), ("vpn", &phone)];
    let clients =
        Vec::from_iter(machines.map(|(name, host)| (name, open(host))).into_iter().chain([("bridge", bridged)]));
    let services =
        [Service::new(lan, "web", web, [18096, 8096]), Service::new(lan, "cockpit", &open(&lan.host), [9090; 2])];

    for (number, (rule, stopped)) in FIREWALLS.into_iter().enumerate() {
        lan.host.set_rp_filter(if number % 2 == 0 { 1 } else { 2 }).unwrap();
        set_firewall(&lan.host, rule);
        thread::scope(|scope| {
            for (name, client) in &clients {
                for service in &services {
                    let what = format!("with `{rule}`, {name}");
                    scope.spawn(move || service.assert_access(&what, client, stopped.contains(name)));
                }
            }
        });
    }

    // The laptop poses as a client of the VPN, and the router sends it the replies.
    set_firewall(&lan.host, "accept");
    lan.host.set_rp_filter(2).unwrap();
    shell(&lan.router, &format!("ip route add 10.8.0.9 via {LAPTOP}"));
    shell(&lan.laptop, "ip address add 10.8.0.9/32 dev lo; ip route replace 192.168.1.0/24 dev eth0 src 10.8.0.9");
    lan.laptop.sysctl("net/ipv4/conf/all/arp_announce", "2").unwrap();
    for service in &services {
        service.assert_access("an impostor", &open(&lan.laptop), true);
    }
}

fn set_firewall(host: &Host, rule: &str) {
    let mut script = "table inet wall; delete table inet wall\n".to_owned();
    for hook in ["input", "forward"] {
        let chain = format!("type filter hook {hook} priority -1; meta l4proto tcp ct state new {rule};");
        script += &format!("table inet wall {{ chain {hook} {{ {chain} }}; }}\n");
    }
    host.run("nft", [script]).unwrap();
}

#[test]
fn exposing_gives_no_more_access_under_docker() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", "-p 18096:8096");
    compare(&lan, &server.node.daemon, &web.netns, server.run("dashboard", "").netns);
}

#[test]
fn exposing_gives_no_more_access_under_podman() {
    let lan = DualStackLan::new();
    let daemon = TestDaemon::start(&lan.host).unwrap();
    let _dns = DnsServer::start(&daemon, &[]).unwrap();
    create_lan(&daemon, "macvlan");

    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    podman.ok("network create --disable-dns other").unwrap();
    let [web, dashboard] = [("web", "-p 18096:8096"), ("dashboard", "--network other")].map(|(name, flags)| {
        podman.ok(&format!("run -d --name {name} {flags} busybox sleep 100000")).unwrap();
        exchange::namespace(&podman.ok(&format!("inspect -f {{{{.State.Pid}}}} {name}")).unwrap())
    });

    let unknown = daemon.cli(["explain", "web", "host:22"]).unwrap();
    assert!(unknown.stderr.contains("podman.socket"), "{unknown}");

    shell(&lan.host, &format!("mkdir /run/podman; ln -s {}/api.sock /run/podman/podman.sock", podman.root().display()));
    let service = podman.command("podman", "--events-backend=file system service --time=0 unix:///api.sock".split(' '));
    let _api = Process::spawn(&lan.host, service).unwrap();
    until!(daemon.ok(["expose", "--dry-run", "web"]).is_ok());
    compare(&lan, &daemon, &web, dashboard);

    // Podman only reserves a port of the host, unless the container is on a bridge that is not internal.
    podman.ok("network create -d trunkline-macvlan -o parent=eth0 --subnet 10.7.0.0/24 iot").unwrap();
    podman.ok("network create --disable-dns --internal backend").unwrap();
    for (name, networks, port, is_skipped) in
        [("alone", "iot", 7001, true), ("app", "iot,backend", 7002, true), ("bridged", "iot,podman", 7003, false)]
    {
        podman.ok(&format!("run -d --name {name} --network {networks} -p {port}:3000 busybox sleep 100000")).unwrap();
        let planned = daemon.ok(["expose", "--all", "--dry-run"]).unwrap();
        assert_eq!(!planned.contains(&format!("http://{name}.local")), is_skipped, "{planned}");
    }
    let refused = daemon.cli(["expose", "alone"]).unwrap();
    assert!(refused.stderr.contains("its own address on network iot"), "{refused}");
}

#[test]
fn only_the_policies_of_the_old_url_apply() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.node.docker("network create -d trunkline-overlay --ipam-driver trunkline jail");
    let admin = server.run("admin", "--network jail -p 8080:80");
    let wiki = server.run("wiki", "-p 8081:80");
    server.node.ok("expose --all");

    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: all}, \
                  spec: {ingress: [{from: [{ipBlock: {cidr: 198.51.100.0/24}}]}]}}";
    assert!(server.node.daemon.shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap().success());

    let service = Service::new(&lan, "admin", &admin.netns, [8080, 80]);
    service.assert_access("the visitor", &server.visitor, false);
    service.assert_access("the laptop", &server.laptop, true);

    let address: IpAddr = server.resolve("wiki");
    until!(tcp(&server.laptop, SocketAddr::new(address, 80), &wiki.netns, 80).is_some());
}
