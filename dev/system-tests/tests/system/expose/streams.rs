//! Tests that the long-lived and the large transfers of an old URL also pass the new one.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use testkit::{Host, Sandbox, until};

use super::{Container, HOST, Server, shell};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{ATTEMPT, tcp};

/// Both ends of a connection to port 80 of a container.
struct Stream {
    client: TcpStream,
    served: TcpStream,
}

impl Stream {
    fn open(client: &Sandbox, url: SocketAddr, container: &Container) -> Self {
        let listener = container.netns.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
        let client = client.enter(|| TcpStream::connect_timeout(&url, 30 * ATTEMPT)).unwrap().unwrap();
        client.set_read_timeout(Some(60 * ATTEMPT)).unwrap();
        Self { client, served: listener.accept().unwrap().0 }
    }

    #[track_caller]
    fn download(&mut self) {
        self.served.write_all(&[1; 8000]).unwrap();
        self.client.read_exact(&mut [0; 8000]).unwrap();
    }
}

#[test]
fn streams_survive_while_the_host_has_no_address() {
    let lan = DualStackLan::new();
    let mut server = Server::start(&lan, "macvlan");
    let web = server.run("web", "-p 8096:80");
    let bound = server.run("bound", &format!("-p {HOST}:8097:80"));
    let dashboard = server.run("dashboard", "");
    server.node.ok("expose --all");

    let mut streams = Vec::new();
    for (name, container) in [("web", &web), ("bound", &bound)] {
        for client in [&server.laptop, &dashboard.netns] {
            streams.push(Stream::open(client, SocketAddr::new(server.resolve(name), 80), container));
        }
    }

    let url = SocketAddr::new(server.resolve("web"), 80);
    for restarts_daemon in [false, true] {
        shell(&lan.host, &format!("ip address del {HOST}/24 dev eth0"));
        if restarts_daemon {
            server.node.daemon.restart().unwrap();
        }
        until!(server.node.daemon.cli(["check"]).unwrap().stdout.contains("no IPv4 address"));
        assert_eq!(tcp(&server.laptop, url, &web.netns, 80), None);
        assert!(!server.node.ok("expose").contains("pending"));

        shell(&lan.host, &format!("ip address add {HOST}/24 dev eth0"));
        for stream in &mut streams {
            stream.download();
        }
    }
}

#[test]
fn download_passes_a_vpn_container_with_a_small_mtu() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", "-p 8096:80");
    let vpn = server.run("vpn", "--sysctl net.ipv4.ip_forward=1");
    server.node.ok("expose web");

    let phone = Host::new("phone").unwrap();
    lan.host.wire("tunnel", &phone, "eth0").unwrap();
    shell(&lan.host, &format!("ip link set tunnel netns {}", vpn.pid));
    server.shell(
        &vpn,
        "ip link set tunnel up; ip address add 10.8.0.1/24 dev tunnel
        ip route replace 10.8.0.0/24 dev tunnel mtu lock 1200
        nft 'table ip vpn { chain c { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'",
    );
    phone.add_address("eth0", "10.8.0.2/24").unwrap();
    phone.add_route("0.0.0.0/0", "10.8.0.1").unwrap();

    let url = SocketAddr::new(server.resolve("web"), 80);
    Stream::open(&Sandbox::open(&phone.path()).unwrap(), url, &web).download();
}
