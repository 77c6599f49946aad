//! A container, reduced to a network namespace with a UDP socket.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;

use api::{Client, ClientError, call};
use model::request::{ConnectRequest, DisconnectRequest, EndpointSpec, Target};
use testkit::{Sandbox, until};

const PORT: u16 = 9000;

/// A per-interface sysctl that the kernel ignores. It reverts to 0 if the interface is deleted and recreated.
const MARKER: &str = "/proc/sys/net/ipv4/conf/eth0/tag";

pub(super) struct Container {
    pub(super) sandbox: Sandbox,
    pub(super) network: &'static str,
    /// The address that the daemon last acknowledged.
    pub(super) address: Option<IpAddr>,
    daemon_socket: PathBuf,
    udp: UdpSocket,
}

impl Container {
    pub(super) fn new(daemon_socket: PathBuf, network: &'static str) -> Self {
        let sandbox = Sandbox::new().unwrap();
        let udp = sandbox.enter(|| UdpSocket::bind(("0.0.0.0", PORT))).unwrap().unwrap();
        udp.set_nonblocking(true).unwrap();
        Self { sandbox, network, address: None, daemon_socket, udp }
    }

    pub(super) fn attach(&mut self, endpoint: EndpointSpec) -> Result<(), ClientError> {
        let request = ConnectRequest { target: Target::Path(self.sandbox.path()), endpoint, define: None };
        let attached = Client::connect(&self.daemon_socket)?.send(&call::connect(self.network, &request))?;
        self.address = Some(attached.addresses[0].addr());
        self.sandbox.enter(|| fs::write(MARKER, "1")).unwrap().expect("an attached container has no interface");
        Ok(())
    }

    /// Retries, as a runtime does, until the daemon confirms that the endpoint is gone.
    pub(super) fn detach(&mut self) {
        self.address = None;
        let request = call::disconnect(self.network, &DisconnectRequest::from(Target::Path(self.sandbox.path())));
        until!(match Client::connect(&self.daemon_socket).and_then(|mut client| client.send(&request)) {
            Ok(_) => true,
            Err(error) => error.status() == Some(404),
        });
    }

    /// Asserts that the container still has the interface and address that it was given.
    pub(super) fn assert_intact(&self) {
        let address = self.address.unwrap();
        let marker = self.sandbox.enter(|| fs::read_to_string(MARKER).unwrap_or_default()).unwrap();
        assert_eq!(marker.trim(), "1", "the interface with {address} was deleted");
        let bound = self.sandbox.enter(|| UdpSocket::bind((address, 0))).unwrap();
        assert!(bound.is_ok(), "a running container lost {address}");
    }

    /// Returns the names of all interfaces except loopback.
    pub(super) fn links(&self) -> Vec<String> {
        self.sandbox.link_names().unwrap().into_iter().filter(|name| name != "lo").collect()
    }

    /// Sends a datagram to `other`, and returns whether it or an earlier one has arrived.
    pub(super) fn reaches(&self, other: &Self) -> bool {
        let _ = self.udp.send_to(b"hello", (other.address.unwrap(), PORT));
        let mut received = std::iter::from_fn(|| other.udp.recv_from(&mut [0; 16]).ok());
        received.any(|(_, source)| Some(source.ip()) == self.address)
    }

    /// Runs `ip` in the container and asserts success.
    pub(super) fn ip(&self, line: &str) {
        let status = self.sandbox.enter(|| testkit::command("ip").args(line.split(' ')).status()).unwrap().unwrap();
        assert!(status.success(), "ip {line}");
    }
}
