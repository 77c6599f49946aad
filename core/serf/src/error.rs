//! Errors for invalid API calls and invalid network input.

use thiserror::Error;

/// A rejected API call or message. The operation that returns an error has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// A message or snapshot could not be decoded.
    #[error("malformed {what}")]
    Malformed {
        /// Description of the malformed element.
        what: &'static str,
    },
    /// A message or field exceeds its size limit.
    #[error("{what} exceeds the limit of {limit} bytes")]
    TooLong {
        /// Description of the oversized element.
        what: &'static str,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// A datagram or stream carries a different cluster label.
    #[error("received label {found:?}, expected {expected:?}; hint: configure the same label on both hosts")]
    Label {
        /// Label in the received message.
        found: String,
        /// Locally configured label.
        expected: String,
    },
    /// No installed key can decrypt the message.
    #[error("no installed key can decrypt the message; hint: configure the same gossip key on both hosts")]
    Undecryptable,
    /// Encryption is enabled on only one side of the connection.
    #[error(
        "encryption is {}; hint: configure a gossip key on both hosts or on neither",
        if *.peer_encrypts {
            "enabled on the peer but not on this host"
        } else {
            "enabled on this host but not on the peer"
        }
    )]
    Encryption {
        /// `true` if the peer has encryption enabled, `false` if the local member does.
        peer_encrypts: bool,
    },
    /// A datagram failed its CRC-32 check.
    #[error("checksum mismatch")]
    Checksum,
    /// A member name is empty, too long or contains control characters.
    #[error("invalid member name {name:?}: must be 1 to {limit} bytes with no control characters")]
    Name {
        /// The rejected name.
        name: String,
        /// Maximum name length in bytes.
        limit: usize,
    },
    /// The advertise address is not a unicast address with a nonzero port.
    #[error("cannot advertise {address}: the address must be reachable from other hosts")]
    Advertise {
        /// The rejected address.
        address: std::net::SocketAddr,
    },
    /// An encryption key is not a valid AES key size.
    #[error("encryption key must be 16, 24 or 32 bytes, not {length}")]
    KeyLength {
        /// Length of the rejected key in bytes.
        length: usize,
    },
    /// No member has the requested name.
    #[error("member {name:?} not found")]
    UnknownMember {
        /// The requested member name.
        name: String,
    },
    /// The limit on streams or keys has been reached.
    #[error("too many {what} (the limit is {limit})")]
    TooMany {
        /// Name of the limited resource, in the plural.
        what: &'static str,
        /// Maximum allowed count.
        limit: usize,
    },
    /// The peer's `cluster` tag identifies a different cluster.
    #[error("the peer belongs to a different cluster")]
    OtherCluster,
    /// The peer replied to a TCP request with an error.
    #[error("the peer rejected the request: {reason:?}")]
    Rejected {
        /// Error message from the peer.
        reason: String,
    },
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

pub(crate) fn malformed<T>(what: &'static str) -> Result<T> {
    Err(Error::Malformed { what })
}
