//! Builds frames. The filter reads no checksums, so they have none.

use std::net::{IpAddr, SocketAddr};

use model::MacAddr;
use policy::{Identity, Workload};

pub(super) const MAC: MacAddr = MacAddr([0x02, 0x42, 10, 9, 0, 2]);

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

pub(super) const FIN: u8 = 0x01;
pub(super) const SYN: u8 = 0x02;
pub(super) const ACK: u8 = 0x10;

pub(super) fn identity(name: &str, labels: &[(&str, &str)]) -> Identity {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let container = Workload { name: name.into(), namespace: "default".into(), labels };
    Identity { network: "a".into(), container: Some(container) }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// Builds a frame from [`MAC`].
pub(super) fn ethernet(ethertype: u16, payload: &[u8]) -> Vec<u8> {
    [&[2, 0, 0, 0, 0, 1][..], &MAC.0, &ethertype.to_be_bytes(), payload].concat()
}

#[derive(Debug, Clone)]
pub(super) struct Packet {
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) protocol: u8,
    /// The flags of a TCP segment.
    pub(super) flags: u8,
    /// The IP payload, if it is not a header with the ports.
    pub(super) payload: Option<Vec<u8>>,
    /// The ID and the offset in units of 8 bytes, if more fragments follow.
    pub(super) fragment: Option<(u16, u16)>,
}

impl Packet {
    pub(super) fn new(protocol: u8, source: SocketAddr, destination: SocketAddr) -> Self {
        Self { source, destination, protocol, flags: SYN, payload: None, fragment: None }
    }

    /// Builds an ICMP or ICMPv6 message of this type. `body` follows the first eight bytes.
    pub(super) fn icmp(kind: u8, source: IpAddr, destination: IpAddr, body: &[u8]) -> Self {
        let protocol = if source.is_ipv4() { 1 } else { 58 };
        let payload = Some([&[kind, 0, 0, 0, 0, 7, 0, 0], body].concat());
        Self { payload, ..Self::new(protocol, (source, 0).into(), (destination, 0).into()) }
    }

    pub(super) fn with(&self, flags: u8) -> Self {
        Self { flags, ..self.clone() }
    }

    pub(super) fn reply(&self) -> Self {
        Self { source: self.destination, destination: self.source, ..self.with(ACK) }
    }

    /// Returns the IP packet.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let ports = [self.source.port().to_be_bytes(), self.destination.port().to_be_bytes()].concat();
        let header = [&ports[..], &[0; 8], &[0x50, self.flags], &[0; 6]].concat();
        let payload = self.payload.clone().unwrap_or(header);
        let addresses = [octets(self.source.ip()), octets(self.destination.ip())].concat();
        let (id, offset) = self.fragment.unwrap_or_default();
        let has_more = u16::from(self.fragment.is_some());

        if self.source.is_ipv4() {
            let fields = [20 + payload.len() as u16, id, has_more << 13 | offset].map(u16::to_be_bytes).concat();
            return [&[0x45, 0][..], &fields, &[64, self.protocol, 0, 0], &addresses, &payload].concat();
        }

        let mut next_header = self.protocol;
        let mut extension = Vec::new();
        if self.fragment.is_some() {
            extension = [[next_header, 0], (offset << 3 | has_more).to_be_bytes(), [0, 0], id.to_be_bytes()].concat();
            next_header = 44;
        }
        let length = ((extension.len() + payload.len()) as u16).to_be_bytes();
        [&[0x60, 0, 0, 0][..], &length, &[next_header, 255], &addresses, &extension, &payload].concat()
    }

    pub(super) fn frame(&self) -> Vec<u8> {
        ethernet(if self.source.is_ipv4() { 0x0800 } else { 0x86dd }, &self.bytes())
    }
}
