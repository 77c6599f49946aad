//! Opens the descriptors that the unprivileged DNS server needs for one listener.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use model::dns::{DnsListener, REDIRECT_MARK};
use socket2::{Domain, SockRef, Socket, Type};

use crate::sys::socket;

/// Binds `listener` in the calling thread's namespace. In a container, `directory` is passed on with the sockets.
pub(super) fn open(listener: &DnsListener, directory: Option<OwnedFd>) -> io::Result<Vec<OwnedFd>> {
    let udp = bind_udp(listener)?;
    // The default buffer holds about 250 queries.
    socket::set_receive_buffer(&udp, 1 << 20)?;
    // Responses count against the buffer while they wait for a neighbor or in a client's queue, so with the default
    // size, one client could stop those of all others. This fails in a user namespace.
    let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&udp, 4 << 20);
    let tcp = TcpListener::bind(listener.address)?;
    if listener.sandbox.is_none() {
        return Ok(vec![udp.into(), tcp.into()]);
    }

    SockRef::from(&udp).set_mark(REDIRECT_MARK)?;
    let mut outgoing = vec![Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?];
    // One socket cannot take turns between the address families.
    if udp.local_addr()?.is_ipv6() {
        outgoing.push(Socket::new(Domain::IPV6, Type::STREAM.nonblocking(), None)?);
    }
    for socket in &outgoing {
        socket.set_mark(REDIRECT_MARK)?;
    }
    Ok([udp.into(), tcp.into()].into_iter().chain(outgoing.into_iter().map(Into::into)).chain(directory).collect())
}

fn bind_udp(listener: &DnsListener) -> io::Result<UdpSocket> {
    if listener.sandbox.is_none() {
        return UdpSocket::bind(listener.address);
    }

    // In a container, the same socket also queries the servers on its networks. Podman's can have IPv6 addresses,
    // unless the kernel lacks IPv6.
    let port = listener.address.port();
    if listener.is_in_podman()
        && let Ok(socket) = Socket::new(Domain::IPV6, Type::DGRAM, None)
    {
        socket.set_only_v6(false)?;
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
        return Ok(socket.into());
    }
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
}
