//! Read-only rtnetlink requests in the calling thread's namespace (rtnetlink(7)).
//!
//! Attributes are picked by number instead of being parsed into typed messages, which fails as a whole if a new kernel
//! or an unusual interface has one attribute that the parser does not expect.

use explain::observation::Mac;
use kernel::raw::{NetlinkError, Socket};
use netlink_packet_core::{NetlinkSerializable, NlasIterator};
use std::io;
use std::net::IpAddr;

pub(crate) struct Request {
    kind: u16,
    /// The length of the fixed header, which the responses have too.
    header: usize,
    bytes: Vec<u8>,
}

/// A response: its fixed header and its attributes.
pub(crate) type Message<'a> = (&'a [u8], Attributes<'a>);

impl Request {
    pub(crate) fn new(kind: u16, header: &[u8]) -> Self {
        Self { kind, header: header.len(), bytes: header.to_vec() }
    }

    pub(crate) fn with(mut self, attribute: u16, value: &[u8]) -> Self {
        self.bytes.extend((4 + value.len() as u16).to_ne_bytes());
        self.bytes.extend(attribute.to_ne_bytes());
        self.bytes.extend(value);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    pub(crate) fn get<T>(self, read: impl Fn(Message<'_>) -> Option<T>) -> io::Result<Option<T>> {
        let header = self.header;
        Socket::open().and_then(|mut socket| socket.get(self, |_, bytes| read(split(bytes, header)?))).map_err(to_io)
    }

    pub(crate) fn dump<T>(self, read: impl Fn(Message<'_>) -> Option<T>) -> io::Result<Vec<T>> {
        let header = self.header;
        Socket::open().and_then(|mut socket| socket.dump(self, |_, bytes| read(split(bytes, header)?))).map_err(to_io)
    }
}

fn split(bytes: &[u8], header: usize) -> Option<Message<'_>> {
    bytes.split_at_checked(header).map(|(header, attributes)| (header, Attributes(attributes)))
}

fn to_io(error: NetlinkError) -> io::Error {
    io::Error::from_raw_os_error(error.errno)
}

impl NetlinkSerializable for Request {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.bytes.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.bytes);
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Attributes<'a>(&'a [u8]);

impl<'a> Attributes<'a> {
    pub(crate) fn get(self, kind: u16) -> Option<&'a [u8]> {
        let found = NlasIterator::new(self.0).map_while(Result::ok).find(|attribute| attribute.kind() == kind)?;
        let length = usize::from(found.length());
        found.into_inner().get(4..length)
    }

    pub(crate) fn nested(self, kind: u16) -> Self {
        Self(self.get(kind).unwrap_or_default())
    }

    pub(crate) fn array<const N: usize>(self, kind: u16) -> Option<[u8; N]> {
        self.get(kind)?.try_into().ok()
    }

    pub(crate) fn number(self, kind: u16) -> Option<u32> {
        self.array(kind).map(u32::from_ne_bytes)
    }

    pub(crate) fn text(self, kind: u16) -> String {
        String::from_utf8_lossy(self.get(kind).unwrap_or_default()).trim_end_matches('\0').to_owned()
    }

    pub(crate) fn mac(self, kind: u16) -> Option<Mac> {
        self.array(kind).map(Mac)
    }

    pub(crate) fn address(self, kind: u16) -> Option<IpAddr> {
        self.array::<4>(kind).map(IpAddr::from).or(self.array::<16>(kind).map(IpAddr::from))
    }
}

/// Reads a native-endian number from a header.
pub(crate) fn number_at(header: &[u8], offset: usize) -> Option<u32> {
    header.get(offset..)?.first_chunk().copied().map(u32::from_ne_bytes)
}

pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

pub(crate) fn family(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}
