//! The interface to a loaded [port filter](plan::port_filter).

use std::net::SocketAddr;

use model::PortProtocol;
use plan::port_filter::maps::Key;
use plan::port_filter::{Attachment, Reason};

use crate::Error;

/// An open connection of a container, with the addresses and ports that its packets have on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    /// The transport protocol.
    pub protocol: PortProtocol,
    /// The container's end.
    pub own: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
    /// Whether the peer opened the connection.
    pub is_inbound: bool,
}

/// A program and its maps, which start empty. They last as long as this handle, or any tc filter that runs the program.
pub trait PortFilter: Send + Sync {
    /// Returns the kernel's ID of the program, with which [`Kernel::shape`](crate::Kernel::shape) attaches it.
    fn id(&self) -> u32;

    /// Adds or replaces an entry. A packet sees either the old value or the new one.
    fn put(&self, key: &Key, value: &[u8]) -> Result<(), Error>;

    /// Deletes an entry, if it exists.
    fn delete(&self, key: &Key) -> Result<(), Error>;

    /// Gives a port the tables in which the program tracks its flows. Waits for an RCU grace period per table.
    ///
    /// The port shares the tables of its `predecessor`, if that has any of the same layout. Returns whether it does.
    fn track(&self, port: u16, predecessor: Option<Attachment>) -> Result<bool, Error>;

    /// Tells the program who opened the `connections` that are older than a port's flow tables. They still need a rule.
    fn add_flows(&self, port: u16, connections: &[Connection]) -> Result<(), Error>;

    /// Frees a port's expired flows. Of the others, it keeps the 16,384 established TCP connections and the 8,192 other
    /// flows that were used last. Returns the number of deleted flows, and fails if the port has no tables.
    fn trim_flows(&self, port: u16) -> Result<usize, Error>;

    /// Deletes a port's flow tables, if it has any.
    fn untrack(&self, port: u16) -> Result<(), Error>;

    /// Returns the number of frames that the program has dropped for `reason`.
    fn drops(&self, reason: Reason) -> Result<u64, Error>;
}
