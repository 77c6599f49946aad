//! Encodes and decodes netlink attributes by number (netlink(7)), where netlink-packet-route has no type for a message,
//! is too slow, or would reject a whole message because of one attribute that it does not expect.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{EmitWriter, Emitable, EncodeError, NetlinkMessagePayload, NlaBuffer, append_bytes};
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{RecvFlags, recvfrom};

/// The type of an acknowledgment or an error.
pub(crate) const NLMSG_ERROR: u16 = libc::NLMSG_ERROR as u16;
/// The type of the message that ends a dump.
pub(crate) const NLMSG_DONE: u16 = libc::NLMSG_DONE as u16;

/// An encoded request, without its `nlmsghdr`.
#[derive(Debug)]
pub struct Request {
    kind: u16,
    payload: Vec<u8>,
}

impl Request {
    /// Creates a request with this message type. `payload` is its fixed header, and any attributes so far.
    pub fn new(kind: u16, payload: impl Into<Vec<u8>>) -> Self {
        Self { kind, payload: payload.into() }
    }

    /// Appends an attribute.
    #[must_use]
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        put(&mut self.payload, kind, value);
        self
    }
}

impl NetlinkMessagePayload for Request {
    fn message_type(&self) -> u16 {
        self.kind
    }
}

impl Emitable for Request {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> Result<(), EncodeError> {
        append_bytes(out, &self.payload);
        Ok(())
    }
}

/// Replaces the contents of `buffer` with the kernel's next datagram. Fails with `EMSGSIZE` if that exceeds the
/// buffer's capacity. Unlike netlink-sys, this does not need a buffer that has been filled with zeros.
pub(crate) fn receive(socket: &netlink_sys::Socket, buffer: &mut Vec<u8>, flags: RecvFlags) -> io::Result<()> {
    loop {
        buffer.clear();
        let (kept, length, from) =
            retry_on_intr(|| recvfrom(socket, spare_capacity(buffer), flags | RecvFlags::TRUNC))?;
        // Ignore messages that are not from the kernel, whose port is 0.
        if from.and_then(|from| SocketAddrNetlink::try_from(from).ok()).is_some_and(|from| from.pid() == 0) {
            return if length > kept { Err(Errno::MSGSIZE.into()) } else { Ok(()) };
        }
    }
}

/// Appends an attribute to `bytes`.
pub(crate) fn put(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    bytes.extend((4 + value.len() as u16).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Appends an attribute with an IP address to `bytes`.
pub(crate) fn put_address(bytes: &mut Vec<u8>, kind: u16, address: IpAddr) {
    match address {
        IpAddr::V4(address) => put(bytes, kind, &address.octets()),
        IpAddr::V6(address) => put(bytes, kind, &address.octets()),
    }
}

/// Returns the attributes up to the first malformed one. `NlasIterator` would reject all of them instead.
pub(crate) fn buffers(mut attributes: &[u8]) -> impl Iterator<Item = NlaBuffer<'_>> {
    std::iter::from_fn(move || {
        if attributes.is_empty() {
            // Return early, because `new` would format an error message for the normal end of input.
            return None;
        }
        let attribute = NlaBuffer::new(attributes).ok()?;
        attributes = attributes.get(usize::from(attribute.length()).next_multiple_of(4)..).unwrap_or_default();
        Some(attribute)
    })
}

/// Returns the type and value of each attribute, up to the first malformed one. Types have no `NLA_F_*` flags.
pub(crate) fn each(attributes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    buffers(attributes).map(|attribute| (attribute.kind_bare(), attribute.value()))
}

/// Returns the value of the first attribute of type `kind`.
pub fn find(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    each(attributes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Finds an attribute whose value is `N` bytes long.
pub fn fixed<const N: usize>(attributes: &[u8], kind: u16) -> Option<[u8; N]> {
    find(attributes, kind)?.try_into().ok()
}

/// Reads a native-endian number at a byte offset in a header or a value.
pub fn number_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().copied().map(u32::from_ne_bytes)
}

/// Parses 4 bytes as an IPv4 address or 16 bytes as an IPv6 address.
pub fn address(value: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(value) {
        return Some(octets.into());
    }
    <[u8; 16]>::try_from(value).ok().map(IpAddr::from)
}

/// Reads a C string. Invalid UTF-8 is replaced, because other processes can set these strings.
pub fn text(value: &[u8]) -> String {
    let end = value.iter().position(|byte| *byte == 0).unwrap_or(value.len());
    String::from_utf8_lossy(&value[..end]).into_owned()
}

/// Returns the `AF_*` number of an address.
pub fn family(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}
