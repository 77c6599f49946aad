//! Follows "packet too big" errors for a probe, without letting them change the path MTU that applications use.
//!
//! The kernel would cache the lower MTU for ten minutes, and TCP would announce smaller segments meanwhile. That hides
//! the very fault that the probe looks for.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use explain::observation::Flow;
use packet::icmp::{self, ErrorMessage};
use packet::{IpPacket, Transport};
use rustix::io::Errno;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto};

use crate::path::tables;

/// The most ICMP messages to read at once, which ends the reading even under a flood.
const MAX_MESSAGES: usize = 256;
/// The least MTU of any link (RFC 791).
const MIN_MTU: u32 = 68;

/// Sends ICMP messages that must not be fragmented on a connected raw socket.
pub(crate) struct Discovery<'a> {
    socket: &'a OwnedFd,
    flow: &'a Flow,
    /// For IPv4, a socket that receives the errors of routers.
    errors: Option<OwnedFd>,
    initial: u32,
    lowest: u32,
}

impl<'a> Discovery<'a> {
    pub(crate) fn start(socket: &'a OwnedFd, flow: &'a Flow) -> Result<Self, Errno> {
        let initial = known(socket, flow)?;
        if flow.destination.is_ipv6() {
            sockopt::set_ipv6_mtu_discover(socket, Ipv6PathMtuDiscovery::DO)?;
            return Ok(Self { socket, flow, errors: None, initial, lowest: initial });
        }

        // This mode caches nothing (`ip_sk_accept_pmtu`), but does not set "don't fragment" either, so `send` does.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let errors = net::socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::ICMP))?;
        sockopt::set_ip_mtu_discover(&errors, Ipv4PathMtuDiscovery::INTERFACE)?;
        sockopt::set_ip_mtu_discover(socket, Ipv4PathMtuDiscovery::INTERFACE)?;
        include_header(socket)?;
        Ok(Self { socket, flow, errors: Some(errors), initial, lowest: initial })
    }

    pub(crate) fn send(&self, message: &[u8]) -> Result<usize, Errno> {
        let IpAddr::V4(destination) = self.flow.destination.ip() else {
            return net::send(self.socket, message, SendFlags::empty());
        };

        let packet = icmp::unfragmentable(destination, sockopt::ip_ttl(self.socket)? as u8, message);
        net::send(self.socket, &packet, SendFlags::empty())
    }

    /// Returns the path MTU, given the errors that have arrived so far.
    pub(crate) fn mtu(&mut self) -> Result<u32, Errno> {
        self.lowest = self.lowest.min(known(self.socket, self.flow)?);
        let Some(errors) = &self.errors else { return Ok(self.lowest) };

        let mut buffer = [0u8; 160];
        for _ in 0..MAX_MESSAGES {
            let Ok((length, _)) = net::recv(errors, &mut buffer[..], RecvFlags::empty()) else { break };
            if let Some(reported) = reported_mtu(&buffer[..length], self.flow.mark) {
                self.lowest = self.lowest.min(reported);
            }
        }
        Ok(self.lowest)
    }
}

impl Drop for Discovery<'_> {
    fn drop(&mut self) {
        // IPv6 caches the MTU whatever the socket's mode (`icmpv6_err`), but can delete a single entry.
        if self.flow.destination.is_ipv6() && self.mtu().is_ok_and(|mtu| mtu < self.initial) {
            let _ = tables::forget_ipv6_path_mtu(self.flow);
        }
    }
}

/// Returns the path MTU that the kernel has for a connected socket.
pub(crate) fn known(socket: &OwnedFd, flow: &Flow) -> Result<u32, Errno> {
    // The socket keeps its route, and a router's error does not update that of a raw IPv6 socket.
    net::connect(socket, &flow.destination)?;
    let mtu = if flow.destination.is_ipv6() { sockopt::ipv6_mtu(socket)? } else { sockopt::ip_mtu(socket)? };
    Ok(mtu.min(u16::MAX.into()))
}

fn include_header(socket: &OwnedFd) -> Result<(), Errno> {
    let on: libc::c_int = 1;
    let value = (&raw const on).cast();
    let length = size_of_val(&on) as libc::socklen_t;
    // SAFETY: the pointer and the length describe `on`, which the kernel only reads.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_HDRINCL, value, length) };
    if result == 0 { Ok(()) } else { Err(Errno::NOPROTOOPT) }
}

/// Returns the MTU in a "fragmentation needed" error about an echo request with the identifier `mark` (RFC 1191).
fn reported_mtu(bytes: &[u8], mark: u16) -> Option<u32> {
    let error = ErrorMessage::parse(&IpPacket::parse(bytes)?)?;
    let is_probe = matches!(error.quoted.transport(), Transport::Echo { reply: false, id, .. } if id == mark);
    error.mtu.filter(|mtu| is_probe && *mtu >= MIN_MTU)
}
