//! The sockets through which the DNS server speaks multicast DNS with a LAN, and with the host's own responder.

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};

use model::mdns::{GROUP_IPV4, GROUP_IPV6, PORT};
use socket2::{Domain, InterfaceIndexOrAddress, Protocol, Socket, Type};

use super::socket::{self, JUMP_EQUAL, LOAD_BYTE, LOAD_HALF, LOAD_HALF_INDEXED, LOAD_HEADER_LENGTH, RETURN};
use super::{Instruction, PacketSocket};

const UDP: u32 = 17;

/// The offset at which a filter reads the packet type (`SKF_AD_OFF + SKF_AD_PKTTYPE` in linux/filter.h).
const PACKET_TYPE: u32 = 0xffff_f004;

/// Accepts the Ethernet frames with a UDP datagram for the mDNS port.
const LAN_FILTER: [Instruction; 14] = [
    (LOAD_HALF, 0, 0, 12),
    (JUMP_EQUAL, 0, 5, libc::ETH_P_IP as u32),
    (LOAD_BYTE, 0, 0, 23),
    (JUMP_EQUAL, 0, 9, UDP),
    (LOAD_HEADER_LENGTH, 0, 0, 14),
    (LOAD_HALF_INDEXED, 0, 0, 16),
    (JUMP_EQUAL, 5, 6, PORT as u32),
    (JUMP_EQUAL, 0, 5, libc::ETH_P_IPV6 as u32),
    (LOAD_BYTE, 0, 0, 20),
    (JUMP_EQUAL, 0, 3, UDP),
    (LOAD_HALF, 0, 0, 56),
    (JUMP_EQUAL, 0, 1, PORT as u32),
    (RETURN, 0, 0, u32::MAX),
    (RETURN, 0, 0, 0),
];

/// Accepts the IPv4 packets that the host itself sent, except those of a [`HostMdnsSocket`], whose TTL is 0.
const HOST_FILTER: [Instruction; 6] = [
    (LOAD_BYTE, 0, 0, PACKET_TYPE),
    (JUMP_EQUAL, 0, 3, libc::PACKET_LOOPBACK as u32),
    (LOAD_BYTE, 0, 0, 8),
    (JUMP_EQUAL, 1, 0, 0),
    (RETURN, 0, 0, u32::MAX),
    (RETURN, 0, 0, 0),
];

/// Opens a packet socket in the calling thread's namespace that can never receive anything but multicast DNS.
pub(crate) fn open_lan_socket() -> io::Result<PacketSocket> {
    let socket = PacketSocket::open()?;
    socket::set_filter(&socket, LAN_FILTER)?;
    socket.lock_filter()?;
    socket.ignore_outgoing()?;
    socket.set_receive_buffer(1 << 20)?;
    Ok(socket)
}

/// A non-blocking socket that exchanges IPv4 packets with the mDNS programs on one of the host's interfaces.
///
/// It is a raw socket, because binding their port would make them report a second responder, or fail to start.
#[derive(Debug)]
pub struct HostMdnsSocket {
    socket: Socket,
    interface: String,
    index: u32,
    /// Makes a switch that snoops MLD forward the IPv6 group to this host.
    _membership: Option<Socket>,
}

impl HostMdnsSocket {
    /// Opens the socket on `interface`, in the calling thread's namespace.
    ///
    /// # Errors
    /// Fails if the interface does not exist, or without `CAP_NET_RAW`.
    pub fn open(interface: &str) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        let index = rustix::net::netdevice::name_to_index(&socket, interface)?;
        socket::set_filter(&socket, HOST_FILTER)?;
        socket.bind_device(Some(interface.as_bytes()))?;
        // The host's other UDP traffic is then not even copied.
        socket.bind(&SocketAddr::from((GROUP_IPV4, 0)).into())?;
        socket.set_header_included_v4(true)?;
        // Without a member, a packet would leave the host despite its TTL (`__mkroute_output` in net/ipv4/route.c).
        socket.join_multicast_v4_n(&GROUP_IPV4, &InterfaceIndexOrAddress::Index(index))?;

        Ok(Self { socket, interface: interface.into(), index, _membership: join_ipv6(index).ok() })
    }

    /// Returns whether the interface has been neither deleted nor replaced.
    pub fn is_current(&self) -> bool {
        rustix::net::netdevice::name_to_index(&self.socket, &self.interface) == Ok(self.index)
    }

    /// Receives a packet that the host sent to the group, including its IP header, and returns its length.
    ///
    /// # Errors
    /// Fails with `WouldBlock` if there is none.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.socket).read(buffer)
    }

    /// Sends a packet that includes its IP header. With a TTL of 0, a multicast does not leave the host.
    ///
    /// # Errors
    /// Fails if the interface is down, or the host's firewall drops the packet.
    pub fn send(&self, packet: &[u8], to: Ipv4Addr) -> io::Result<()> {
        self.socket.send_to(packet, &SocketAddr::from((to, 0)).into())?;
        Ok(())
    }
}

impl AsFd for HostMdnsSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn join_ipv6(index: u32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
    socket.join_multicast_v6(&GROUP_IPV6, index)?;
    Ok(socket)
}
