//! Probe packets: VXLAN (RFC 7348) carrying an Ethernet frame that no device accepts.

use std::net::IpAddr;

use model::MacAddr;
use packet::{RawUdp, vxlan};
use socket2::SockFilter;

use crate::underlay::protocol::Nonce;

/// Probes use the highest VNI, because networks are allocated VNIs in ascending order.
const VNI: u32 = 0xff_ffff;

/// Local Experimental EtherType 1 (IEEE Std 802).
const ETHERTYPE: u16 = 0x88b5;

/// Locally administered addresses for the inner frame.
const SOURCE: MacAddr = MacAddr([2, 0, 0, 0, 0, 2]);
const DESTINATION: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

const MAGIC: &[u8; 8] = b"trunkchk";
const UDP: usize = 8;

/// Size of the TCP transfer in bytes, and the most that a responder echoes.
pub(crate) const TRANSFER_BYTES: usize = 256 * 1024;

/// Minimum UDP payload of a probe in bytes: the headers, magic value and nonce.
const MIN_PAYLOAD_BYTES: usize = vxlan::HEADERS_LEN + MAGIC.len() + size_of::<Nonce>();

/// Returns the size in bytes of an IP header without options.
fn ip_header(family: IpAddr) -> usize {
    if family.is_ipv4() { 20 } else { 40 }
}

/// Builds the UDP payload of a probe whose IP packet is `size` bytes long, or the minimum probe size if larger.
pub(crate) fn probe(nonce: Nonce, to: IpAddr, size: u16) -> Vec<u8> {
    let length = usize::from(size).saturating_sub(ip_header(to) + UDP).max(MIN_PAYLOAD_BYTES);
    let mut payload = vxlan::headers(VNI, SOURCE, DESTINATION, ETHERTYPE);
    payload.extend(MAGIC);
    payload.extend(nonce.to_be_bytes());
    payload.resize(length, 0xa5);
    payload
}

/// Returns the IP packet size of a probe received on a raw socket, or `None` if the packet does not match `port` and
/// `nonce`. Raw sockets include the IP header for IPv4 but not for IPv6.
pub(crate) fn read(bytes: &[u8], ipv4: bool, port: u16, nonce: Nonce) -> Option<u16> {
    let datagram = RawUdp::parse(bytes, ipv4)?;
    let marker = datagram.payload.get(vxlan::HEADERS_LEN..MIN_PAYLOAD_BYTES)?;
    if datagram.port != port || marker.strip_prefix(MAGIC)? != nonce.to_be_bytes() {
        return None;
    }
    u16::try_from(datagram.size).ok()
}

/// Builds a classic BPF program for a raw socket that accepts only packets with the low half of `nonce` in its place.
pub(crate) fn filter(ipv4: bool, nonce: Nonce) -> [SockFilter; 5] {
    // Opcodes from linux/bpf_common.h.
    const INDEX_FROM_IP_HEADER: u16 = 0xb1;
    const INDEX_FROM_CONSTANT: u16 = 0x01;
    const LOAD_WORD_INDEXED: u16 = 0x40;
    const JUMP_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;

    [
        SockFilter::new(if ipv4 { INDEX_FROM_IP_HEADER } else { INDEX_FROM_CONSTANT }, 0, 0, 0),
        SockFilter::new(LOAD_WORD_INDEXED, 0, 0, (UDP + MIN_PAYLOAD_BYTES - size_of::<u32>()) as u32),
        SockFilter::new(JUMP_EQUAL, 0, 1, nonce as u32),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

/// Generates the pseudorandom transfer payload, using xorshift64 seeded with the nonce.
pub(crate) fn pattern(nonce: Nonce, length: usize) -> Vec<u8> {
    let mut state = nonce | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_be_bytes());
    }
    bytes.truncate(length);
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn received(nonce: Nonce, to: IpAddr, size: u16, port: u16) -> Vec<u8> {
        let payload = probe(nonce, to, size);
        let mut bytes = if to.is_ipv4() { [&[0x45][..], &[0; 19]].concat() } else { Vec::new() };
        bytes.extend([0, 1]);
        bytes.extend(port.to_be_bytes());
        bytes.extend([0; 4]);
        bytes.extend(payload);
        bytes
    }

    #[test]
    fn read_returns_ip_packet_size_of_matching_probes() {
        for to in ["192.0.2.1", "2001:db8::1"] {
            let to: IpAddr = to.parse().unwrap();
            for size in [128, 576, 1450, 1500, 9000] {
                let bytes = received(7, to, size, 4789);
                assert_eq!(read(&bytes, to.is_ipv4(), 4789, 7), Some(size), "{to}");
                assert_eq!(read(&bytes, to.is_ipv4(), 4788, 7), None);
                assert_eq!(read(&bytes, to.is_ipv4(), 4789, 8), None);
            }
        }
    }

    proptest! {
        #[test]
        fn read_never_panics_on_arbitrary_input(bytes: Vec<u8>, ipv4: bool) {
            let _ = read(&bytes, ipv4, 4789, 1);
        }
    }
}
