//! Tests the traffic of the services that `trunkline expose` has given an address.
//!
//! `docs::expose` runs it under Compose and Podman, and `lifecycle::home` through updates and reboots.

mod access;
mod advice;
mod cluster_status;
mod host;
mod identity;
mod kept;
mod lifetime;
mod metrics;
mod pages;
mod siblings;
mod status;
mod streams;
mod vpn;

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use testkit::{DnsServer, Host, Sandbox, TestDaemon, until, until_eq, wait_for};

use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{self, ATTEMPT, tcp, udp};
use crate::fixtures::{mdns, recipes};

const HOST: &str = "192.168.1.10";
const LAPTOP: &str = "192.168.1.20";
const VISITOR: &str = "198.51.100.7";

const PORTS: &str = "-p 18096:8096 -p 17000:7000/udp -p 127.0.0.1:5000:5000";

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

/// Prints everything about a namespace that exposing a service could change.
const DESCRIBE: &str = "ip -br link; ip -4 route show table all; ip rule; ip -6 rule; nft list tables";

/// Creates the network that `trunkline setup` would.
fn create_lan(daemon: &TestDaemon<'_>, driver: &str) {
    let access = driver == "macvlan";
    let options = format!("-o parent=eth0 -o dhcp=true -o accept_ra=true -o mdns=true -o host_access={access}");
    daemon.ok(format!("network create -d {driver} {options} lan").split(' ')).unwrap();
}

#[track_caller]
fn shell(host: &Host, script: &str) -> String {
    host.run("sh", ["-ec", script]).unwrap().stdout
}

/// A host with Docker and the network `lan`, and its clients.
struct Server<'h> {
    lan: &'h DualStackLan,
    node: DockerHost<'h>,
    laptop: Sandbox,
    visitor: Sandbox,
    _dns: DnsServer<'h>,
}

/// A running container.
struct Container {
    pid: String,
    netns: Sandbox,
}

impl<'h> Server<'h> {
    fn start(lan: &'h DualStackLan, driver: &str) -> Self {
        let node = DockerHost::start(&lan.host);
        let dns = DnsServer::start(&node.daemon, &[]).unwrap();
        create_lan(&node.daemon, driver);
        let [laptop, visitor] = [&lan.laptop, &lan.visitor].map(|host| Sandbox::open(&host.path()).unwrap());
        Self { lan, node, laptop, visitor, _dns: dns }
    }

    fn run(&self, name: &str, flags: &str) -> Container {
        self.node.start_container(flags, name);
        self.container(name)
    }

    /// Starts a container that serves its name on `port`.
    fn serve(&self, name: &str, flags: &str, port: u16) {
        let line = format!("run -d --name {name} {flags} busybox sh -c");
        let output = self.node.dockerd.docker(line.split(' ').chain([recipes::serve(port, name).as_str()])).unwrap();
        assert!(output.success(), "{output}");
    }

    fn add_lan_to_docker(&self) {
        self.node.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o network=lan lan");
    }

    fn container(&self, name: &str) -> Container {
        let pid = self.node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}"));
        Container { netns: exchange::namespace(&pid), pid }
    }

    /// Runs a script with the host's programs on the container's network.
    fn shell(&self, container: &Container, script: &str) -> String {
        self.lan.host.run("nsenter", ["-n", "-t", &container.pid, "sh", "-ec", script]).unwrap().stdout
    }

    /// Returns the report of `trunkline explain`, whatever its verdict.
    fn explain(&self, path: &str) -> serde_json::Value {
        let output = self.node.daemon.cli(format!("explain --format json {path}").split(' ')).unwrap();
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"))
    }

    /// Waits until the laptop finds `NAME.local`.
    fn resolve(&self, name: &str) -> IpAddr {
        wait_for(&format!("{name}.local"), || mdns::ask(&self.lan.laptop, LAPTOP, name).pop())
    }
}

/// Exposes a running container on a network with `driver`, and undoes that.
pub(crate) fn only_published_ports_open_and_nothing_else_changes(driver: &str) {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, driver);
    let web = server.run("web", PORTS);
    server.run("database", "");
    let container = server.shell(&web, DESCRIBE);
    let host = shell(&lan.host, DESCRIBE);
    let host_addresses = shell(&lan.host, "ip -4 -o address");

    let planned = server.node.ok("expose --all --dry-run");
    for part in ["opens 80, 8096, 18096, 7000/udp, 17000/udp", "1 container without", "would take 1 DHCP lease"] {
        assert!(planned.contains(part), "{planned}");
    }
    assert_eq!(shell(&lan.host, DESCRIBE), host);

    assert!(server.node.ok("expose --all").contains("http://web.local"));
    let address = server.resolve("web");
    assert_ports(&server, &web, address, driver);
    assert_eq!(server.shell(&web, DESCRIBE), container);
    assert_eq!(shell(&lan.host, "ip -4 -o address"), host_addresses);

    let repeated = server.node.ok("expose --all");
    assert!(repeated.contains("no new DHCP lease"), "{repeated}");
    assert!(!repeated.contains("--undo"), "{repeated}");

    server.node.ok("expose --undo web");
    until_eq("the host's network", &host, || shell(&lan.host, DESCRIBE));
    until!(!lan.dhcp.leases().contains(&format!(" {address} ")));
    server.node.check();
}

fn assert_ports(server: &Server<'_>, web: &Container, address: IpAddr, driver: &str) {
    let own = |port| SocketAddr::new(address, port);
    let host = Sandbox::open(&server.lan.host.path()).unwrap();
    for (client, source) in [(&server.laptop, LAPTOP), (&server.visitor, VISITOR), (&host, HOST)] {
        let source = Some(at(source, 0).ip());
        for port in [80, 8096, 18096] {
            until_eq(&format!("the client of TCP port {port}"), &source, || tcp(client, own(port), &web.netns, 8096));
        }
        for port in [7000, 17000] {
            until_eq(&format!("the client of UDP port {port}"), &source, || udp(client, own(port), &web.netns, 7000));
        }
        for port in [5000, 7000, 9999] {
            assert_eq!(tcp(client, own(port), &web.netns, port), None, "{} is open", own(port));
        }
        assert_eq!(udp(client, own(8096), &web.netns, 8096), None);
        assert_eq!(tcp(client, own(22), &host, 22), None);
    }
    until!(server.lan.laptop.run("ping", ["-c1", "-W1", &address.to_string()]).is_ok());

    // The namespace routes for nobody. With ipvlan, it has the host's MAC address, so the host itself gets the frame.
    if driver == "macvlan" {
        shell(&server.lan.laptop, &format!("ip route add {HOST} via {address}"));
        assert_eq!(tcp(&server.laptop, at(HOST, 22), &host, 22), None);
        shell(&server.lan.laptop, &format!("ip route del {HOST}"));
    }

    // The namespace has no IPv6.
    let namespace = server.node.daemon.run_dir().join("netns/expose");
    assert_eq!(
        shell(&server.lan.host, &format!("nsenter --net={} ip -6 -o address show url0", namespace.display())),
        ""
    );

    // Next.js listens only on the address of the container's hostname.
    let bridge = server.node.inside("web", "hostname -i");
    let _listener = web.netns.enter(|| TcpListener::bind(at(bridge.trim(), 8096))).unwrap().unwrap();
    until!(server.laptop.enter(|| TcpStream::connect_timeout(&own(80), ATTEMPT)).unwrap().is_ok());
    until!(server.node.daemon.cli(["check", "-v"]).unwrap().stdout.contains("service (1)"));
}

#[test]
fn only_published_ports_open_and_nothing_else_changes_with_macvlan() {
    only_published_ports_open_and_nothing_else_changes("macvlan");
}
