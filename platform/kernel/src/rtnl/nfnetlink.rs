//! Message framing for nfnetlink, which nftables and connection tracking share (linux/netfilter/nfnetlink.h).

use libc::NETLINK_NETFILTER;
use netlink_packet_core::NLM_F_REQUEST;
use netlink_sys::{Socket, SocketAddr};
use rustix::net::RecvFlags;

use super::socket;
use super::socket::{Messages, NetlinkError};
use crate::sys::netlink::{self, NLMSG_DONE, NLMSG_ERROR};

/// The combined length of `nlmsghdr` and `nfgenmsg` in bytes.
const HEADER_LEN: usize = 20;

/// The maximum size of a dump datagram (net/netlink/af_netlink.c, `netlink_dump`).
const MAX_DATAGRAM_BYTES: usize = 32 * 1024;

/// A sequence of encoded netlink attributes.
#[derive(Debug, Clone, Default)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        netlink::put(&mut self.0, kind, value);
        self
    }

    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(super) fn nest(self, kind: u16, within: Self) -> Self {
        self.nest_encoded(kind, &within.0)
    }

    /// Appends nested attributes that are already encoded.
    pub(super) fn nest_encoded(self, kind: u16, within: &[u8]) -> Self {
        const NESTED: u16 = 0x8000;
        self.bytes(kind | NESTED, within)
    }
}

/// An nfnetlink request.
#[derive(Debug, Clone)]
pub(super) struct Message {
    /// The subsystem in the high byte, and the subsystem's message type in the low byte.
    pub(super) kind: u16,
    pub(super) flags: u16,
    /// The protocol family (NFPROTO_*).
    pub(super) family: u8,
    /// The `res_id` field, which names the subsystem of a batch.
    pub(super) resource: u16,
    pub(super) attributes: Attributes,
}

impl Message {
    /// Appends the encoded message to `bytes`.
    pub(super) fn write(&self, sequence: u32, bytes: &mut Vec<u8>) {
        bytes.extend(((HEADER_LEN + self.attributes.0.len()) as u32).to_ne_bytes());
        bytes.extend(self.kind.to_ne_bytes());
        bytes.extend((NLM_F_REQUEST | self.flags).to_ne_bytes());
        bytes.extend(sequence.to_ne_bytes());
        bytes.extend([0; 4]);
        bytes.extend([self.family, 0]);
        bytes.extend(self.resource.to_be_bytes());
        bytes.extend(&self.attributes.0);
    }
}

/// Opens a socket in the calling thread's namespace.
pub(super) fn open() -> Result<Socket, NetlinkError> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    // Keep errors from quoting the request, which can be larger than the receive buffer.
    socket.set_cap_ack(true)?;
    Ok(socket)
}

pub(super) fn send(socket: &Socket, bytes: &[u8]) -> Result<(), NetlinkError> {
    socket.send_to(bytes, &SocketAddr::new(0, 0), 0)?;
    Ok(())
}

/// Receives one datagram.
pub(super) fn receive(socket: &Socket) -> Result<Vec<u8>, NetlinkError> {
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
    netlink::receive(socket, &mut datagram, RecvFlags::empty())?;
    Ok(datagram)
}

/// Sends a dump request or a request with NLM_F_ACK, and calls `each` with the family and attributes of every object in
/// the response.
pub(super) fn request(socket: &Socket, message: &Message, mut each: impl FnMut(u8, &[u8])) -> Result<(), NetlinkError> {
    let mut bytes = Vec::new();
    message.write(1, &mut bytes);
    send(socket, &bytes)?;

    loop {
        for response in Messages(&receive(socket)?) {
            if matches!(response.message_type(), NLMSG_ERROR | NLMSG_DONE) {
                return socket::acknowledgment(&response);
            }
            if let [family, _, _, _, attributes @ ..] = response.payload() {
                each(*family, attributes);
            }
        }
    }
}
