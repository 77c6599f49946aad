//! Relays multicast DNS between the DNS server and the host's own programs, such as Avahi.
//!
//! A macvlan or ipvlan interface and its parent do not hear each other. The raw socket that bridges this gap could send
//! anything from the host, so it stays in the daemon, which passes on only mDNS datagrams and does not parse them.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::{io, thread};

use kernel::sys::HostMdnsSocket;
use model::LinkName;
use model::mdns::{GROUP_IPV4, PORT};
use packet::{UdpFrame, ethertype};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair};

/// How often an idle relay looks for a parent interface that has been replaced.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

const ETHERNET_HEADER_BYTES: usize = 14;

/// The size of a jumbo frame.
const MAX_FRAME_BYTES: usize = 9216;

struct Relay {
    server: OwnedFd,
    parent: LinkName,
    host: Option<HostMdnsSocket>,
    /// The source of the host's latest message, which is the only address that the server may send unicasts to.
    host_address: Option<Ipv4Addr>,
}

/// Starts a relay on `parent`, and returns the DNS server's end. The relay stops when that is closed.
pub(super) fn start(parent: LinkName) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (server, other_end) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let relay = Relay { server, parent, host: None, host_address: None };
    thread::Builder::new().name("mdns-relay".into()).spawn(move || relay.run())?;
    Ok(other_end)
}

impl Relay {
    fn run(mut self) {
        let mut buffer = vec![0; MAX_FRAME_BYTES];
        loop {
            if !self.host.as_ref().is_some_and(HostMdnsSocket::is_current) {
                // The interface is missing, which `check` reports.
                self.host = HostMdnsSocket::open(self.parent.as_str()).ok();
            }

            let mut sockets = vec![PollFd::new(&self.server, PollFlags::IN)];
            if let Some(host) = &self.host {
                sockets.push(PollFd::new(host, PollFlags::IN));
            }
            // The reads report any error.
            let _ = poll(&mut sockets, Some(&CHECK_INTERVAL));

            match recv(&self.server, &mut buffer[..], RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN | Errno::INTR) => {}
                Ok((0, _)) | Err(_) => return,
                Ok((length, _)) => self.pass_to_host(&buffer[..length]),
            }
            self.pass_to_server(&mut buffer);
        }
    }

    fn pass_to_host(&self, frame: &[u8]) {
        let Some(host) = &self.host else { return };
        let Some(frame) = UdpFrame::parse(frame) else { return };
        let IpAddr::V4(to) = frame.destination.ip() else { return };

        let is_allowed = frame.destination == (GROUP_IPV4, PORT).into() || Some(to) == self.host_address;
        if is_allowed && frame.source.port() == PORT {
            let local = UdpFrame { hop_limit: 0, ..frame }.build();
            // A firewall that rejects mDNS on the host is the operator's choice.
            let _ = host.send(&local[ETHERNET_HEADER_BYTES..], to);
        }
    }

    fn pass_to_server(&mut self, buffer: &mut [u8]) {
        let Some(host) = &self.host else { return };
        let (header, packet) = buffer.split_at_mut(ETHERNET_HEADER_BYTES);
        let Ok(length) = host.receive(packet) else { return };
        header.fill(0);
        header[ETHERNET_HEADER_BYTES - 2..].copy_from_slice(&ethertype::IPV4.to_be_bytes());

        let bytes = &buffer[..ETHERNET_HEADER_BYTES + length];
        if let Some(frame) = UdpFrame::parse(bytes)
            && let IpAddr::V4(source) = frame.source.ip()
            && frame.destination.port() == PORT
        {
            self.host_address = Some(source);
            // A server that is not reading loses the message, as it would lose one from the LAN.
            let _ = send(&self.server, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}
