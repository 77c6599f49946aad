//! Reads the settings of the host's resolver, and recognizes the host's addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use dns_core::upstream::PORT;
use model::ResolvConf;
use rustix::net::netdevice::name_to_index;

/// The settings of the host's resolver, with glibc's defaults and limits (resolv.conf(5)).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HostResolver {
    pub(crate) servers: Vec<SocketAddr>,
    /// The timeout for one attempt.
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    /// Whether the host uses only TCP (`use-vc`).
    pub(crate) tcp: bool,
}

impl HostResolver {
    /// Reads the current settings. Like glibc, the server checks them for every query, which takes microseconds.
    pub(crate) fn read() -> Self {
        Self::new(&ResolvConf::parse(&std::fs::read(ResolvConf::PATH).unwrap_or_default()))
    }

    pub(crate) fn new(config: &ResolvConf) -> Self {
        let mut servers: Vec<SocketAddr> = config.addresses().filter_map(socket_address).collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }

        Self {
            servers,
            timeout: Duration::from_secs(config.number("timeout").unwrap_or(5).clamp(1, 30).into()),
            attempts: config.number("attempts").unwrap_or(2).clamp(1, 5),
            tcp: config.options.iter().any(|option| option == "use-vc"),
        }
    }
}

/// Returns whether `address` is one of the host's. No packet is sent.
///
/// With `ip_nonlocal_bind`, any address can be bound. IPv4 still refuses to route from a foreign one, and IPv6 chooses
/// the destination as the source only if the host has it (RFC 6724 section 5).
pub(crate) fn has_address(address: IpAddr) -> bool {
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let Ok(socket) = UdpSocket::bind((source, 0)) else { return false };
    socket.connect((address, PORT)).is_ok() && socket.local_addr().is_ok_and(|local| local.ip() == address)
}

/// Resolves the zone ID of a link-local server (RFC 4007 section 11). Returns `None` if its interface does not exist.
fn socket_address((address, zone): (IpAddr, Option<&str>)) -> Option<SocketAddr> {
    let IpAddr::V6(address) = address else { return Some((address, PORT).into()) };
    let Some(zone) = zone else { return Some((address, PORT).into()) };

    let index = name_to_index(UnixDatagram::unbound().ok()?, zone).ok().or_else(|| zone.parse().ok())?;
    Some(SocketAddrV6::new(address, PORT, 0, index).into())
}
