//! What can be wrong with a request, and with bytes that came in.

use thiserror::Error;

/// Why something was refused. Nothing has changed when one of these is returned.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// Bytes off the network, or a snapshot, that are not what they should be.
    #[error("malformed {what}")]
    Malformed {
        /// The part that is wrong.
        what: &'static str,
    },
    /// A part that is longer than is accepted.
    #[error("{what} exceeds the limit of {limit} bytes")]
    TooLong {
        /// The part.
        what: &'static str,
        /// The most, in bytes.
        limit: usize,
    },
    /// A datagram or stream for another cluster.
    #[error("received label {found:?}, expected {expected:?}; hint: configure the same label on both hosts")]
    Label {
        /// What it said.
        found: String,
        /// Ours.
        expected: String,
    },
    /// No key of ours opens it.
    #[error("no installed key can decrypt the message; hint: configure the same gossip key on both hosts")]
    Undecryptable,
    /// One side encrypts, and the other does not.
    #[error(
        "encryption is {}; hint: configure a gossip key on both hosts or on neither",
        if *.theirs { "enabled on the peer but not on this host" } else { "enabled on this host but not on the peer" }
    )]
    Encryption {
        /// Whether it is they who encrypt.
        theirs: bool,
    },
    /// A checksum that does not match.
    #[error("checksum mismatch")]
    Checksum,
    /// A name that is no member's name.
    #[error("invalid member name {name:?}: must be 1 to {limit} bytes with no control characters")]
    Name {
        /// What was given.
        name: String,
        /// The most, in bytes.
        limit: usize,
    },
    /// An address that nobody can send to.
    #[error("cannot advertise {address}: the address must be reachable from other hosts")]
    Advertise {
        /// What was given.
        address: std::net::SocketAddr,
    },
    /// A key of a length that AES does not have.
    #[error("encryption key must be 16, 24 or 32 bytes, not {length}")]
    KeyLength {
        /// Of what was given.
        length: usize,
    },
    /// The key is not on the ring.
    #[error("requested key is not in the keyring")]
    UnknownKey,
    /// The key in use cannot be removed.
    #[error("removing the primary key is not allowed; hint: make another key the primary key first")]
    PrimaryKey,
    /// There is no keyring.
    #[error("cannot modify the keyring because encryption is not enabled")]
    NoKeyring,
    /// Nobody of that name is known.
    #[error("member {name:?} not found")]
    UnknownMember {
        /// The name.
        name: String,
    },
    /// The query's time is over.
    #[error("query {name:?} expired before the response was sent")]
    QueryOver {
        /// The query's name.
        name: String,
    },
    /// Too much at once.
    #[error("too many {what} (the limit is {limit})")]
    TooMany {
        /// Of what.
        what: &'static str,
        /// The most.
        limit: usize,
    },
    /// This member has left, or is leaving.
    #[error("this member has left the cluster")]
    Left,
    /// A host of another cluster, by its tags.
    #[error("the peer belongs to a different cluster")]
    OtherCluster,
    /// The other side of a stream said so.
    #[error("the peer rejected the request: {reason:?}")]
    Refused {
        /// Its words.
        reason: String,
    },
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

pub(crate) fn malformed<T>(what: &'static str) -> Result<T> {
    Err(Error::Malformed { what })
}
