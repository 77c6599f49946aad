//! Tests the traffic of containers that `trunkline expose` has attached behind Docker's back.
//!
//! `docs::expose` runs it under Compose and Podman, and `lifecycle::home` through updates and reboots.

mod status;
mod vpn;

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use testkit::{DnsServer, Sandbox, until, until_eq, wait_for};

use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::{self, DualStackLan};
use crate::fixtures::exchange::{self, ATTEMPT, tcp, udp};
use crate::fixtures::mdns;

const HOST: &str = "192.168.1.10";
const LAPTOP: &str = "192.168.1.20";
const LAPTOP6: &str = "fd00:1::20";
const VISITOR: &str = "198.51.100.7";

const PORTS: &str = "-p 18096:8096 -p 17000:7000/udp -p 127.0.0.1:5000:5000";

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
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
        node.ok(&format!("network create -d {driver} -o parent=eth0 -o dhcp=true -o accept_ra=true -o mdns=true lan"));
        let [laptop, visitor] = [&lan.laptop, &lan.visitor].map(|host| Sandbox::open(&host.path()).unwrap());
        Self { lan, node, laptop, visitor, _dns: dns }
    }

    fn run(&self, name: &str, flags: &str) -> Container {
        self.node.start_container(flags, name);
        self.container(name)
    }

    fn container(&self, name: &str) -> Container {
        let pid = self.node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}"));
        Container { netns: exchange::namespace(&pid), pid }
    }

    /// Runs a script with the host's programs on the container's network.
    fn shell(&self, container: &Container, script: &str) -> String {
        self.lan.host.run("nsenter", ["-n", "-t", &container.pid, "sh", "-ec", script]).unwrap().stdout
    }

    /// Waits until the laptop finds `NAME.local`.
    fn resolve(&self, name: &str) -> IpAddr {
        wait_for(&format!("{name}.local"), || mdns::ask(&self.lan.laptop, LAPTOP, name).pop())
    }

    /// Waits for the container's addresses from DHCP, SLAAC and DHCPv6.
    fn addresses(&self, container: &Container) -> Vec<IpAddr> {
        wait_for("three addresses on the LAN", || {
            let mut addresses = dual_stack::addresses(&self.shell(container, "ip -o address"));
            addresses.retain(dual_stack::is_on_lan);
            (addresses.len() == 3).then_some(addresses)
        })
    }

    /// Asserts that no packet of a program that binds to the LAN's interface or to `address` reaches anyone.
    fn assert_silent(&self, container: &Container, address: IpAddr) {
        let targets = if address.is_ipv4() { [LAPTOP, VISITOR] } else { [LAPTOP6, "fd00:2::7"] };
        for (client, target) in [&self.laptop, &self.visitor].into_iter().zip(targets) {
            assert!(!leaks(container, address, client, target), "{address} reaches {target}");
        }
    }
}

/// Returns whether a datagram from the container's `address` or from its LAN interface arrives at `target`.
fn leaks(container: &Container, address: IpAddr, client: &Sandbox, target: &str) -> bool {
    let listener = client.enter(|| UdpSocket::bind(at(target, 0))).unwrap().unwrap();
    listener.set_read_timeout(Some(ATTEMPT)).unwrap();
    for device in [None, Some(b"lan0".as_slice())] {
        // Even the published port may only reply.
        let socket = container.netns.enter(|| UdpSocket::bind((address, 7000))).unwrap().unwrap();
        socket2::SockRef::from(&socket).bind_device(device).unwrap();
        let _ = socket.send_to(b"leak", listener.local_addr().unwrap());
    }
    listener.recv(&mut [0]).is_ok()
}

/// Exposes a running container on a network with `driver`, and follows it through a restart and an undo.
pub(crate) fn only_published_ports_open_and_only_replies_leave(driver: &str) {
    let lan = DualStackLan::new();
    let mut server = Server::start(&lan, driver);
    let web = server.run("web", PORTS);
    server.shell(&web, "echo 1 | tee /proc/sys/net/ipv4/conf/*/rp_filter");
    let describe = "ip -o link; ip -4 route show table all; ip rule; ip -6 rule; nft list tables";
    let untouched = server.shell(&web, describe);
    let inspected = server.node.docker("inspect web");

    assert!(server.node.ok("expose --all --dry-run").contains("would take 1 DHCP lease"));
    assert_eq!(server.shell(&web, describe), untouched);
    assert!(server.node.ok("expose --all").contains("http://web.local"));
    let address = server.resolve("web");
    assert_ports(&server, &web);
    assert_own_connections_unchanged(&server, &web);
    assert_eq!(server.node.docker("inspect web"), inspected);

    // The container starts without the daemon, which catches up.
    drop(web);
    server.node.daemon.kill9().unwrap();
    server.node.docker("rm -f web");
    let web = server.run("web", PORTS);
    let untouched = server.shell(&web, describe);
    server.node.daemon.launch().unwrap();
    until!(tcp(&server.laptop, SocketAddr::new(address, 80), &web.netns, 8096).is_some());

    server.node.ok("expose --undo web");
    assert_eq!(server.shell(&web, describe), untouched);
    until!(!lan.dhcp.leases().contains(&format!(" {address} ")));
    server.node.check();
}

fn assert_ports(server: &Server<'_>, web: &Container) {
    let Server { laptop, visitor, .. } = server;
    for address in server.addresses(web) {
        let own = |port| SocketAddr::new(address, port);
        let is_laptop = |seen: Option<IpAddr>| seen.is_some_and(|seen| lan_addresses(server).contains(&seen));
        for port in [80, 8096, 18096] {
            until(&format!("TCP reaches {}", own(port)), || is_laptop(tcp(laptop, own(port), &web.netns, 8096)));
        }
        for port in [7000, 17000] {
            until(&format!("UDP reaches {}", own(port)), || is_laptop(udp(laptop, own(port), &web.netns, 7000)));
        }
        for port in [5000, 7000, 9999] {
            assert_eq!(tcp(laptop, own(port), &web.netns, port), None, "{} is open", own(port));
        }
        assert_eq!(udp(laptop, own(8096), &web.netns, 8096), None);

        until!(server.lan.laptop.run("ping", ["-c1", "-W1", &address.to_string()]).is_ok());

        let expected = address.is_ipv4().then(|| at(VISITOR, 0).ip());
        until_eq("the visitor's address", &expected, || tcp(visitor, own(80), &web.netns, 8096));
        server.assert_silent(web, address);
    }

    // Next.js listens only on the address of the container's hostname.
    let bridge = server.node.inside("web", "hostname -i");
    let _listener = web.netns.enter(|| TcpListener::bind(at(bridge.trim(), 8096))).unwrap().unwrap();
    let url = SocketAddr::new(server.resolve("web"), 80);
    until!(laptop.enter(|| TcpStream::connect_timeout(&url, ATTEMPT)).unwrap().is_ok());
    until!(server.node.daemon.cli(["check", "-v"]).unwrap().stdout.contains("service (1)"));
}

/// Returns the laptop's addresses.
fn lan_addresses(server: &Server<'_>) -> Vec<IpAddr> {
    dual_stack::addresses(&server.lan.laptop.run("ip", ["-o", "address"]).unwrap().stdout)
}

fn assert_own_connections_unchanged(server: &Server<'_>, web: &Container) {
    let laptop = &server.laptop;
    until!(tcp(laptop, at(HOST, 18096), &web.netns, 8096).is_some());
    until!(udp(laptop, at(HOST, 17000), &web.netns, 7000).is_some());
    until_eq("the source address", &Some(at(HOST, 0).ip()), || tcp(&web.netns, at(LAPTOP, 80), laptop, 80));

    // getaddrinfo(3) prefers IPv6 if this succeeds.
    for target in [LAPTOP6, "2001:db8::1"] {
        let socket = web.netns.enter(|| UdpSocket::bind("[::]:0")).unwrap().unwrap();
        assert_eq!(socket.connect(at(target, 80)).unwrap_err().kind(), std::io::ErrorKind::NetworkUnreachable);
    }
}

#[test]
fn only_published_ports_open_and_only_replies_leave_with_macvlan() {
    only_published_ports_open_and_only_replies_leave("macvlan");
}
