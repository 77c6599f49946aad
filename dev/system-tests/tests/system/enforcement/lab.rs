//! A cluster with a dual-stack overlay of two subnets, and the means to send traffic through it.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use testkit::{Host, until, wait_for};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed;

/// The UDP port of an [`Inbox`].
pub(crate) const PORT: u16 = 5000;

const SUBNETS: &str = "--subnet 10.9.0.0/24 --subnet 10.8.0.0/24 --subnet fd09::/64 --subnet fd08::/64";

pub(crate) struct Lab<'h> {
    cluster: Cluster<'h>,
    pub(crate) underlay: &'h Underlay,
}

impl<'h> Deref for Lab<'h> {
    type Target = Cluster<'h>;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}

impl DerefMut for Lab<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.cluster
    }
}

impl Lab<'_> {
    /// Runs `test` on a cluster that has the overlay `net`, created with `flags`.
    pub(crate) fn run(hosts: usize, flags: &str, test: impl FnOnce(&mut Lab<'_>)) {
        let underlay = Underlay::new(hosts);
        let etcd = underlay.etcd(1);
        let cluster = Cluster::start(&underlay, &etcd);
        cluster.ok(0, &format!("network create -d overlay {SUBNETS} {flags} net"));
        for host in 1..hosts {
            cluster.wait_for_network(host, "net");
        }
        test(&mut Lab { cluster, underlay: &underlay });
    }

    /// Works like [`Self::run`] on a single host with the embedded store.
    pub(crate) fn run_standalone(flags: &str, test: impl FnOnce(&mut Lab<'_>)) {
        let underlay = Underlay::new(1);
        let cluster = managed::standalone(&underlay, &["--advertise", "eth0"]);
        cluster.ok(0, &format!("network create -d overlay {SUBNETS} {flags} net"));
        test(&mut Lab { cluster, underlay: &underlay });
    }

    /// Creates a container with the label app=`name` and the addresses 10.`subnet`.0.`last` and fd0`subnet`::`last`.
    pub(crate) fn container(&self, host: usize, name: &str, address: (u8, u8)) -> Host {
        let container = Host::new(name).unwrap();
        self.connect(host, &container, address, "");
        container
    }

    pub(super) fn connect(&self, host: usize, container: &Host, (subnet, last): (u8, u8), flags: &str) {
        let flags = format!(
            "-l app={0} --alias {0} --ip 10.{subnet}.0.{last} --ip6 fd0{subnet}::{last} {flags}",
            container.name()
        );
        self.ok(host, &format!("network connect {flags} net {}", container.path().display()));
    }

    pub(super) fn disconnect(&self, host: usize, container: &Host) {
        self.ok(host, &format!("network disconnect net {}", container.path().display()));
    }

    /// Creates or replaces the policy `name` for the container `name`, and waits until it is in force. `spec` has the
    /// other fields in YAML's flow style.
    pub(crate) fn apply(&self, name: &str, spec: &str) {
        self.apply_policy(name, &format!("containerSelector: {{matchLabels: {{app: {name}}}}}, {spec}"));
    }

    pub(super) fn apply_policy(&self, name: &str, spec: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let policy =
            format!("apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: {{{spec}}}");
        std::fs::write(&file, policy).unwrap();
        self.ok(0, &format!("policy apply -f {}", file.path().display()));
    }

    /// Returns the number of ports on a host's overlay that filter what their container receives.
    pub(crate) fn isolated_ports(&self, host: usize) -> usize {
        let list = "sh -c 'ip -o link | grep -o veth[0-9]* | xargs -I% tc filter show dev % egress'";
        self.inside(host, "net", list).stdout.matches("direct-action").count()
    }
}

/// Returns a peer list that contains the container `name`.
pub(super) fn named(name: &str) -> String {
    format!("[{{containerSelector: {{matchLabels: {{app: {name}}}}}}}]")
}

pub(super) fn ip(host: &Host, arguments: &str) -> String {
    host.run("ip", arguments.split_whitespace()).unwrap().stdout
}

/// Returns the first address of `link` that `ip address show FILTER` lists.
pub(super) fn address_of(host: &Host, link: &str, filter: &str) -> IpAddr {
    let listed = || ip(host, &format!("-br address show dev {link} {filter}"));
    let parse = |word: &str| word.split_once('/')?.0.parse().ok();
    wait_for("the interface has an address", || listed().split_whitespace().find_map(parse))
}

/// Sends a datagram from a new socket, and ignores errors, which a local firewall can cause.
pub(super) fn send(from: &Host, to: SocketAddr, payload: &[u8]) {
    let socket = from.enter(|| UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })).unwrap().unwrap();
    socket.set_broadcast(true).unwrap();
    let _ = socket.send_to(payload, to);
}

pub(super) fn at(address: &str) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), PORT)
}

/// A socket for IPv4 and IPv6 datagrams that contain a name.
pub(super) struct Inbox(pub(super) UdpSocket);

impl Inbox {
    pub(super) fn new(host: &Host) -> Self {
        let socket = host.enter(|| UdpSocket::bind(("::", PORT))).unwrap().unwrap();
        socket.set_nonblocking(true).unwrap();
        Self(socket)
    }

    /// Returns the names that have arrived since the last call.
    pub(super) fn take(&self) -> Vec<String> {
        let mut buffer = [0; 128];
        let next =
            || self.0.recv(&mut buffer).ok().map(|length| String::from_utf8_lossy(&buffer[..length]).trim().into());
        std::iter::from_fn(next).collect()
    }

    /// Repeats `send` until `name` arrives, and returns the other names that have arrived.
    pub(super) fn wait_for(&self, name: &str, send: impl Fn()) -> Vec<String> {
        let mut names = Vec::new();
        testkit::until(&format!("a datagram arrives: {name}"), || {
            send();
            names.extend(self.take());
            names.iter().any(|arrived| arrived == name)
        });
        names.retain(|arrived| arrived != name);
        names
    }

    /// Waits for a datagram from `from`, and returns the other names that have arrived.
    pub(super) fn expect(&self, from: &Host, address: &str) -> Vec<String> {
        self.wait_for(from.name(), || send(from, at(address), from.name().as_bytes()))
    }
}

/// Both ends of a TCP connection.
pub(super) struct Connection {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
}

impl Connection {
    pub(super) fn open(client: &Host, server: &Host, address: &str, port: u16) -> Self {
        let address = SocketAddr::new(address.parse().unwrap(), port);
        let listener = server.enter(|| TcpListener::bind(address)).unwrap().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(5));
        let client = wait_for("the client connects", || client.enter(connect).unwrap().ok());
        let server = listener.accept().unwrap().0;
        for stream in &[&client, &server] {
            stream.set_nonblocking(true).unwrap();
        }
        Self { client, server }
    }

    /// Sends a byte in each direction, starting with the server, and waits for both.
    pub(super) fn exchange(&self) {
        for (mut from, to) in [(&self.server, &self.client), (&self.client, &self.server)] {
            from.write_all(b"x").unwrap();
            until!(has_received(to));
        }
    }
}

pub(super) fn has_received(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0; 1]) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => false,
        result => result.unwrap() == 1,
    }
}
