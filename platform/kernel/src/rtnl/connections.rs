//! Finds the open connections of a namespace, and who opened them.
//!
//! Connection tracking knows the direction and the ports before translation, but it runs only in a namespace whose
//! rules need it. The TCP sockets supply the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use model::PortProtocol;

use super::conntrack;
use crate::sys::netlink;
use crate::{Connection, Error};

/// The states of include/net/tcp_states.h, as procfs prints them.
const LISTEN: &str = "0A";
/// ESTABLISHED, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT and LAST_ACK, in which data can still be on its way.
const OPEN: [&str; 5] = ["01", "04", "05", "08", "09"];

/// The lowest port that common systems choose for a client.
const FIRST_EPHEMERAL_PORT: u16 = 32768;

#[derive(Default)]
struct Sockets {
    listening: BTreeSet<SocketAddr>,
    /// The local and the remote address of each connection.
    connected: BTreeSet<(SocketAddr, SocketAddr)>,
}

/// Lists the connections of the calling thread's namespace, except for those on loopback addresses.
pub(super) fn list() -> Result<Vec<Connection>, Error> {
    let sockets = read_sockets().map_err(|error| Error::io("list TCP sockets", &error))?;
    let flows = conntrack::list_open().map_err(|error| error.with_op("list connection tracking entries"))?;

    let mut directions = BTreeMap::new();
    for &(own, peer) in &sockets.connected {
        directions.insert((PortProtocol::Tcp, own, peer), sockets.was_accepted(own, peer));
    }
    for flow in flows {
        let Some(protocol) = flow.protocol else { continue };
        // A forwarded connection is inbound on one side, and outbound on the other.
        for (tuple, is_inbound) in [(flow.original, true), (flow.reply, false)] {
            let is_sent =
                protocol == PortProtocol::Tcp && sockets.connected.contains(&(tuple.source, tuple.destination));
            if !is_sent {
                directions.insert((protocol, tuple.destination, tuple.source), is_inbound);
            }
        }
    }

    let mut connections = Vec::new();
    for ((protocol, own, peer), is_inbound) in directions {
        if !peer.ip().is_loopback() {
            connections.push(Connection { protocol, own, peer, is_inbound });
        }
    }
    Ok(connections)
}

impl Sockets {
    /// Returns whether a connection came from a listener. If that has been closed, only the ports give a hint.
    fn was_accepted(&self, own: SocketAddr, peer: SocketAddr) -> bool {
        let addresses: [IpAddr; 3] = [own.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        addresses.into_iter().any(|address| self.listening.contains(&SocketAddr::new(address, own.port())))
            || (own.port() < FIRST_EPHEMERAL_PORT && peer.port() >= FIRST_EPHEMERAL_PORT)
    }
}

fn read_sockets() -> io::Result<Sockets> {
    let mut sockets = Sockets::default();
    for name in ["tcp", "tcp6"] {
        let file = match File::open(format!("/proc/thread-self/net/{name}")) {
            // The kernel has no IPv6.
            Err(error) if name == "tcp6" && error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };

        for line in BufReader::new(file).lines() {
            let line = line?;
            let Some((own, peer, state)) = parse_line(&line) else { continue };
            if state == LISTEN {
                sockets.listening.insert(own);
            } else if OPEN.contains(&state) {
                sockets.connected.insert((own, peer));
            }
        }
    }
    Ok(sockets)
}

/// Returns a socket's local address, remote address and state.
fn parse_line(line: &str) -> Option<(SocketAddr, SocketAddr, &str)> {
    // A dual-stack socket shows IPv4 addresses as mapped ones.
    let on_wire = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let mut fields = line.split_whitespace().skip(1);
    let own = parse_proc_socket(fields.next()?)?;
    let peer = parse_proc_socket(fields.next()?)?;
    Some((on_wire(own), on_wire(peer), fields.next()?))
}

/// Parses `ADDRESS:PORT` as in /proc/net/tcp, where an address is native-endian 32-bit words in hexadecimal.
pub fn parse_proc_socket(field: &str) -> Option<SocketAddr> {
    let (address, port) = field.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let digits = address.get(start..start + 8)?;
        let word = u32::from_str_radix(digits, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    Some(SocketAddr::new(netlink::address(&bytes)?, port))
}
