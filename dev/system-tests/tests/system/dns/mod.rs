//! Tests of the DNS server (`trunkline dns`) with real resolvers in containers and on hosts.

mod attacks;
mod docker;
pub(crate) mod fixture;
mod podman;
mod resolv_conf;
mod table;
mod upstreams;

use testkit::{DnsServer, Host, Output, Process, TestDaemon, until};

use self::fixture::{Behavior, Upstream};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::host::{TestHost, lan};

/// Runs `dig` in the sandbox `from`. Returns the record data, or the response code if there are no records.
fn dig(daemon: &TestDaemon<'_>, from: &str, question: &str) -> String {
    let args = ["exec", from, "dig", "+tries=1", "+time=2"].into_iter().chain(question.split(' '));
    parse_answer(&daemon.cli(args).unwrap())
}

fn parse_answer(output: &Output) -> String {
    let records = output.stdout.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
    let records: Vec<&str> = records.filter_map(|line| line.split_ascii_whitespace().last()).collect();
    let code = output.stdout.split("status: ").nth(1).and_then(|rest| rest.split(',').next());
    if records.is_empty() { code.unwrap_or("no answer").to_owned() } else { records.join(" ") }
}

#[test]
fn names_resolve_within_attached_networks() {
    let (_switch, host, _other) = lan();
    let mut fixture = TestHost::start(&host);
    let upstream = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    let mut server = DnsServer::start(&fixture.daemon, &["--server", "127.0.0.1"]).unwrap();
    fixture.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 lan");
    fixture.create("-o parent=eth0 -o dns=true --subnet 10.9.0.0/24 back");
    fixture.ok("run -d --net lan --ip 192.168.1.20 --name web sleep 3600");
    fixture.ok("run -d --net back --net lan --name both sleep 3600");
    fixture.ok("run -d --net back --ip 10.9.0.30 --network-alias primary --name db sleep 3600");
    until!(dig(&fixture.daemon, "web", "web") == "192.168.1.20");
    for (from, question, expected) in [
        ("web", "web.lan", "192.168.1.20"),
        ("web", "web.lan.internal", "192.168.1.20"),
        ("web", "+tcp web", "192.168.1.20"),
        ("web", "-x 192.168.1.20", "web.lan.internal."),
        ("web", "-t AAAA web", "NOERROR"),
        ("web", "nobody.internal", "NXDOMAIN"),
        ("web", "db.back.internal", "NXDOMAIN"),
        ("web", "db.missing.internal", "NXDOMAIN"),
        // A container on both networks resolves names from both.
        ("both", "db", "10.9.0.30"),
        ("both", "web", "192.168.1.20"),
        ("db", "primary.back", "10.9.0.30"),
    ] {
        assert_eq!(dig(&fixture.daemon, from, question), expected, "{from}: {question}");
    }
    // A network that the container is not on looks like one that does not exist.
    for name in ["db.back.internal", "db.missing.internal"] {
        assert!(upstream.queries(name) > 0, "{name} was not forwarded");
    }
    // Resolve through glibc and through BusyBox's own resolver.
    assert!(fixture.ok("exec both getent ahostsv4 web").starts_with("192.168.1.20 "));
    assert!(fixture.ok("run --rm --net lan busybox nslookup web").contains("192.168.1.20"));
    fixture.check();

    // Existing names still resolve while the daemon is stopped.
    let processes = fixture.json("ps --format json");
    let web = processes.as_array().unwrap().iter().find(|process| process["name"] == "web").unwrap()["pid"].to_string();
    fixture.daemon.stop().unwrap();
    let inside = ["--net", "--mount", "--target", &web, "dig", "+time=2", "web"];
    assert_eq!(parse_answer(&host.output("nsenter", inside).unwrap()), "192.168.1.20");
    fixture.daemon.launch().unwrap();
    fixture.ok("run -d --net lan --ip 192.168.1.21 --name next sleep 3600");
    until!(dig(&fixture.daemon, "web", "next") == "192.168.1.21");
    server.restart().unwrap();
    until!(dig(&fixture.daemon, "web", "next") == "192.168.1.21");
    fixture.ok("stop next");
    until!(dig(&fixture.daemon, "web", "next.internal") == "NXDOMAIN");

    for name in ["web", "both", "db"] {
        fixture.ok(&format!("stop {name}"));
    }
    fixture.remove("lan");
    fixture.remove("back");
    assert_eq!(std::fs::read_dir(fixture.daemon.run_dir().join("netns")).unwrap().count(), 0);
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

/// Both hosts' DNS servers use the same address on the LAN, and each must answer only its local endpoints.
#[test]
fn names_resolve_on_ipv6_only_lan() {
    let (_switch, host, other) = lan();
    let fixtures = [&host, &other].map(TestHost::start);
    let _servers =
        fixtures.each_ref().map(|fixture| DnsServer::start(&fixture.daemon, &["--server", "192.0.2.1"]).unwrap());
    for (fixture, address) in fixtures.iter().zip(["fd00:1::10", "fd00:1::20"]) {
        fixture.create("-o parent=eth0 -o dns=true --subnet fd00:1::/64 lan");
        fixture.ok(&format!("run -d --net lan --ip6 {address} --name web sleep 3600"));
        fixture.ok("run -d --net lan --name ask sleep 3600");
    }
    for (fixture, address) in fixtures.iter().zip(["fd00:1::10", "fd00:1::20"]) {
        until!(dig(&fixture.daemon, "ask", "-t AAAA web.lan") == address);
        assert_eq!(dig(&fixture.daemon, "ask", &format!("+tcp -x {address}")), "web.lan.internal.");
        assert!(fixture.ok("exec ask getent ahostsv6 web").starts_with(address));
        // Simulate an autoconfigured address that the kernel prefers as the source for DNS queries.
        let source = address.replace("fd00:1", "fd53");
        fixture.ok(&format!("exec ask ip address add {source}/64 dev eth0 nodad"));
        assert!(fixture.ok("exec ask ip route get fd53:6e61:6d65::53").contains(&format!("src {source}")));
        until!(dig(&fixture.daemon, "ask", "-t AAAA web.lan") == address);
        fixture.check();
    }
}

/// nerdctl ignores the DNS server in a CNI result, which has the same effect as this `--dns`.
#[test]
fn explain_notices_a_source_whose_own_server_lacks_the_name() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let _upstream = Upstream::start(&router, "192.168.1.1", 1, Behavior::Normal);
    let fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 --gateway 192.168.1.1 lan");
    fixture.ok("run -d --net lan --name db sleep 3600");
    fixture.ok("run -d --net lan --name plain sleep 3600");
    fixture.ok("run -d --net lan --dns 192.168.1.1 --name web sleep 3600");

    until!(fixture.cli("explain plain db").success());
    let explained = fixture.cli("explain web db");
    assert!(explained.stdout.starts_with("Unreachable"), "{explained}");
    assert!(explained.stdout.contains("192.168.1.1"), "{explained}");
}

#[test]
fn check_reports_missing_dns_server() {
    let (_switch, host, _other) = lan();
    let fixture = TestHost::start(&host);
    fixture.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 lan");
    fixture.ok("run -d --net lan --name web sleep 3600");
    until!(fixture.cli("check").stdout.contains("dns_not_running"));
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    until!(fixture.cli("check").success());
}

/// Overlay containers query their gateway address, which each host serves locally.
#[test]
fn overlay_names_resolve_across_hosts() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let _servers: Vec<DnsServer<'_>> =
        cluster.daemons.iter().map(|daemon| DnsServer::start(daemon, &[]).unwrap()).collect();
    cluster.ok(0, "network create -d overlay --internal -o dns=true --subnet 10.9.0.0/24 --subnet fd00:9::/64 net");
    cluster.wait_for_network(1, "net");
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name a sleep 3600");
    cluster.ok(1, "run -d --net net --ip 10.9.0.11 --ip6 fd00:9::11 --name b sleep 3600");
    until!(dig(&cluster.daemons[0], "a", "b") == "10.9.0.11");
    until!(dig(&cluster.daemons[1], "b", "a.net") == "10.9.0.10");
    assert_eq!(dig(&cluster.daemons[0], "a", "-t AAAA b.net.internal"), "fd00:9::11");
    assert_eq!(dig(&cluster.daemons[0], "a", "-x fd00:9::11"), "b.net.internal.");
    cluster.ok(0, "exec a ping -c 1 b");
    // Queries from an internal network are not forwarded upstream.
    assert_eq!(dig(&cluster.daemons[0], "a", "example.com"), "REFUSED");
    // Names still resolve during a store outage.
    drop(etcd);
    until!(cluster.json(0, "status")["store_state"].to_string().contains("unreachable"));
    assert_eq!(dig(&cluster.daemons[0], "a", "b"), "10.9.0.11");
}

/// The `--dns-listen` addresses serve container names to the host and the LAN, but do not forward other queries.
#[test]
fn listen_addresses_serve_only_container_names() {
    let (_switch, host, other) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let listen = ["--dns-listen", "192.168.1.10,127.0.0.1:5300"];
    let fixture = TestHost { daemon: TestDaemon::start_with(&host, &listen).unwrap(), host: &host };
    let _server = DnsServer::start(&fixture.daemon, &["--domain", "lab.example"]).unwrap();
    fixture.create("-o parent=eth0 -o dns=true --subnet 192.168.1.0/24 --ip-range 192.168.1.32/27 lan");
    fixture.create("-o parent=eth0 -o dns=true --internal --subnet 10.8.0.0/24 vault");
    fixture.ok("network create -o parent=eth0 --subnet 10.9.0.0/24 plain");
    fixture.ok("run -d --net vault --net plain --ip 10.8.0.40 --name db sleep 3600");
    fixture.ok("run -d --net lan --ip 192.168.1.40 --name web sleep 3600");
    let query = |from: &Host, args: &str| parse_answer(&from.output("dig", args.split(' ')).unwrap());
    until!(query(&other, "+time=1 +tries=1 @192.168.1.10 web.lan.lab.example") == "192.168.1.40");
    assert_eq!(query(&other, "+tcp @192.168.1.10 -x 192.168.1.40"), "web.lan.lab.example.");
    assert_eq!(query(&other, "@192.168.1.10 example.com"), "REFUSED");
    // Internal networks and networks without DNS look like missing ones.
    for question in ["db.vault.lab.example", "db.plain.lab.example", "db.missing.lab.example", "-x 10.8.0.40"] {
        assert_eq!(query(&other, &format!("@192.168.1.10 {question}")), "REFUSED", "{question}");
    }
    assert_eq!(query(&host, "-p 5300 @127.0.0.1 web.lab.example"), "192.168.1.40");
    // Configure dnsmasq to forward the domain to Trunkline.
    let own = ["--listen-address=127.0.0.1", "--bind-interfaces", "--port=5301", "--user=root", "--pid-file="];
    let rest = ["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"];
    let arguments = [&own[..], &rest, &["--server=/lab.example/127.0.0.1#5300"]].concat();
    let _dnsmasq = Process::spawn(&host, host.command("dnsmasq", arguments)).unwrap();
    until!(query(&host, "+time=1 +tries=1 -p 5301 @127.0.0.1 web.lan.lab.example") == "192.168.1.40");
}
