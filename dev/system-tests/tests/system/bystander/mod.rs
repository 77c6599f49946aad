//! Tests that the README's networks do no harm to a host with a real DHCP client, or to its other containers.

mod traffic;

use std::path::{Path, PathBuf};
use std::time::Duration;

use testkit::{DhcpClient, DhcpServer, Host, Machine, Port, Switch, until};

use self::traffic::Client;
use crate::fixtures::mdns::{self, Avahi};

const ROUTER: &str = "192.168.1.1";
const DOCKER_RESOLVER: &str = "127.0.0.11";
const PUBLIC_NAME: &str = "www.example.com";
/// Long enough for dhcpcd to give up on an interface, and to assign it a link-local address instead.
const IDLE_TIME: Duration = Duration::from_secs(12);

/// The Compose file from the guide to `trunkline setup`, with an image that the tests have.
const COMPOSE_FILE: &str = "
services:
  web: { image: busybox, command: httpd -f -p 8096, init: true, networks: [lan], ports: ['80:8096'] }
networks: { lan: { external: true } }";

/// Adds the README's LAN and overlay, a plain bridge, and the other kinds of host access.
const CONTAINERS: &str = "set -e
    trunkline setup
    docker compose -p readme -f /root/compose.yaml up -d --scale web=2
    docker network create -d trunkline-overlay --ipam-driver trunkline app
    docker run -d --name db --network app busybox sleep 3600
    docker network create plain
    docker run -d --name bystander --network plain busybox sleep 3600
    docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 -o host_access=true \
        --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.248/30 fixed
    trunkline network create -d overlay --subnet 10.9.0.0/24 -o host_access=true reached";

fn start_containers(machine: &Machine<'_>) {
    let package = std::env::var("TRUNKLINE_DEB").expect("run `cargo xtask test`");
    machine.put(Path::new(&package), "/root/trunkline.deb").unwrap();
    machine.ok("dpkg -i /root/trunkline.deb && systemctl start docker").unwrap();
    machine.import_busybox("docker").unwrap();

    std::fs::write(machine.host_path("/root/compose.yaml"), COMPOSE_FILE).unwrap();
    machine.ok(CONTAINERS).unwrap();
}

/// Starts a container that wants the host's `.local` name, and one of its own.
fn start_namesake(machine: &Machine<'_>) {
    machine.ok("trunkline network update -o mdns=true fixed").unwrap();
    machine.ok("docker run -d --name namesake --hostname host1 --network fixed busybox sleep 3600").unwrap();
}

fn namespace_of(machine: &Machine<'_>, container: &str) -> PathBuf {
    let pid = machine.ok(&format!("docker inspect -f '{{{{.State.Pid}}}}' {container}")).unwrap();
    machine.host_path(&format!("/proc/{pid}/ns/net"))
}

/// Returns the host's address, the routes that a DHCP client could add, and the router's leases for its name.
fn identity(machine: &Machine<'_>, dhcp: &DhcpServer) -> (String, String, Vec<String>) {
    let address = machine.ok("ip -4 -o address show eth0 | awk -F'[ /]+' '{print $4}'").unwrap();
    let routes = machine.ok("ip route | grep -E '^(default|169.254|192.168.1.0/)|dev eth0'").unwrap();

    let leases = dhcp.leases();
    let named = leases.lines().filter(|lease| lease.contains(" host1 "));
    let without_expiry = named.map(|lease| lease.split_once(' ').unwrap().1.to_owned());
    (address, routes, without_expiry.collect())
}

fn host_is_unharmed(dhcp_client: DhcpClient) {
    let switch = Switch::plain().unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let dhcp = DhcpServer::dnsmasq_with_names(&router, "192.168.1.100,192.168.1.199").unwrap();
    let host = Host::new("host1").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();

    let machine = Machine::boot(&host).unwrap();
    machine.install_current_compose().unwrap();
    machine.ok(&format!("echo nameserver {ROUTER} >/etc/resolv.conf")).unwrap();
    dhcp_client.start(&machine).unwrap();
    until!(dhcp.leases().contains(" host1 "));
    let before = identity(&machine, &dhcp);
    let avahi = Avahi::start(&host.path(), "host1");
    start_containers(&machine);
    start_namesake(&machine);

    let on_router = traffic::serve(&router, ROUTER);
    let on_host = traffic::serve(&host, &before.0);
    let mut clients = vec![Client {
        namespace: machine.host_path("/proc/1/ns/net"),
        resolver: ROUTER,
        names: &[PUBLIC_NAME],
        server: on_router,
    }];
    for (container, names, server) in [
        ("bystander", &[PUBLIC_NAME, "bystander"], on_router),
        ("readme-web-1", &[PUBLIC_NAME, "web"], on_host),
        ("readme-web-2", &[PUBLIC_NAME, "web"], on_host),
        ("db", &[PUBLIC_NAME, "db"], on_router),
    ] {
        clients.push(Client { namespace: namespace_of(&machine, container), resolver: DOCKER_RESOLVER, names, server });
    }
    assert_eq!(traffic::run(&clients), vec![Ok(()); clients.len()]);

    // A restart audits everything, which an idle daemon takes minutes to do.
    let new_messages = "journalctl --sync; journalctl -u trunkline -o cat --cursor-file /run/cursor";
    machine.ok(new_messages).unwrap();
    std::thread::sleep(IDLE_TIME);
    machine.ok("trunkline check && systemctl restart trunkline").unwrap();
    let log = machine.ok(new_messages).unwrap();
    for word in ["repair", "orphan", "missing"] {
        assert!(!log.contains(word), "{log}");
    }

    until!(avahi.resolve("IPV4", "namesake.local").is_some());
    until!(mdns::ask(&router, ROUTER, "host1") == [before.0.parse::<std::net::IpAddr>().unwrap()]);
    avahi.assert_undisturbed();

    assert_eq!(identity(&machine, &dhcp), before);
    assert_eq!(dhcp.leases().lines().count(), 3, "only the host and two containers have leases: {}", dhcp.leases());
}

#[test]
fn dhcpcd_on_all_interfaces() {
    host_is_unharmed(DhcpClient::Dhcpcd);
}

mod extended {
    use super::{DhcpClient, host_is_unharmed};

    #[test]
    fn dhcpcd_on_one_interface() {
        host_is_unharmed(DhcpClient::DhcpcdOnEth0);
    }

    #[test]
    fn network_manager() {
        host_is_unharmed(DhcpClient::NetworkManager);
    }

    #[test]
    fn systemd_networkd() {
        host_is_unharmed(DhcpClient::Networkd);
    }
}
