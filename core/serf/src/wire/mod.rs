//! The memberlist wire format.

pub(crate) mod compound;
pub(crate) mod envelope;
pub(crate) mod framer;
pub(crate) mod keyring;
pub(crate) mod lzw;
pub(crate) mod message;
pub(crate) mod push_pull;

/// Message type bytes (memberlist's `net.go`).
pub(crate) mod kind {
    pub(crate) const PING: u8 = 0;
    pub(crate) const INDIRECT_PING: u8 = 1;
    pub(crate) const ACK: u8 = 2;
    pub(crate) const SUSPECT: u8 = 3;
    pub(crate) const ALIVE: u8 = 4;
    pub(crate) const DEAD: u8 = 5;
    pub(crate) const PUSH_PULL: u8 = 6;
    pub(crate) const COMPOUND: u8 = 7;
    pub(crate) const USER: u8 = 8;
    pub(crate) const COMPRESS: u8 = 9;
    pub(crate) const ENCRYPT: u8 = 10;
    pub(crate) const NACK: u8 = 11;
    pub(crate) const HAS_CRC: u8 = 12;
    pub(crate) const ERR: u8 = 13;
    pub(crate) const HAS_LABEL: u8 = 244;
}

/// Maximum size of a stream message in bytes, both before and after decompression. A push/pull for 1,000 hosts needs
/// about 1 MiB; memberlist allows 20 MiB.
pub(crate) const MAX_STREAM_BYTES: usize = 8 << 20;

/// Maximum total decompressed size of one datagram, in bytes.
pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 256 << 10;

/// Maximum length of a member name in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 255;
