//! The name server (`trunkline dns`), asked by the resolvers that containers and hosts have.

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::site::{Site, lan};
use lab::{Host, NameServer, Output, TestDaemon, until};
use std::net::UdpSocket;
use std::process::{Child, Stdio};

/// A program that goes with this value.
struct Running(Child);

impl Running {
    fn start(host: &Host, program: &str, arguments: &[&str]) -> Self {
        let mut command = host.command(program, arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(host.spawn(command).unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What `dig` gets, asked by a process of `run`: the records, or else the code.
fn dig(daemon: &TestDaemon<'_>, from: &str, question: &str) -> String {
    let words = ["exec", from, "dig", "+tries=1", "+time=2"].into_iter().chain(question.split(' '));
    answer(&daemon.cli(words).unwrap())
}

fn answer(output: &Output) -> String {
    let records = output.stdout.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
    let records: Vec<&str> = records.filter_map(|line| line.split_ascii_whitespace().last()).collect();
    let code = output.stdout.split("status: ").nth(1).and_then(|rest| rest.split(',').next());
    if records.is_empty() { code.unwrap_or("no answer").to_owned() } else { records.join(" ") }
}

#[test]
fn names_on_a_lan() {
    let (_switch, host, _other) = lan();
    let mut site = Site::start(&host);
    let mut server = NameServer::start(&site.daemon, &["--server", "192.0.2.1"]).unwrap();
    site.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 lan");
    site.create("-o parent=eth0 -o dns=true --subnet 10.9.0.0/24 back");
    site.ok("run -d --net lan --ip 192.168.1.20 --name web sleep 3600");
    site.ok("run -d --net back --net lan --name both sleep 3600");
    site.ok("run -d --net back --ip 10.9.0.30 --network-alias primary --name db sleep 3600");
    until!(dig(&site.daemon, "web", "web") == "192.168.1.20");
    for (from, question, expected) in [
        ("web", "web.lan", "192.168.1.20"),
        ("web", "web.lan.internal", "192.168.1.20"),
        ("web", "+tcp web", "192.168.1.20"),
        ("web", "-x 192.168.1.20", "web.lan.internal."),
        ("web", "-t AAAA web", "NOERROR"),
        ("web", "nobody.internal", "NXDOMAIN"),
        ("web", "db.back.internal", "NXDOMAIN"),
        // Who is on both networks asks for the names of both.
        ("both", "db", "10.9.0.30"),
        ("both", "web", "192.168.1.20"),
        ("db", "primary.back", "10.9.0.30"),
    ] {
        assert_eq!(dig(&site.daemon, from, question), expected, "{from}: {question}");
    }
    // As programs ask: glibc, and one without it.
    assert!(site.ok("exec both getent ahostsv4 web").starts_with("192.168.1.20 "));
    assert!(site.ok("run --rm --net lan busybox nslookup web").contains("192.168.1.20"));
    site.check();

    // Nothing depends on the daemon but news.
    let processes = site.json("ps --format json");
    let web = processes.as_array().unwrap().iter().find(|process| process["name"] == "web").unwrap()["pid"].to_string();
    site.daemon.stop().unwrap();
    let inside = ["--net", "--mount", "--target", &web, "dig", "+time=2", "web"];
    assert_eq!(answer(&host.output("nsenter", inside).unwrap()), "192.168.1.20");
    site.daemon.launch().unwrap();
    site.ok("run -d --net lan --ip 192.168.1.21 --name next sleep 3600");
    until!(dig(&site.daemon, "web", "next") == "192.168.1.21");
    server.restart().unwrap();
    until!(dig(&site.daemon, "web", "next") == "192.168.1.21");
    site.ok("stop next");
    until!(dig(&site.daemon, "web", "next.internal") == "NXDOMAIN");

    for name in ["web", "both", "db"] {
        site.ok(&format!("stop {name}"));
    }
    site.remove("lan");
    site.remove("back");
    assert_eq!(std::fs::read_dir(site.daemon.run_dir().join("netns")).unwrap().count(), 0);
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

/// Both hosts' name servers have one address on the LAN, and each answers its own endpoints.
#[test]
fn names_on_a_lan_with_ipv6_alone() {
    let (_switch, host, other) = lan();
    let sites = [&host, &other].map(Site::start);
    let _servers = sites.each_ref().map(|site| NameServer::start(&site.daemon, &["--server", "192.0.2.1"]).unwrap());
    for (site, address) in sites.iter().zip(["fd00:1::10", "fd00:1::20"]) {
        site.create("-o parent=eth0 -o dns=true --subnet fd00:1::/64 lan");
        site.ok(&format!("run -d --net lan --ip6 {address} --name web sleep 3600"));
        site.ok("run -d --net lan --name ask sleep 3600");
    }
    for (site, address) in sites.iter().zip(["fd00:1::10", "fd00:1::20"]) {
        until!(dig(&site.daemon, "ask", "-t AAAA web.lan") == address);
        assert_eq!(dig(&site.daemon, "ask", &format!("+tcp -x {address}")), "web.lan.internal.");
        assert!(site.ok("exec ask getent ahostsv6 web").starts_with(address));
        // An address that the LAN's router brought about, and that the kernel prefers on the way to the name server.
        site.ok("exec ask ip address add fd53::99/64 dev eth0 nodad");
        assert!(site.ok("exec ask ip route get fd53:6e61:6d65::53").contains("src fd53::99"));
        assert_eq!(dig(&site.daemon, "ask", "-t AAAA web.lan"), address);
        site.check();
    }
}

#[test]
fn a_network_without_a_name_server() {
    let (_switch, host, _other) = lan();
    let site = Site::start(&host);
    site.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 lan");
    site.ok("run -d --net lan --name web sleep 3600");
    until!(site.cli("check").stdout.contains("dns_not_running"));
    let _server = NameServer::start(&site.daemon, &[]).unwrap();
    until!(site.cli("check").success());
}

/// Containers of an overlay ask at their gateway, which each host has for its own.
#[test]
fn names_across_hosts() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let _servers: Vec<NameServer<'_>> =
        cluster.daemons.iter().map(|daemon| NameServer::start(daemon, &[]).unwrap()).collect();
    cluster.ok(0, "network create -d overlay --internal -o dns=true --subnet 10.9.0.0/24 --subnet fd00:9::/64 net");
    cluster.knows_network(1, "net");
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name a sleep 3600");
    cluster.ok(1, "run -d --net net --ip 10.9.0.11 --ip6 fd00:9::11 --name b sleep 3600");
    until!(dig(&cluster.daemons[0], "a", "b") == "10.9.0.11");
    until!(dig(&cluster.daemons[1], "b", "a.net") == "10.9.0.10");
    assert_eq!(dig(&cluster.daemons[0], "a", "-t AAAA b.net.internal"), "fd00:9::11");
    assert_eq!(dig(&cluster.daemons[0], "a", "-x fd00:9::11"), "b.net.internal.");
    cluster.ok(0, "exec a ping -c 1 b");
    // The network is internal: nothing leaves it, in questions neither.
    assert_eq!(dig(&cluster.daemons[0], "a", "example.com"), "REFUSED");
    // Without the store all is as it was.
    drop(etcd);
    until!(cluster.json(0, "status")["store_state"].to_string().contains("unreachable"));
    assert_eq!(dig(&cluster.daemons[0], "a", "b"), "10.9.0.11");
}

/// The host asks at an address of its own choice, and so does a router that leaves the domain to it. To them it is no
/// server for other names.
#[test]
fn the_host_and_its_lan_ask() {
    let (_switch, host, other) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let listen = ["--dns-listen", "192.168.1.10,127.0.0.1:5300"];
    let site = Site { daemon: TestDaemon::start_with(&host, &listen).unwrap(), host: &host };
    let _server = NameServer::start(&site.daemon, &["--domain", "lab.example"]).unwrap();
    site.create("-o parent=eth0 --subnet 192.168.1.0/24 --ip-range 192.168.1.32/27 lan");
    site.ok("run -d --net lan --ip 192.168.1.40 --name web sleep 3600");
    let ask = |from: &Host, words: &str| answer(&from.output("dig", words.split(' ')).unwrap());
    until!(ask(&other, "+time=1 +tries=1 @192.168.1.10 web.lan.lab.example") == "192.168.1.40");
    assert_eq!(ask(&other, "+tcp @192.168.1.10 -x 192.168.1.40"), "web.lan.lab.example.");
    assert_eq!(ask(&other, "@192.168.1.10 example.com"), "REFUSED");
    assert_eq!(ask(&host, "-p 5300 @127.0.0.1 web.lab.example"), "192.168.1.40");
    // dnsmasq, told to leave the domain to it.
    let own = ["--listen-address=127.0.0.1", "--bind-interfaces", "--port=5301", "--user=root", "--pid-file="];
    let rest = ["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"];
    let arguments = [&own[..], &rest, &["--server=/lab.example/127.0.0.1#5300"]].concat();
    let _dnsmasq = Running::start(&host, "dnsmasq", &arguments);
    until!(ask(&host, "+time=1 +tries=1 -p 5301 @127.0.0.1 web.lan.lab.example") == "192.168.1.40");
}

/// How many files and sockets it has open.
fn descriptors(server: &NameServer<'_>) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", server.pid().unwrap())).unwrap().count()
}

/// A server that never answers, and a container that asks for it all the time, trouble nobody else.
#[test]
fn a_flood_of_questions_that_nobody_answers() {
    let (_switch, host, _other) = lan();
    let site = Site::start(&host);
    let silent = host.enter(|| UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
    let upstream = silent.local_addr().unwrap().to_string();
    let server = NameServer::start(&site.daemon, &["--server", &upstream]).unwrap();
    site.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 lan");
    for name in ["a", "b"] {
        site.ok(&format!("run -d --net lan --name {name} sleep 3600"));
    }
    until!(dig(&site.daemon, "b", "a.internal") != "no answer");
    let idle = descriptors(&server);
    let words = "for n in $(seq 1000); do echo nobody$n.example; done | xargs -P 50 -n 20 dig +tries=1 +time=1";
    let mut flood = site.daemon.cli_command(["exec", "a", "sh", "-c", words]);
    flood.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _flood = Running(host.spawn(flood).unwrap());
    until!(descriptors(&server) > idle + 10);
    for _ in 0..20 {
        assert_eq!(dig(&site.daemon, "b", "nobody.internal"), "NXDOMAIN");
        assert!(descriptors(&server) <= idle + 40, "one container's questions take all there is");
    }
    assert_eq!(dig(&site.daemon, "b", "+time=9 else.example"), "SERVFAIL");
}
