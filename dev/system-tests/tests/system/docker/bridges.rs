//! Containers that are on both a LAN and one of Docker's bridges.

use std::net::{SocketAddr, UdpSocket};

use testkit::{Sandbox, until, until_eq};

use super::MACVLAN;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{self, ATTEMPT};
use crate::fixtures::two_networks::{self, Server};

/// Starts a container on the first of two `networks`, and connects the second before or after that.
fn start(node: &DockerHost<'_>, port: u16, [first, second]: [&str; 2], is_late: bool) -> Server {
    let name = format!("{first}-{second}");
    let create = format!("create --name {name} --net {first} -p {port}:80 -p {port}:51820/udp");
    node.dockerd.docker_ok(create.split(' ').map(str::to_owned).chain(Server::command(&name))).unwrap();

    let connect = format!("network connect {second} {name}");
    if !is_late {
        node.docker(&connect);
    }
    node.docker(&format!("start {name}"));
    if is_late {
        // The router's default route must not be in the way of the bridge's.
        until!(first != "lan" || node.inside(&name, "ip -6 route").contains("default via fe80:"));
        node.docker(&connect);
    }

    let pid = node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}"));
    // Docker publishes ports only if the bridge has the default route.
    let port = [first, second].contains(&"backend").then_some(port);
    Server { name, pid, port }
}

/// Checks high TCP and UDP ports, and the `published` one on the LAN addresses, with a strict reverse path filter.
fn assert_all_ports_answer(lan: &DualStackLan, server: &Server, published: u16) {
    server.set_rp_filter(1);
    let inside = exchange::namespace(&server.pid);
    let on_host = ["192.168.1.10", "fd00:1::10"].map(|host| host.parse().unwrap());

    for client in [&lan.laptop, &lan.visitor] {
        let client = Sandbox::open(&client.path()).unwrap();
        for address in server.lan_addresses(lan) {
            until!(exchange::tcp(&client, (address, 50_000).into(), &inside, 50_000).is_some());
            for port in [51820, published] {
                until!(exchange::udp(&client, (address, port).into(), &inside, 51820).is_some());
            }
        }
        for address in on_host {
            let Some(port) = server.port else { continue };
            until!(exchange::udp(&client, SocketAddr::new(address, port), &inside, 51820).is_some());
        }
    }
}

/// Checks the routes of connections that `server` makes from its LAN `address`, with a tunnel and with a kill switch.
fn assert_tunnel_is_not_bypassed(lan: &DualStackLan, server: &Server, address: &str) {
    let route = |query: &str| {
        let script = format!("nsenter -t {} -n ip route get {query} 2>&1 || true", server.pid);
        lan.host.run("sh", ["-c", script.as_str()]).unwrap().stdout
    };
    let assert_routes = |expected: &str| {
        for flow in ["ipproto tcp sport 40000 dport 443", "ipproto udp sport 123 dport 123"] {
            let found = route(&format!("203.0.113.1 from {address} {flow}"));
            assert!(found.contains(expected), "{flow}: {found}");
        }
    };

    // Like a tunnel, this link is in group 0 and has no peer outside the container.
    server.run(lan, "ip link add tun0 up type bridge");
    server.run(lan, "ip route replace default dev tun0");
    assert_routes("dev tun0");
    let ntp = exchange::namespace(&server.pid).enter(|| UdpSocket::bind((address, 123))).unwrap().unwrap();
    let outside = lan.visitor.enter(|| UdpSocket::bind("0.0.0.0:123")).unwrap().unwrap();
    outside.set_read_timeout(Some(ATTEMPT)).unwrap();
    ntp.send_to(b"?", "198.51.100.7:123").unwrap();
    assert!(outside.recv(&mut [0]).is_err(), "a client with a server's port bypasses the tunnel");

    server.run(lan, "ip route del default");
    assert_routes("unreachable");
    server.run(lan, "ip route add 0.0.0.0/1 dev tun0");
    server.run(lan, "ip route add 128.0.0.0/1 dev tun0");
    assert_routes("dev tun0");

    // The router's next advertisement would bring the default route back.
    server.run(lan, "sysctl -w net.ipv6.conf.eth0.accept_ra_defrtr=0");
    server.run(lan, "ip -6 route flush exact ::/0");
    let found = route("2001:db8::1 ipproto tcp sport 40000 dport 443");
    assert!(found.contains("unreachable"), "{found}");

    // This is the priority that wg-quick gets if it runs first. The new address makes the daemon look again.
    server.run(lan, "ip rule add priority 32765 not fwmark 51820 lookup 51820");
    server.run(lan, "ip address add 10.99.0.2/32 dev tun0");
    until!(!server.run(lan, "ip rule").contains("iif lo"));
}

#[test]
fn container_answers_on_every_address_and_published_port() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!(
        "{MACVLAN} -o parent=eth0 -o host_access=true --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range \
         192.168.1.208/28 --ipv6 --subnet fd00:1::/64 --gateway fd00:1::1 --ip-range fd00:1::200/120 lan"
    ));
    // The default route goes to the network whose name sorts first.
    node.docker("network create --ipv6 --subnet fd00:b::/64 backend");
    node.docker("network create --ipv6 --subnet fd00:c::/64 proxy");
    node.start_container("--net backend", "neighbor");
    let neighbor = node.docker("inspect -f {{.State.Pid}} neighbor");

    let servers = [
        start(&node, 8001, ["lan", "backend"], true),
        start(&node, 8002, ["backend", "lan"], false),
        start(&node, 8003, ["proxy", "lan"], true),
    ];
    assert!(!servers[0].run(&lan, "ip route show default").contains("192.168.1.1"));
    assert!(servers[2].run(&lan, "ip route show default").contains("192.168.1.1"));
    two_networks::assert_reachable(&lan, &servers, &neighbor);
    for (server, port) in servers.iter().zip(8001..) {
        assert_all_ports_answer(&lan, server, port);
    }
    node.check();
    let report = node.ok("check");
    assert_eq!(report.matches("published_ports_ignored").count(), 1, "{report}");

    // A container's own routes stay in force, such as those to a VPN gateway.
    let [server, ..] = &servers;
    let address = node.docker("inspect -f {{.NetworkSettings.Networks.lan.IPAddress}} lan-backend");
    server.run(&lan, "ip route replace default via 192.168.1.20");
    assert!(server.run(&lan, &format!("ip route get 203.0.113.1 from {address}")).contains("via 192.168.1.20"));
    assert_tunnel_is_not_bypassed(&lan, server, &address);

    // The kernel has three rules, and a container that stays on the LAN keeps two for `host-gateway`.
    for (network, server, rules) in [("lan", &servers[1], 3), ("proxy", &servers[2], 5)] {
        node.docker(&format!("network disconnect {network} {}", server.name));
        until_eq("IPv4 rules", &rules, || server.run(&lan, "ip rule").lines().count());
        until!(!server.run(&lan, "ip -6 rule").contains("iif lo"));
        until!(!server.run(&lan, "nft list tables").contains("trunkline-replies"));
    }
    node.docker("rm -f lan-backend");
    until!(!lan.host.run("nft", ["list", "tables"]).unwrap().stdout.contains("trunkline-hairpin"));
}

#[test]
fn addresses_and_routes_from_the_router_answer_too() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!("{MACVLAN} -o parent=eth0 -o dhcp=true -o host_access=true -o accept_ra=true lan"));
    node.docker("network create --ipv6 --subnet fd00:b::/64 backend");
    node.start_container("--net backend", "neighbor");
    let neighbor = node.docker("inspect -f {{.State.Pid}} neighbor");

    let servers = [start(&node, 8001, ["backend", "lan"], true), start(&node, 8002, ["lan", "backend"], true)];
    two_networks::assert_reachable(&lan, &servers, &neighbor);
    let report = node.ok("check");
    assert!(!report.contains("published_ports_ignored"), "{report}");
}
