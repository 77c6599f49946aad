//! A blocking netlink socket for requests and dumps.

mod batch;

use std::io;
use std::os::fd::AsFd;

use libc::{NETLINK_GENERIC, NETLINK_ROUTE};
use model::NamespaceId;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_ACK_TLVS, NLM_F_CAPPED, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader,
    NetlinkMessagePayload,
};
use netlink_sys::SocketAddr;
use rustix::net::RecvFlags;

use crate::Error;
use crate::sys::netlink::{self, NLMSG_DONE, NLMSG_ERROR};

/// The maximum size of a dump datagram (net/netlink/af_netlink.c, `netlink_dump`).
const MAX_DATAGRAM_BYTES: usize = 32 * 1024;

/// The buffer size for an acknowledgment: its header, the errno, the request's header and an error message.
const MAX_ACK_BYTES: usize = 1024;

/// The maximum number of attempts at a dump that concurrent changes interrupt (NLM_F_DUMP_INTR).
const MAX_DUMP_ATTEMPTS: usize = 64;

/// The number of bytes that one socket may receive from a namespace that a user without privileges controls.
const USER_BUDGET_BYTES: usize = 1 << 20;

/// NLMSGERR_ATTR_MSG of linux/netlink.h.
const EXTACK_MESSAGE: u16 = 1;

/// The size of the errno at the start of an acknowledgment.
const ERRNO_BYTES: usize = 4;

/// A netlink error, without the context of the failed operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkError {
    /// The positive error number.
    pub errno: i32,
    /// The kernel's error message (NLMSGERR_ATTR_MSG), if any.
    pub extack: Option<String>,
}

impl NetlinkError {
    pub(crate) fn of(errno: i32) -> Self {
        Self { errno, extack: None }
    }

    pub(crate) fn with_op(self, op: impl Into<String>) -> Error {
        Error::Rejected { op: op.into(), errno: self.errno, extack: self.extack }
    }
}

impl From<io::Error> for NetlinkError {
    fn from(error: io::Error) -> Self {
        Self::of(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

/// A netlink socket, tied to the namespace in which it was opened.
pub struct Socket {
    inner: netlink_sys::Socket,
    sequence: u32,
    outgoing: Vec<u8>,
    incoming: Vec<u8>,
    /// Whether a request was interrupted, so that stale responses may be queued.
    broken: bool,
    /// The number of bytes that the socket may still receive, if that is limited.
    budget: Option<usize>,
}

impl Socket {
    /// Opens an rtnetlink socket with extended acknowledgments and strict request checking.
    ///
    /// # Errors
    /// Fails if the kernel refuses the socket, as when no file descriptor is left.
    pub fn open() -> Result<Self, NetlinkError> {
        Self::with_protocol(NETLINK_ROUTE)
    }

    /// Opens a generic netlink socket.
    pub(super) fn open_generic() -> Result<Self, NetlinkError> {
        Self::with_protocol(NETLINK_GENERIC)
    }

    fn with_protocol(protocol: i32) -> Result<Self, NetlinkError> {
        let inner = netlink_sys::Socket::new(protocol)?;
        inner.set_ext_ack(true)?;
        inner.set_cap_ack(true)?;
        inner.set_netlink_strict_chk(true)?;
        Ok(Self { inner, sequence: 0, outgoing: Vec::new(), incoming: Vec::new(), broken: false, budget: None })
    }

    /// Limits the size of all responses if a user controls `namespace`, and could fill it with millions of routes.
    pub(super) fn limited_for(self, namespace: Option<&NamespaceId>) -> Self {
        let is_user_controlled = namespace.is_some_and(|id| id.user.is_some());
        Self { budget: is_user_controlled.then_some(USER_BUDGET_BYTES), ..self }
    }

    /// Opens a raw socket subscribed to the given multicast groups.
    pub(crate) fn listening(groups: &[u32]) -> Result<netlink_sys::Socket, NetlinkError> {
        let inner = netlink_sys::Socket::new(NETLINK_ROUTE)?;
        inner.bind_auto()?;
        for group in groups {
            inner.add_membership(*group)?;
        }
        Ok(inner)
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken
    }

    fn write(&mut self, message: &impl NetlinkMessagePayload, flags: u16) -> Result<(), NetlinkError> {
        self.outgoing.clear();
        self.outgoing.resize(NetlinkHeader::LEN, 0);
        message
            .emit(&mut self.outgoing)
            .map_err(|error| NetlinkError { errno: libc::EINVAL, extack: Some(error.to_string()) })?;
        self.finish_message(0, message.message_type(), flags);
        Ok(())
    }

    /// Fills in the header of the last outgoing message, which begins at `start`, and pads the message.
    fn finish_message(&mut self, start: usize, kind: u16, flags: u16) {
        self.sequence = self.sequence.wrapping_add(1);
        let length = (self.outgoing.len() - start) as u32;
        let header = &mut self.outgoing[start..start + NetlinkHeader::LEN];
        header[..4].copy_from_slice(&length.to_ne_bytes());
        header[4..6].copy_from_slice(&kind.to_ne_bytes());
        header[6..8].copy_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
        header[8..12].copy_from_slice(&self.sequence.to_ne_bytes());
        self.outgoing.resize(self.outgoing.len().next_multiple_of(4), 0);
    }

    fn send(&mut self) -> Result<(), NetlinkError> {
        self.broken = true;
        self.inner.send_to(&self.outgoing, &SocketAddr::new(0, 0), 0)?;
        Ok(())
    }

    /// Grows the receive buffer to fit any response. This is done lazily because most sockets receive only
    /// acknowledgments.
    fn reserve_buffer(&mut self) {
        self.incoming.clear();
        self.incoming.reserve(MAX_DATAGRAM_BYTES);
    }

    fn receive(&mut self) -> Result<(), NetlinkError> {
        Ok(netlink::receive(&self.inner, &mut self.incoming, RecvFlags::empty())?)
    }

    /// Sends one request and waits for its acknowledgment.
    ///
    /// Requests are not batched, because the kernel continues a batch after a failure, and the saved system call is
    /// only 1% of the cost of a change.
    pub fn request(&mut self, message: impl NetlinkMessagePayload, flags: u16) -> Result<(), NetlinkError> {
        self.incoming.clear();
        self.incoming.reserve(MAX_ACK_BYTES);
        self.collect(&message, flags | NLM_F_ACK, &|_, _| None::<()>)?;
        Ok(())
    }

    /// Requests a single object and parses it with `read`.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, with its errno and message.
    pub fn get<T>(
        &mut self,
        message: impl NetlinkMessagePayload,
        read: impl Fn(u16, &[u8]) -> Option<T>,
    ) -> Result<Option<T>, NetlinkError> {
        self.reserve_buffer();
        let (mut objects, _) = self.collect(&message, NLM_F_ACK, &read)?;
        Ok(objects.pop())
    }

    /// Works like [`Self::get`], for objects such as qdiscs that the kernel returns only as an echoed notification.
    pub(super) fn get_echoed<T>(
        &mut self,
        message: impl NetlinkMessagePayload,
        read: impl Fn(u16, &[u8]) -> Option<T>,
    ) -> Result<Option<T>, NetlinkError> {
        self.reserve_buffer();
        let (mut objects, _) = self.collect(&message, NLM_F_ACK | netlink_packet_core::NLM_F_ECHO, &read)?;
        Ok(objects.pop())
    }

    /// Runs a dump and returns the objects that `read` accepts. Restarts the dump if the table changes during it.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request, or with `EINTR` if the table keeps changing.
    pub fn dump<T>(
        &mut self,
        message: impl NetlinkMessagePayload,
        read: impl Fn(u16, &[u8]) -> Option<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        self.reserve_buffer();
        for _ in 0..MAX_DUMP_ATTEMPTS {
            let (objects, interrupted) = self.collect(&message, NLM_F_DUMP, &read)?;
            if !interrupted {
                return Ok(objects);
            }
        }

        Err(NetlinkError {
            errno: libc::EINTR,
            extack: Some("netlink dump was repeatedly interrupted by concurrent changes".into()),
        })
    }

    fn collect<T>(
        &mut self,
        message: &impl NetlinkMessagePayload,
        flags: u16,
        read: &impl Fn(u16, &[u8]) -> Option<T>,
    ) -> Result<(Vec<T>, bool), NetlinkError> {
        self.write(message, flags)?;
        self.send()?;

        let mut objects = Vec::new();
        let mut interrupted = false;
        loop {
            self.receive()?;
            if let Some(budget) = &mut self.budget {
                *budget = budget.checked_sub(self.incoming.len()).ok_or_else(|| NetlinkError {
                    errno: libc::E2BIG,
                    extack: Some("the namespace has too many interfaces, addresses or routes".into()),
                })?;
            }

            for message in Messages(&self.incoming) {
                if message.sequence_number() != self.sequence {
                    continue;
                }
                interrupted |= message.flags() & NLM_F_DUMP_INTR != 0;
                if matches!(message.message_type(), NLMSG_ERROR | NLMSG_DONE) {
                    self.broken = false;
                    acknowledgment(&message)?;
                    return Ok((objects, interrupted));
                }
                if let Some(object) = read(message.message_type(), message.payload()) {
                    objects.push(object);
                }
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

/// An iterator over the messages in a datagram. Stops at a truncated message.
pub(crate) struct Messages<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Messages<'a> {
    type Item = NetlinkBuffer<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            // Return early, because `new` would format an error message for the normal end of input.
            return None;
        }

        let message = NetlinkBuffer::new(self.0).ok()?;
        let length = (message.length() as usize).next_multiple_of(4).min(self.0.len());
        let (this, rest) = self.0.split_at(length);
        self.0 = rest;
        NetlinkBuffer::new(this).ok()
    }
}

/// Parses the result in an NLMSG_ERROR or NLMSG_DONE message. The payload holds a negative errno, then the original
/// request for NLMSG_ERROR (only its header if capped), then attributes.
pub(super) fn acknowledgment(message: &NetlinkBuffer<&[u8]>) -> Result<(), NetlinkError> {
    let payload = message.payload();
    let code = payload.first_chunk::<ERRNO_BYTES>().copied().map_or(0, i32::from_ne_bytes);
    if code == 0 {
        return Ok(());
    }

    let request_length = if message.message_type() == NLMSG_DONE {
        0
    } else if message.flags() & NLM_F_CAPPED != 0 {
        NetlinkHeader::LEN
    } else {
        netlink::number_at(payload, ERRNO_BYTES)
            .map_or(NetlinkHeader::LEN, |length| (length as usize).next_multiple_of(4))
    };
    let has_attributes = message.flags() & NLM_F_ACK_TLVS != 0;
    let attributes = if has_attributes { payload.get(ERRNO_BYTES + request_length..).unwrap_or_default() } else { &[] };
    let extack = netlink::find(attributes, EXTACK_MESSAGE).map(netlink::text).filter(|text| !text.is_empty());
    Err(NetlinkError { errno: code.saturating_neg(), extack })
}
