//! The VXLAN header (RFC 7348 section 5), for which etherparse has no type.

use etherparse::{EtherType, Ethernet2Header};
use model::MacAddr;

/// The first word of the header, in which only the flag for a valid VNI is set.
const FLAGS: [u8; 4] = [8, 0, 0, 0];

/// The size of the VXLAN header and the inner Ethernet header, in bytes.
pub const HEADERS_LEN: usize = 8 + Ethernet2Header::LEN;

/// Builds the start of a UDP payload: the VXLAN header with the low 24 bits of `vni`, and the inner Ethernet header.
pub fn headers(vni: u32, source: MacAddr, destination: MacAddr, ethertype: u16) -> Vec<u8> {
    let inner = Ethernet2Header { source: source.0, destination: destination.0, ether_type: EtherType(ethertype) };
    [&FLAGS[..], &(vni << 8).to_be_bytes(), &inner.to_bytes()].concat()
}

/// Returns the VNI and the inner frame, if a UDP payload starts with a VXLAN header.
pub fn parse(payload: &[u8]) -> Option<(u32, &[u8])> {
    let (&word, frame) = payload.strip_prefix(&FLAGS)?.split_first_chunk()?;
    Some((u32::from_be_bytes(word) >> 8, frame))
}
