//! Why a member cannot start, or do as asked.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use thiserror::Error;

/// Why a member cannot start, or do as asked.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// A socket that cannot be opened.
    #[error("failed to listen for gossip on {address} ({protocol}): {source}{}", remedy(source))]
    Bind {
        /// "TCP" or "UDP".
        protocol: &'static str,
        /// Where it should listen.
        address: SocketAddr,
        /// The kernel's reason.
        source: io::Error,
    },
    /// Bound to all addresses, and none is named for others to send to.
    #[error(
        "gossip is bound to the wildcard address {bind} and has no advertise address; hint: set --advertise to an \
         address that other hosts can reach"
    )]
    NoAdvertise {
        /// Where it listens.
        bind: SocketAddr,
    },
    /// Something that the kernel refused.
    #[error("gossip: failed to {operation}: {source}")]
    Kernel {
        /// What was tried.
        operation: &'static str,
        /// The kernel's reason.
        source: io::Error,
    },
    /// A file that cannot be read or written.
    #[error("failed to {operation} {}: {source}", path.display())]
    File {
        /// "read" or "write".
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The kernel's reason.
        source: io::Error,
    },
    /// A keyring file that holds no keyring.
    #[error("invalid keyring file {}: expected a JSON array of base64 keys, primary key first", path.display())]
    KeyringFile {
        /// The file.
        path: PathBuf,
    },
    /// An address to join that does not exist.
    #[error("failed to resolve {address}: {source}")]
    Resolve {
        /// What was given.
        address: String,
        /// The resolver's reason.
        source: io::Error,
    },
    /// The member refuses.
    #[error("gossip: {0}")]
    Serf(#[from] serf::Error),
    /// It was shut down.
    #[error("gossip has been shut down")]
    Stopped,
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; hint: stop the process that is using the port, or choose a different port with --bind"
        }
        io::ErrorKind::AddrNotAvailable => "; hint: set --bind to one of this host's IP addresses",
        _ => "",
    }
}

impl Error {
    pub(crate) fn kernel<E: Into<io::Error>>(operation: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Error::Kernel { operation, source: source.into() }
    }
}
