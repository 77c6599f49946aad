//! Tests policies while connections, containers, policies and daemons come and go.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{DnsServer, Host, Ping, until};

use super::lab::{Connection, Inbox, Lab, PORT, at, has_received, ip, named, send};

const DENY_ALL: &str = "policyTypes: [Ingress, Egress]";

fn allow_web(ports: &str) -> String {
    format!("{DENY_ALL}, ingress: [{{from: {}, ports: [{ports}]}}]", named("web"))
}

/// Runs `work` while `from` sends its name to `to` without pause.
fn while_sending(from: &Host, to: SocketAddr, work: impl FnOnce()) {
    /// Stops the sender even if `work` panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let socket = from.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    let is_done = AtomicBool::new(false);
    let name = from.name().as_bytes();
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let _ = socket.send_to(name, to);
                std::thread::sleep(Duration::from_micros(500));
            }
        });
        work();
    });
}

/// Checks that replies pass, that connections outlive the first policy, and that they end with their rule. `web` is on
/// the host `client_host`.
pub(crate) fn assert_rules_are_stateful(lab: &Lab<'_>, client_host: usize) {
    let db = lab.container(0, "db", (9, 10));
    let web = lab.container(client_host, "web", (9, 11));
    let routed = lab.container(0, "routed", (8, 12));
    let [older, denied] = [80, 90].map(|port| Connection::open(&web, &db, "10.9.0.10", port));
    assert_eq!(lab.isolated_ports(0), 0);

    let both = "from: [{containerSelector: {matchExpressions: [{key: app, operator: In, values: [web, routed]}]}}]";
    let policy = |ports| format!("{DENY_ALL}, ingress: [{{{both}, ports: [{{protocol: ICMP}}, {ports}]}}]");
    lab.apply("db", &policy("{port: 80}, {port: 1000, endPort: 2000}"));
    lab.apply("web", "policyTypes: [Ingress]");
    assert!(lab.isolated_ports(0) > 0);
    older.exchange();
    let newer = [(&web, "10.9.0.10", 1000), (&web, "fd09::10", 1500), (&routed, "fd09::10", 2000)];
    let newer = newer.map(|(client, address, port)| Connection::open(client, &db, address, port));
    newer.iter().for_each(Connection::exchange);
    for (client, address) in [(&web, "10.9.0.10"), (&web, "fd09::10"), (&routed, "10.9.0.10"), (&routed, "fd09::10")] {
        until!(client.output("ping", ["-c1", "-W1", "-s4000", address]).unwrap().success());
    }

    lab.apply("db", &policy("{port: 80}"));
    let streams = || newer.iter().chain([&denied]).flat_map(|connection| [&connection.server, &connection.client]);
    for mut stream in streams() {
        stream.write_all(b"x").unwrap();
    }
    older.exchange();
    assert!(!streams().any(has_received));
    // The data was dropped, not lost, so it arrives once the policies are gone.
    lab.ok(0, "policy rm db web");
    for stream in streams() {
        until!(has_received(stream));
    }
    assert_eq!(lab.isolated_ports(0), 0);
}

#[test]
fn connections_last_as_long_as_their_rule() {
    Lab::run(2, "", |lab| assert_rules_are_stateful(lab, 1));
}

#[test]
fn rules_apply_from_the_first_packet_and_follow_containers() {
    Lab::run(2, "", |lab| {
        lab.apply("db", &format!("ingress: [{{from: {}}}]", named("web")));
        let db = Host::new("db").unwrap();
        let other = lab.container(0, "other", (9, 12));
        let inbox = Inbox::new(&db);
        while_sending(&other, at("10.9.0.10"), || lab.connect(0, &db, (9, 10), ""));
        for host in [1, 0] {
            let web = lab.container(host, "web", (9, 11));
            assert_eq!(inbox.expect(&web, "10.9.0.10"), Vec::<String>::new());
            // This flow would let the next holder of the address in, as a reply.
            let sockets = Inbox::new(&web);
            sockets.wait_for("db", || _ = inbox.0.send_to(b"db", at("::ffff:10.9.0.11")));
            drop(sockets);
            lab.disconnect(host, &web);

            let successor = lab.container(host, "successor", (9, 11));
            lab.converge("net", 3);
            inbox.take();
            let socket = successor.enter(|| UdpSocket::bind(("0.0.0.0", PORT))).unwrap().unwrap();
            Inbox::new(&other).expect(&successor, "10.9.0.12");
            until!(successor.output("ping", ["-c1", "-W1", "10.9.0.1"]).unwrap().success());
            socket.send_to(b"successor", at("10.9.0.10")).unwrap();
            let web = lab.container(1 - host, "web", (9, 13));
            assert_eq!(inbox.expect(&web, "10.9.0.10"), Vec::<String>::new());
            lab.disconnect(host, &successor);
            lab.disconnect(1 - host, &web);
        }
        lab.disconnect(0, &db);
        assert_eq!(lab.isolated_ports(0), 0);
    });
}

#[test]
fn changes_and_restarts_leave_no_gap() {
    Lab::run(2, "", |lab| {
        let db = lab.container(0, "db", (9, 10));
        let other = lab.container(0, "other", (9, 12));
        let web = lab.container(1, "web", (9, 11));
        let inbox = Inbox::new(&db);
        inbox.expect(&other, "10.9.0.10");
        let ports = |extra: u16| {
            format!("{{protocol: ICMP}}, {{protocol: UDP, port: {PORT}}}, {{port: 50000}}, {{port: {extra}}}")
        };
        lab.apply("db", &allow_web(&ports(1)));
        inbox.expect(&web, "10.9.0.10");
        // The server's port is high and its listener closed, so only the first daemon's
        // flow tables let it speak first.
        let idle = Connection::open(&web, &db, "10.9.0.10", 50000);
        let mut ping = Ping::start(&web, "10.9.0.10", 600).unwrap();
        assert!(ping.wait_for(3));
        while_sending(&other, at("10.9.0.10"), || {
            for extra in 2..6 {
                lab.apply("db", &allow_web(&ports(extra)));
            }
            lab.daemons[0].kill9().unwrap();
            // No daemon can tell the first host about this container.
            let unknown = lab.container(1, "unknown", (9, 13));
            send(&unknown, at("10.9.0.10"), b"unknown");
            assert_eq!(inbox.expect(&web, "10.9.0.10"), Vec::<String>::new());
            lab.daemons[0].launch().unwrap();
            lab.disconnect(1, &unknown);
            lab.converge("net", 3);
        });
        assert_eq!(inbox.expect(&web, "10.9.0.10"), Vec::<String>::new());
        assert_eq!(ping.finish_without_loss(), Ok(()));
        idle.exchange();
        send(&other, at("10.9.0.10"), b"other");
        inbox.expect(&web, "10.9.0.10");

        let socket = lab.daemons[0].socket();
        let scrape = ["-s", "--unix-socket", socket.to_str().unwrap(), "http://localhost/metrics"];
        let metrics = lab.underlay.hosts[0].run("curl", scrape).unwrap().stdout;
        let series = "trunkline_policy_dropped_packets_total{direction=\"ingress\"} ";
        let dropped = metrics.lines().find_map(|line| line.strip_prefix(series)?.parse::<u64>().ok());
        assert!(dropped > Some(0), "{metrics}");
    });
}

#[test]
fn policies_outlast_a_flush_of_the_firewall() {
    Lab::run(1, "-o dns=true", |lab| {
        let db = lab.container(0, "db", (9, 10));
        let web = lab.container(0, "web", (9, 11));
        let host = &lab.underlay.hosts[0];
        let inbox = Inbox::new(&db);
        lab.apply("db", &allow_web("{protocol: UDP, port: 1000, endPort: 6000}"));
        let endpoint =
            lab.json(0, "endpoint ls").as_array().unwrap().iter().find(|it| it["labels"]["app"] == "db").cloned();
        assert_eq!(
            endpoint.unwrap()["policy"],
            serde_json::json!({"policies": ["db"], "ingress": true, "egress": true})
        );
        // The DNS server needs no rule.
        let _server = DnsServer::start(&lab.daemons[0], &[]).unwrap();
        until!(db.output("dig", ["+short", "+tries=1", "@10.9.0.1", "web"]).unwrap().stdout.contains("10.9.0.11"));

        let refused = db.output("dig", ["+tries=1", "@10.9.0.1", "example.com"]).unwrap().stdout;
        assert!(refused.contains("REFUSED"), "{refused}");

        let on_host = Inbox::new(host);
        let gateway = at(ip(&db, "-4 route show default").split_whitespace().nth(2).unwrap());
        lab.daemons[0].kill9().unwrap();
        host.run("nft", ["flush ruleset"]).unwrap();
        send(&db, gateway, b"db");
        send(host, at("10.9.0.10"), b"host");
        lab.daemons[0].launch().unwrap();
        until!(lab.cli(0, "check").success());
        assert_eq!(on_host.expect(host, "127.0.0.1"), Vec::<String>::new());

        host.run("nft", ["flush ruleset"]).unwrap();
        until!(lab.cli(0, "check").success());
        send(host, at("10.9.0.10"), b"host");
        lab.inside(0, "net", &format!("bash -c 'echo gateway > /dev/udp/10.9.0.10/{PORT}'"));
        assert_eq!(inbox.expect(&web, "10.9.0.10"), Vec::<String>::new());
    });
}

#[test]
fn reply_can_leave_through_the_egress_interface_of_another_overlay() {
    Lab::run_standalone("", |lab| {
        lab.ok(0, "network create -d overlay --subnet 10.7.0.0/24 second");
        lab.apply("db", &format!("{DENY_ALL}, ingress: [{{ports: [{{port: 80}}]}}]"));
        let db = lab.container(0, "db", (9, 10));
        lab.ok(
            0,
            &format!("network connect -l app=db --ip 10.7.0.10 --publish 8080:80 second {}", db.path().display()),
        );

        let _listener = db.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
        let connect = || TcpStream::connect_timeout(&([192, 168, 56, 11], 8080).into(), Duration::from_secs(5));
        until!(lab.underlay.store.enter(connect).unwrap().is_ok());
    });
}

#[test]
fn tcp_skips_the_bridge_but_not_the_ports() {
    Lab::run(2, "", |lab| {
        let db = lab.container(0, "db", (9, 10));
        let clients = [lab.container(0, "near", (9, 11)), lab.container(1, "far", (9, 12))];
        let chain = "chain c { type filter hook prerouting priority 0; meta l4proto tcp drop; }";
        for host in 0..2 {
            assert!(lab.inside(host, "net", &format!("nft 'table bridge test {{ {chain}; }}'")).success());
        }

        // `stats` reads the counters of the ports.
        let delivered = || {
            let links: serde_json::Value =
                serde_json::from_str(&lab.inside(0, "net", "ip -j -s link show veth0").stdout).unwrap();
            links[0]["stats64"]["tx"]["bytes"].as_u64().unwrap()
        };
        for (client, port) in clients.iter().zip(80..) {
            let connection = Connection::open(client, &db, "10.9.0.10", port);
            connection.exchange();
            let before = delivered();
            (&connection.client).write_all(&[0; 5000]).unwrap();
            until!(delivered() > before + 5000);
        }
    });
}
