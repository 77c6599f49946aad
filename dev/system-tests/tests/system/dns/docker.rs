//! Tests the redirect that puts the DNS server in front of Docker's resolver.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use testkit::{DhcpServer, DnsServer, Host, until};

use super::fixture::{self, Behavior, Upstream};
use super::parse_answer;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::host::lan;

const WWW: &str = "www.example.test";

/// A container's network namespace, in which the host's programs run, with its path and the container's PID.
struct Inside<'h>(&'h Host, String, String);

impl<'h> Inside<'h> {
    fn start(node: &DockerHost<'h>, flags: &str, name: &str) -> Self {
        node.start_container(flags, name);
        let path = node.docker(&format!("inspect -f {{{{.NetworkSettings.SandboxKey}}}} {name}"));
        Self(node.host, path, node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}")))
    }

    fn run(&self, line: &str) -> testkit::Output {
        self.0.output("nsenter", [format!("--net={}", self.1).as_str()].into_iter().chain(line.split(' '))).unwrap()
    }

    fn dig(&self, question: &str) -> String {
        parse_answer(&self.run(&format!("dig +tries=1 +time=3 @127.0.0.11 {question}")))
    }

    /// Runs `work` on a thread in the container's network namespace.
    fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/proc/{}/ns/net", self.2)).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                rustix::thread::move_into_link_name_space(namespace.as_fd(), None).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }

    /// Looks up `name` from many sockets, as resolvers do. Returns the last address of each answer.
    fn look_up_often(&self, name: &str) -> BTreeSet<Vec<u8>> {
        let query = fixture::query(name);
        self.enter(|| {
            let mut addresses = BTreeSet::new();
            for _ in 0..1000 {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
                socket.send_to(&query, "127.0.0.11:53").unwrap();

                let mut response = [0; 512];
                let length = socket.recv(&mut response).expect("a lookup was lost");
                assert_ne!(response[7], 0, "a response has no answers");
                addresses.insert(response[length - 4..length].to_vec());
            }
            addresses
        })
    }

    fn expect(&self, name: &str, expected: &str) {
        for transport in ["+notcp", "+tcp"] {
            until(&format!("{transport} {name} is {expected}"), || {
                self.dig(&format!("{transport} {name}")) == expected
            });
        }
    }
}

#[test]
fn docker_containers_resolve_names_without_the_dns_flag() {
    let (_switch, host, router) = lan();
    let hosts = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    host.configure("resolv.conf", "nameserver 127.0.0.1").unwrap();
    let [leased, _chosen] = [2, 3].map(|number| {
        router.add_address("eth0", &format!("192.168.1.{number}/24")).unwrap();
        Upstream::start(&router, &format!("192.168.1.{number}"), number, Behavior::Normal)
    });
    let options = ["--dhcp-option=option:dns-server,192.168.1.2"];
    let _dhcp = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let mut node = DockerHost::start(&host);
    let mut server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --subnet 10.9.0.0/24 -o name=app app");
    node.docker("network create -d trunkline-macvlan --ipam-driver null -o parent=eth0 -o dhcp=true lan");
    node.docker("network create --subnet 10.8.0.0/24 br");
    // Docker does not know this container, and has its own with the name `near`.
    node.ok("run -d --net app --ip 10.9.0.50 --name far --network-alias near sleep 3600");
    node.start_container("--net br --ip 10.8.0.50 --network-alias near.wild.test", "near");

    let web = Inside::start(&node, "--net app", "web");
    web.expect("near", "10.9.0.50");
    node.docker("network connect br web");
    for (name, expected) in [("far", "10.9.0.50"), ("near", "10.8.0.50"), (WWW, "203.0.113.1")] {
        web.expect(name, expected);
    }
    web.expect("-x 10.8.0.50", "near.br.");
    let linked = Inside::start(&node, "--net br --link near:far --link near:link.wild.test", "linked");
    node.docker("network connect app linked");
    linked.expect("far.app", "10.9.0.50");
    for name in ["far", "link.wild.test", "near.br"] {
        linked.expect(name, "10.8.0.50");
    }
    Inside::start(&node, "--net app --dns 169.254.53.53", "flag").expect(WWW, "203.0.113.1");
    Inside::start(&node, "--net lan --dns 192.168.1.3", "own").expect(WWW, "203.0.113.3");
    let home = Inside::start(&node, "--net lan", "home");
    node.docker("network connect br home");
    home.expect(WWW, "203.0.113.2");
    home.expect("near.wild.test", "10.8.0.50");
    // Neither Trunkline's names nor the queries for the lease's server go to the host's.
    let before = hosts.queries("far");
    assert_eq!([web.dig("far"), home.dig("far.wild.test")], ["10.9.0.50", "203.0.113.2"]);
    assert_eq!(hosts.queries("far"), before);
    // A server may accept updates from the host's address.
    assert_eq!(home.dig("+opcode=update zone.test"), "NOTIMP");
    assert_eq!(hosts.queries("zone") + leased.queries("zone"), 0);
    leased.set(Behavior::Truncates);
    assert_eq!([home.dig(WWW), home.dig(WWW)], ["203.0.113.2"; 2]);
    node.check();

    let is_reported =
        |node: &DockerHost<'_>| node.daemon.cli(["check"]).unwrap().stdout.contains("dns_redirect_broken");
    assert!(web.run("nft delete table inet trunkline-dns").success());
    assert!(is_reported(&node));
    node.daemon.stop().unwrap();
    node.daemon.launch().unwrap();
    web.expect("far", "10.9.0.50");

    // Docker's resolver takes over from a hung server, and without any delay from a dead one.
    let pid = server.pid().unwrap();
    let signal = |signal| kill_process(Pid::from_raw(pid as i32).unwrap(), signal).unwrap();
    signal(Signal::STOP);
    home.expect(WWW, "203.0.113.1");
    assert!(is_reported(&node));
    signal(Signal::CONT);
    home.expect(WWW, "203.0.113.2");
    signal(Signal::KILL);
    until!(!web.run("ss -nlu").stdout.contains("61053"));
    assert_eq!(web.dig("near"), "10.8.0.50");
    server.restart().unwrap();
    web.expect("far", "10.9.0.50");

    node.docker("network disconnect app web");
    until!(!web.run("nft list tables").stdout.contains("trunkline") && !web.run("ss -nltu").stdout.contains("61053"));

    // The server needs no daemon to answer, or to release a namespace that Docker has unmounted.
    node.daemon.stop().unwrap();
    home.expect(WWW, "203.0.113.2");
    node.start_container("--net br --ip 10.8.0.51 --network-alias late.wild.test", "late");
    home.expect("late.wild.test", "10.8.0.51");
    let is_listening = || host.run("nsenter", ["-n", "-t", &home.2, "ss", "-nltu"]).unwrap().stdout.contains("61053");
    assert!(is_listening());
    host.run("umount", ["--lazy", &home.1]).unwrap();
    until!(!is_listening());
    node.daemon.launch().unwrap();
}

const OVERLAY: &str =
    "network create -d trunkline-overlay --ipam-driver trunkline --subnet 10.9.0.0/24 -o name=app app";

#[test]
fn many_lookups_are_all_answered_and_spread_over_replicas() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    router.add_address("eth0", "192.168.1.2/24").unwrap();
    let hosts = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    let _chosen = Upstream::start(&router, "192.168.1.2", 2, Behavior::Normal);
    host.configure("resolv.conf", "nameserver 127.0.0.1").unwrap();
    let node = DockerHost::start(&host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);
    for name in ["api1", "api2"] {
        node.ok(&format!("run -d --net app --name {name} --network-alias api sleep 3600"));
    }
    let own = Inside::start(&node, "--net app --dns 192.168.1.2", "own");
    let web = Inside::start(&node, "--net app --network-alias api", "web");
    until!(web.dig("api").split(' ').count() == 3);

    let before = hosts.queries("api");
    for (container, number) in [(&web, 1), (&own, 2)] {
        assert_eq!(container.look_up_often("api").len(), 3);
        assert_eq!(container.look_up_often(WWW), BTreeSet::from([vec![203, 0, 113, number]]));
    }
    assert_eq!(hosts.queries("api"), before);
    assert!(!host.run("nft", ["list tables"]).unwrap().stdout.contains("trunkline-dns"));
}

#[test]
fn public_names_resolve_if_a_policy_allows_only_the_internet() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    router.add_address("eth0", "192.168.1.2/24").unwrap();
    let _upstream = Upstream::start(&router, "192.168.1.2", 2, Behavior::Normal);
    host.configure("resolv.conf", "nameserver 192.168.1.2").unwrap();
    router.add_address("eth0", "192.168.1.3/24").unwrap();
    let _filter = Upstream::start(&router, "192.168.1.3", 3, Behavior::Normal);
    let options = ["--dhcp-option=option:dns-server,192.168.1.3"];
    let _dhcp = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let node = DockerHost::start(&host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);
    node.docker("network create -d trunkline-macvlan --ipam-driver null -o parent=eth0 -o dhcp=true lan");

    let file = tempfile::NamedTempFile::new().unwrap();
    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: camera}, \
                  spec: {policyTypes: [Egress], egress: [{to: [{internet: {}}]}]}}";
    std::fs::write(&file, policy).unwrap();
    node.ok(&format!("policy apply -f {}", file.path().display()));

    for (network, expected) in [("app", "203.0.113.2"), ("lan", "203.0.113.3")] {
        let camera = Inside::start(&node, &format!("--net {network}"), network);
        until!(!camera.run(&format!("dig +tries=1 +time=1 @192.168.1.2 {WWW}")).success());
        camera.expect(WWW, expected);
    }
}

#[test]
fn docker_has_time_for_the_second_chosen_server_whatever_the_hosts_timeout() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    host.configure("resolv.conf", "nameserver 192.168.1.2\noptions timeout:1").unwrap();
    let _servers = [(2, Behavior::Silent), (3, Behavior::Normal)].map(|(number, behavior)| {
        router.add_address("eth0", &format!("192.168.1.{number}/24")).unwrap();
        Upstream::start(&router, &format!("192.168.1.{number}"), number, behavior)
    });
    let node = DockerHost::start(&host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);

    let app = Inside::start(&node, "--net app --dns 192.168.1.2 --dns 192.168.1.3", "app");
    app.expect("app.app.internal", &node.docker("inspect -f {{.NetworkSettings.Networks.app.IPAddress}} app"));
    assert_eq!(app.dig(&format!("+time=30 {WWW}")), "203.0.113.3");
}

#[test]
fn redirect_works_with_the_rules_for_a_user_namespace() {
    let rules = plan::nft::docker_dns::container(false).fallback.unwrap();
    let (_switch, host, _router) = lan();
    assert!(testkit::command("unshare").args(["-Urn", "nft", rules.as_str()]).status().unwrap().success());

    let mut node = DockerHost::start(&host);
    let server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(OVERLAY);
    node.ok("run -d --net app --ip 10.9.0.50 --name far sleep 3600");
    let web = Inside::start(&node, "--net app --ip 10.9.0.51", "web");
    web.expect("far", "10.9.0.50");

    // The daemon would restore the other rules.
    node.daemon.stop().unwrap();
    assert!(web.run("nft delete table inet trunkline-dns").success());
    host.run("nsenter", ["-n", "-t", &web.2, "nft", rules.as_str()]).unwrap();
    web.expect("far", "10.9.0.50");
    web.expect("-x 10.9.0.51", "web.app.internal.");
    assert_eq!(web.look_up_often("far"), BTreeSet::from([vec![10, 9, 0, 50]]));

    // A client that keeps its port must not stay with a dead server.
    assert_eq!(web.dig("-b 127.0.0.1#5300 far"), "10.9.0.50");
    drop(server);
    until!(web.dig("-b 127.0.0.1#5300 web") == "10.9.0.51");
    node.daemon.launch().unwrap();
}

/// Builds a query of 64 kB, whose 4,000 names each lead through 8,000 compression pointers.
fn costly_query() -> Vec<u8> {
    let pointer = |to: u16| (0xc000 | to).to_be_bytes();
    // The chain is the data of the first record, and ends at the question's name.
    let chain = [12].into_iter().chain((28..16_026).step_by(2)).flat_map(pointer);
    let record = [&pointer(16_026)[..], &[0, 1, 0, 1, 0, 0, 0, 0, 0, 0]].concat();

    let mut query = vec![0, 7, 1, 0, 0, 1, 0x0f, 0xa1, 0, 0, 0, 0, 0, 0, 1, 0, 1];
    query.extend([0, 0, 10, 0, 1, 0, 0, 0, 0, 0x3e, 0x80]);
    query.extend(chain.chain(record.repeat(4000)));
    query
}

#[test]
fn container_cannot_make_others_wait_for_the_server() {
    let (_switch, host, _router) = lan();
    let upstream = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    host.configure("resolv.conf", "nameserver 127.0.0.1").unwrap();
    let node = DockerHost::start(&host);
    let server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --subnet 10.9.0.0/24 app");
    let [evil, victim] = ["evil", "victim"].map(|name| Inside::start(&node, "--net app", name));
    evil.expect(WWW, "203.0.113.1");
    victim.expect(WWW, "203.0.113.1");

    // All of these queries wait in the socket that the network shares, with the victim's at the end.
    let signal = |signal| kill_process(Pid::from_raw(server.pid().unwrap() as i32).unwrap(), signal).unwrap();
    let [flood, lookup] = [&evil, &victim].map(|inside| inside.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap()));
    for socket in [&flood, &lookup] {
        socket.connect("10.9.0.1:53").unwrap();
        socket.send(&fixture::query(WWW)).unwrap();
        socket.recv(&mut [0; 512]).unwrap();
    }
    let before = upstream.queries("");
    signal(Signal::STOP);
    for _ in 0..1000 {
        flood.send(&fixture::query("flood.dead.test")).unwrap();
    }
    lookup.send(&fixture::query("victim.wild.test")).unwrap();
    signal(Signal::CONT);
    let position = testkit::wait_for("the lookup is forwarded", || upstream.position("victim.wild.test"));
    assert!(position - before < 100, "{position}");

    let query = costly_query();
    for address in ["127.0.0.11:53", "10.9.0.1:53"] {
        let mut stream = evil.enter(|| TcpStream::connect(address).unwrap());
        stream.write_all(&[&(query.len() as u16).to_be_bytes(), &query[..]].concat()).unwrap();
        let mut start = [0; 6];
        stream.read_exact(&mut start).unwrap();
        assert_eq!(start[5] & 0xf, 1, "the response from {address} is not FORMERR");
    }
}

#[test]
fn container_cannot_make_explain_send_queries_from_the_host() {
    let (_switch, host, router) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    router.add_address("eth0", "192.168.1.66/24").unwrap();
    let accomplice = Upstream::start(&router, "192.168.1.66", 66, Behavior::Normal);
    let _upstream = Upstream::start(&host, "127.0.0.1", 1, fixture::SERVFAIL);
    host.configure("resolv.conf", "nameserver 127.0.0.1").unwrap();
    let node = DockerHost::start(&host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --internal --subnet 10.9.0.0/24 jail");
    node.start_container("--net jail --cap-add NET_ADMIN", "evil");

    let forged = "nameserver 127.0.0.11\n# ExtServers: [host(192.168.1.66)]\n# Overrides: [nameservers]";
    let write = format!("echo '{forged}' > /etc/resolv.conf");
    assert!(node.dockerd.docker(["exec", "evil", "sh", "-c", &write]).unwrap().success());
    let expect = |cause: &str| {
        let report = node.daemon.cli(["explain", "--dns", "evil", "secret.example.test"]).unwrap();
        assert_eq!(accomplice.queries("secret"), 0);
        assert!(report.stdout.contains(cause), "{report}");
    };
    expect("dns_name_not_found");

    // On an internal network, `explain` follows a query only to a server to which the container has a route.
    node.docker("exec evil busybox ip route add 192.168.1.66 dev eth0");
    expect("dns_upstream_failed");
}
