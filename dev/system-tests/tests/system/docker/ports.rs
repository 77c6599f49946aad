//! Ports that are published on a macvlan container's own addresses.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use serde_json::json;
use testkit::{Host, Sandbox, until, until_eq, wait_for};

use super::MACVLAN;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::{self, DualStackLan};
use crate::fixtures::exchange::{self, ATTEMPT, tcp, udp};

const LAN: &str = "-o parent=eth0 -o host_access=true --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range \
                   192.168.1.208/28";
const WEB: &str = "192.168.1.5";

fn open(host: &Host) -> Sandbox {
    Sandbox::open(&host.path()).unwrap()
}

pub(super) fn container(node: &DockerHost<'_>, name: &str) -> Sandbox {
    exchange::namespace(&node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}")))
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

fn run_in(sandbox: &Sandbox, program: &str, arguments: &[&str]) -> String {
    let output = sandbox.enter(|| testkit::command(program).args(arguments).output()).unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn report(node: &DockerHost<'_>) -> String {
    node.ok("check").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn ports_are_published_on_every_address_of_the_container() {
    let lan = DualStackLan::new();
    let mut node = DockerHost::start(&lan.host);
    node.docker(&format!("{MACVLAN} {LAN} -o accept_ra=true --ipv6 --subnet fd00:1::/64 --gateway fd00:1::1 lan"));
    let ports = "-p 80:8096 -p 53:5353/udp -p 22:22 -p 81:82 -p 82:81 -p 7000-7002:9000-9002 -p 8097";
    node.start_container(&format!("--net lan --ip {WEB} --ip6 fd00:1::5 {ports}"), "web");
    node.start_container("--net lan --ip 192.168.1.6 -p 80:3000 -p 127.0.0.1:90:3000", "other");
    let [web, other] = ["web", "other"].map(|name| container(&node, name));
    let [laptop, visitor, host] = [&lan.laptop, &lan.visitor, &lan.host].map(open);

    let addresses = wait_for("a SLAAC address", || {
        Some(dual_stack::addresses(&run_in(&web, "ip", &["-o", "address"]))).filter(|all| all.len() == 3)
    });
    for address in addresses {
        let real: IpAddr = if address.is_ipv4() { "198.51.100.7" } else { "fd00:2::7" }.parse().unwrap();
        for (published, own) in [(80, 8096), (8096, 8096), (22, 22), (81, 82), (82, 81), (7001, 9001), (8097, 8097)] {
            until_eq("the client", &Some(real), || tcp(&visitor, (address, published).into(), &web, own));
        }
        until!(udp(&laptop, (address, 53).into(), &web, 5353).is_some());
        for client in [&laptop, &host, &other, &web] {
            until!(tcp(client, (address, 80).into(), &web, 8096).is_some());
        }
    }
    until!(tcp(&laptop, at("192.168.1.6", 80), &other, 3000).is_some());
    assert_eq!(tcp(&laptop, at("192.168.1.6", 90), &other, 3000), None);
    assert!(report(&node).contains("published port 127.0.0.1:90:3000/tcp has no effect"));

    // Loopback addresses, Docker's resolver, and the packets that the container sends or routes keep their ports.
    until!(tcp(&web, at("127.0.0.1", 80), &web, 80).is_some());
    until!(tcp(&web, at("192.168.1.20", 80), &laptop, 80).is_some());
    node.ping("web", "other");
    run_in(&web, "sysctl", &["-w", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.send_redirects=0"]);
    lan.laptop.add_route("198.51.100.7/32", WEB).unwrap();
    until!(tcp(&laptop, at("198.51.100.7", 80), &visitor, 80).is_some());

    node.docker("rm -f other");
    assert!(!report(&node).contains("published_ports_ignored"));
    let range = json!({ "host": 7000, "endpoint": 9000, "count": 3, "protocol": "tcp" });
    let published = node.inspect("lan")["endpoints"][0]["published"].clone();
    assert!(published.as_array().unwrap().contains(&range), "{published}");
    let explained = node.daemon.cli(["explain", "host", "web:80"]).unwrap().stdout;
    assert!(explained.contains("Nothing listens on TCP port 8096"), "{explained}");

    // The mappings need no daemon. It restores flushed rules, also for a UDP client that started in between.
    node.daemon.stop().unwrap();
    until!(tcp(&laptop, at(WEB, 80), &web, 8096).is_some());
    let tracking = "flush ruleset; table inet t { chain c { type filter hook input priority 0; ct state new; }; }";
    run_in(&web, "nft", &[tracking]);
    let [early, server] = [53, 5353].map(|port| web.enter(|| UdpSocket::bind(("0.0.0.0", port))).unwrap().unwrap());
    let client = laptop.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    let reaches = |socket: &UdpSocket| {
        socket.set_read_timeout(Some(ATTEMPT)).unwrap();
        client.send_to(b"?", at(WEB, 53)).unwrap();
        socket.recv(&mut [0]).is_ok()
    };
    until!(reaches(&early));
    node.daemon.launch().unwrap();
    until!(reaches(&server));

    node.docker("network disconnect lan web");
    assert!(!run_in(&web, "nft", &["list", "tables"]).contains("trunkline-ports"));
    node.docker(&format!("network connect --ip {WEB} lan web"));
    until!(tcp(&laptop, at(WEB, 80), &web, 8096).is_some());
}

#[test]
fn containers_on_an_internal_bridge_share_a_port_without_a_warning() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let laptop = open(&lan.laptop);
    node.docker(&format!("{MACVLAN} {LAN} lan"));
    node.docker("network create --internal backend");
    for (name, address) in [("blog", WEB), ("wiki", "192.168.1.6")] {
        node.docker(&format!("create --name {name} --net backend -p 80:8096 busybox sleep 100000"));
        node.docker(&format!("network connect --ip {address} lan {name}"));
        node.docker(&format!("start {name}"));
        let server = container(&node, name);
        until!(tcp(&laptop, at(address, 80), &server, 8096).is_some());
    }
    until!(!report(&node).contains("published_ports_ignored"));

    // An ordinary bridge would bind the port on the host at some starts.
    node.docker("network create other");
    node.docker("network connect other wiki");
    until!(report(&node).contains("name its web port with the label"));

    // With the label, the bridge keeps the default route although `lan` sorts first, and so publishes the old port.
    node.docker("create --name films --net other -p 8096:8096 -l trunkline.port=8096 busybox sleep 100000");
    node.docker("network connect --ip 192.168.1.7 lan films");
    for _ in 0..3 {
        node.docker("restart -t 0 films");
        let server = container(&node, "films");
        until!(tcp(&laptop, at("192.168.1.7", 80), &server, 8096).is_some());
        until!(tcp(&laptop, at("192.168.1.10", 8096), &server, 8096).is_some());
    }
}

#[test]
fn policy_names_the_port_of_the_container_with_and_without_a_guard() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let laptop = open(&lan.laptop);
    let file = tempfile::NamedTempFile::new().unwrap();
    let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: web}, \
                  spec: {containerSelector: {}, ingress: [{ports: [{port: 8096}, {port: 81}]}]}}";
    std::fs::write(&file, policy).unwrap();
    node.ok(&format!("policy apply -f {}", file.path().display()));

    for guard in [false, true] {
        node.docker(&format!("{MACVLAN} {LAN} -o guard={guard} lan"));
        node.start_container(&format!("--net lan --ip {WEB} -p 80:8096 -p 81:22"), "web");
        let web = container(&node, "web");
        until!(tcp(&laptop, at(WEB, 80), &web, 8096).is_some());
        until!(tcp(&laptop, at(WEB, 8096), &web, 8096).is_some());
        assert_eq!(tcp(&laptop, at(WEB, 81), &web, 22), None, "guard={guard}");

        node.docker("exec web httpd -p 8096");
        let explain = |port| node.daemon.cli(["explain", "-v", "host", port]).unwrap();
        let allowed = explain("web:80");
        assert!(allowed.success(), "{allowed}");
        assert!(allowed.stdout.contains("Port 80 is forwarded to port 8096"), "{allowed}");
        let denied = explain("web:81");
        assert!(denied.stdout.contains("allows TCP port 22"), "{denied}");

        node.docker("rm -f web");
        node.docker("network rm lan");
    }
}

#[test]
fn internet_reaches_only_published_ports_over_ipv6() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!("{MACVLAN} {LAN} -o accept_ra=true lan"));
    node.start_container("--net lan -p 80:8096 -p 53:53/udp -p 127.0.0.1::5432", "web");
    let web = container(&node, "web");
    let address = wait_for("a SLAAC address", || {
        dual_stack::addresses(&run_in(&web, "ip", &["-6", "-o", "address"])).first().copied()
    });
    let on = |port| SocketAddr::new(address, port);

    // A unique local address is private, even behind the router.
    let visitor = open(&lan.visitor);
    until!(tcp(&visitor, on(8096), &web, 8096).is_some());
    assert_eq!(tcp(&visitor, on(5432), &web, 5432), None);

    lan.visitor.add_address("eth0", "2001:db8:2::7/64").unwrap();
    run_in(&visitor, "ip", &["route", "add", "fd00:1::/64", "via", "fd00:2::1", "src", "2001:db8:2::7"]);
    lan.router.add_route("2001:db8:2::/64", "fd00:2::7").unwrap();
    until_eq("the client", &"2001:db8:2::7".parse::<IpAddr>().ok(), || tcp(&visitor, on(80), &web, 8096));
    until!(udp(&visitor, on(53), &web, 53).is_some());
    assert_eq!(tcp(&visitor, on(8096), &web, 8096), None);
    assert_eq!(udp(&visitor, on(5540), &web, 5540), None);
    until!(tcp(&web, at("2001:db8:2::7", 80), &visitor, 80).is_some());
    until!(udp(&web, at("2001:db8:2::7", 53), &visitor, 53).is_some());

    // The same prefix now belongs to a Thread network.
    dual_stack::advertise_route(&lan.router, "2001:db8:2::");
    until!(udp(&visitor, on(5540), &web, 5540).is_some());
}

#[test]
fn only_a_container_with_net_admin_routes_into_its_bridge() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    // Docker's own rules would see the bridge's packets, but only on hosts with this module.
    let _ = lan.host.sysctl("net/bridge/bridge-nf-call-iptables", "0");
    node.docker(&format!("{MACVLAN} {LAN} lan"));
    node.docker("network create --subnet 10.8.0.0/24 backend");
    node.start_container("--net backend --ip 10.8.0.50", "db");
    let db = container(&node, "db");
    run_in(&db, "ip", &["route", "add", "192.168.1.0/24", "via", "10.8.0.51"]);
    lan.laptop.add_route("10.8.0.0/24", WEB).unwrap();
    let laptop = open(&lan.laptop);

    for (flag, is_router) in [("--cap-add=NET_RAW", false), ("--cap-add=net_admin", true)] {
        node.start_container(&format!("--net lan --ip {WEB} --sysctl net.ipv4.ip_forward=1 {flag}"), "proxy");
        node.docker("network connect --ip 10.8.0.51 backend proxy");
        let proxy = container(&node, "proxy");
        until!(tcp(&laptop, at(WEB, 80), &proxy, 80).is_some());
        until!(tcp(&proxy, at("10.8.0.50", 80), &db, 80).is_some());
        until!(tcp(&laptop, at("10.8.0.50", 80), &db, 80).is_some() == is_router);
        node.docker("rm -f proxy");
    }
}
