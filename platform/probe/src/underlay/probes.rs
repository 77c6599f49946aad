//! Sends and receives probe packets.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::{io, thread};

use rustix::io::Errno;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, connect, ipproto, recv, socket_with};
use socket2::SockRef;

use crate::underlay::payload;
use crate::underlay::protocol::Nonce;

/// Size in bytes of a probe that fits any path, well below the IPv6 minimum MTU (RFC 8200 section 5).
pub const SMALL_PROBE_BYTES: u16 = 576;

/// Delay between sending probe packets and looking for them.
pub(crate) const PROBE_WAIT: Duration = Duration::from_millis(100);

/// Number of copies sent of each probe packet, to tolerate occasional loss.
const PROBE_COPIES: usize = 3;

/// Maximum number of packets read at a time, so that a flood of forged probes cannot block the caller.
const MAX_PACKETS_PER_READ: usize = 4096;

/// Size in bytes of the largest IP packet.
const MAX_PACKET_BYTES: usize = 65_536;

/// Whether probes may be fragmented on their way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fragmentation {
    /// As for real VXLAN packets, so a probe is lost only if they are.
    Allowed,
    /// With the DF bit, which measures the path MTU.
    Forbidden,
}

/// Sends probes of the given sizes. Skips those that cannot leave this host.
pub(crate) fn send(
    from: IpAddr,
    to: SocketAddr,
    nonce: Nonce,
    sizes: &[u16],
    fragmentation: Fragmentation,
) -> io::Result<()> {
    let any = if from.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0u16; 8]) };
    let socket = match UdpSocket::bind(SocketAddr::new(from, 0)) {
        // Behind one-to-one NAT, a router sets the source address.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => UdpSocket::bind(SocketAddr::new(any, 0))?,
        bound => bound?,
    };

    // `IP_PMTUDISC_PROBE` sets the DF bit and ignores the cached path MTU (ip(7)).
    let (ipv4, ipv6) = match fragmentation {
        Fragmentation::Allowed => (Ipv4PathMtuDiscovery::DONT, Ipv6PathMtuDiscovery::WANT),
        Fragmentation::Forbidden => (Ipv4PathMtuDiscovery::PROBE, Ipv6PathMtuDiscovery::PROBE),
    };
    match from {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, ipv4)?,
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, ipv6)?,
    }

    for _ in 0..PROBE_COPIES {
        for size in sizes {
            let Err(error) = socket.send_to(&payload::probe(nonce, to.ip(), *size), to) else { continue };
            // The probe exceeds the link's MTU, this host's firewall or NIC dropped it, or an earlier probe arrived at
            // a port without a VXLAN device.
            let lost = [Errno::MSGSIZE, Errno::PERM, Errno::NOBUFS, Errno::CONNREFUSED];
            if !Errno::from_io_error(&error).is_some_and(|errno| lost.contains(&errno)) {
                return Err(error);
            }
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// A raw socket that receives a copy of each probe from one host that passes this host's firewall.
#[derive(Debug)]
pub(crate) struct Receiver {
    socket: OwnedFd,
    ipv4: bool,
    port: u16,
    nonce: Nonce,
    sizes: BTreeSet<u16>,
}

impl Receiver {
    pub(crate) fn open(from: IpAddr, port: u16, nonce: Nonce) -> io::Result<Self> {
        let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(family, SocketType::RAW, flags, Some(ipproto::UDP))?;

        // Without a filter, the peer's overlay traffic would fill the socket's buffer and displace the probes.
        SockRef::from(&socket).attach_filter(&payload::filter(from.is_ipv4(), nonce))?;
        connect(&socket, &SocketAddr::new(from, 0))?;
        // Make room for all copies of jumbo probes (best effort).
        let _ = sockopt::set_socket_recv_buffer_size(&socket, 1 << 20);
        Ok(Self { socket, ipv4: from.is_ipv4(), port, nonce, sizes: BTreeSet::new() })
    }

    /// Returns the sizes of all probes that have arrived so far, in bytes.
    pub(crate) fn sizes(&mut self) -> &BTreeSet<u16> {
        let mut buffer = vec![0; MAX_PACKET_BYTES];
        for _ in 0..MAX_PACKETS_PER_READ {
            match recv(&self.socket, &mut buffer[..], RecvFlags::empty()) {
                Ok((length, _)) => {
                    if let Some(size) = payload::read(&buffer[..length], self.ipv4, self.port, self.nonce) {
                        self.sizes.insert(size);
                    }
                }
                Err(Errno::AGAIN) => break,
                // A connected raw socket also reports the ICMP errors of other UDP traffic to the peer.
                Err(_) => {}
            }
        }
        &self.sizes
    }
}
