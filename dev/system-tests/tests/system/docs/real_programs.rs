//! Runs the network of `trunkline setup` with real programs, and behind several DHCP servers, in the extended suite.

use std::net::{SocketAddrV6, UdpSocket};

use model::mdns::{GROUP_IPV6, PORT};
use testkit::{DhcpServer, Lan, Sandbox, until, until_eq};

use super::clusters::CADDY_IMAGE;
use super::lan::Node;
use super::recipes::{compose_up, lan_address};
use crate::fixtures::exchange::ATTEMPT;
use crate::fixtures::recipes;

const LEASE_SECONDS: u32 = 3600;

fn server(lan: &Lan) -> Node<'_> {
    let host = Node::with_package(&lan.host1);
    host.start_docker();
    host.ok("trunkline setup");
    host
}

/// Opens both sites of the reverse proxy's recipe through Caddy, before and after `down` and `up`.
fn proxy_recipe_works(lan: &Lan) {
    let host = server(lan);
    recipes::import_images(&host.machine);
    host.ok(CADDY_IMAGE);
    let laptop = Node::with_mdns(&lan.laptop);

    let mut addresses = Vec::new();
    for _ in 0..2 {
        compose_up(&host, "web", "examples/compose/reverse-proxy.yaml");
        for (url, page) in [("http://whoami.local", "app\n"), ("http://notes.local", "memos\n")] {
            until_eq(url, &page, || laptop.shell(&format!("curl -m 5 {url}")).stdout);
        }
        addresses.push(lan_address(&host, "web", "proxy"));
        host.ok("docker compose -p web -f web.yaml down");
    }
    assert_eq!(addresses[0], addresses[1]);
}

#[test]
fn caddy_serves_both_sites_behind_dnsmasq() {
    proxy_recipe_works(&Lan::new().unwrap());
}

#[test]
fn caddy_serves_both_sites_behind_isc_dhcpd() {
    proxy_recipe_works(&Lan::with_dhcp(|router| DhcpServer::isc(router, LEASE_SECONDS)).unwrap());
}

#[test]
fn caddy_serves_both_sites_behind_udhcpd() {
    proxy_recipe_works(&Lan::with_dhcp(|router| DhcpServer::udhcpd(router, LEASE_SECONDS)).unwrap());
}

#[test]
fn caddy_serves_both_sites_behind_kea() {
    const SUBNETS: &str = r#"[{ "id": 1, "subnet": "192.168.1.0/24", "pools": [{ "pool": "192.168.1.128/26" }],
        "option-data": [{ "name": "routers", "data": "192.168.1.1" }] }]"#;
    proxy_recipe_works(&Lan::with_dhcp(|router| DhcpServer::kea(router, LEASE_SECONDS, SUBNETS)).unwrap());
}

/// The project's name sorts before `lan`, so its bridge has the default route.
#[test]
fn service_beside_a_bridge_wakes_a_computer_and_answers_a_phone() {
    let lan = Lan::new().unwrap();
    let host = server(&lan);
    let service = "hub: { image: busybox, command: sleep 600, networks: [lan, default] }";
    host.write("compose.yaml", &format!("services: {{ {service} }}\nnetworks: {{ lan: {{ external: true }} }}"));
    host.ok("docker compose -p home up -d");

    let laptop = Sandbox::open(&lan.laptop.path()).unwrap();
    let [computer, phone] = ["0.0.0.0:9", "[::]:0"].map(|at| laptop.enter(|| UdpSocket::bind(at)).unwrap().unwrap());
    for socket in [&computer, &phone] {
        socket.set_read_timeout(Some(ATTEMPT)).unwrap();
    }
    let mut buffer = [0; 1500];

    let wake = "socket(S, AF_INET, SOCK_DGRAM, 0); setsockopt(S, SOL_SOCKET, SO_BROADCAST, 1); \
                send(S, 1, 0, pack_sockaddr_in(9, INADDR_BROADCAST)) or die";
    let pid = host.ok("docker inspect -f '{{.State.Pid}}' home-hub-1");
    until!({
        host.ok(&format!("nsenter -n -t {pid} perl -MSocket -e '{wake}'"));
        computer.recv(&mut buffer).is_ok()
    });

    // Android asks over IPv6 first, although this LAN has no prefix.
    let query = dns_core::mdns::one_shot_query("hub", false).unwrap();
    until_eq("the address of hub.local", &Some(lan_address(&host, "home", "hub")), || {
        phone.send_to(&query, SocketAddrV6::new(GROUP_IPV6, PORT, 0, 0)).ok()?;
        let length = phone.recv(&mut buffer).ok()?;
        dns_core::answered_addresses(&buffer[..length]).first().map(ToString::to_string)
    });
}

#[test]
fn podman_container_routes_only_with_net_admin() {
    let lan = Lan::new().unwrap();
    let host = server(&lan);
    host.machine.import_busybox("podman").unwrap();
    let _ = lan.host1.sysctl("net/bridge/bridge-nf-call-iptables", "0");
    host.ok("podman network create --disable-dns --subnet 10.8.0.0/24 backend");
    host.ok("podman run -d --name db --network backend --ip 10.8.0.50 --cap-add NET_ADMIN busybox sleep 600");
    host.ok("podman exec db ip route add 192.168.1.0/24 via 10.8.0.51");
    lan.laptop.add_route("10.8.0.0/24", "192.168.1.51").unwrap();
    let reaches = |address| lan.laptop.run("ping", ["-c1", "-W2", address]).is_ok();

    for preparation in ["systemctl stop podman.socket podman.service", "systemctl start podman.socket"] {
        host.ok(preparation);
        for (capability, is_router) in [("NET_RAW", false), ("NET_ADMIN", true)] {
            host.ok(&format!(
                "podman run -d --name proxy --network lan:ip=192.168.1.51 --network backend:ip=10.8.0.51 \
                 --sysctl net.ipv4.ip_forward=1 --cap-add {capability} busybox sleep 600"
            ));
            until!(reaches("192.168.1.51"));
            until!(reaches("10.8.0.50") == is_router);
            host.ok("podman rm -f -t 0 proxy");
        }
    }
}
