//! Opens the descriptors that the unprivileged DNS server needs for one listener.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use model::dns::REDIRECT_MARK;
use socket2::{Domain, SockRef, Socket, Type};

use crate::sys::socket;

/// Binds to `at` in the calling thread's namespace. If that is a Docker container's, `directory` has its file.
pub(super) fn open(at: SocketAddr, directory: Option<OwnedFd>) -> io::Result<Vec<OwnedFd>> {
    // In a container, the same socket also queries the servers on its networks.
    let udp = UdpSocket::bind(if directory.is_some() { (Ipv4Addr::UNSPECIFIED, at.port()).into() } else { at })?;
    // The default buffer holds about 250 queries.
    socket::set_receive_buffer(&udp, 1 << 20)?;
    // Responses count against the buffer while they wait for a neighbor or in a client's queue, so with the default
    // size, one client could stop those of all others. This fails in a user namespace.
    let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&udp, 4 << 20);
    let tcp = TcpListener::bind(at)?;
    let Some(directory) = directory else { return Ok(vec![udp.into(), tcp.into()]) };

    let outgoing = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    outgoing.set_mark(REDIRECT_MARK)?;
    SockRef::from(&udp).set_mark(REDIRECT_MARK)?;
    Ok(vec![udp.into(), tcp.into(), outgoing.into(), directory])
}
