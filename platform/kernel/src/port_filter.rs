//! The interface to a loaded [port filter](plan::port_filter).

use plan::port_filter::maps::Key;
use plan::port_filter::{Attachment, Reason};

use crate::Error;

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
    /// The port shares the tables of its `predecessor`, if that has any of the same layout. Otherwise, if it
    /// `has_connections`, the program guesses their direction for ten minutes.
    fn track(&self, port: u16, predecessor: Option<Attachment>, has_connections: bool) -> Result<(), Error>;

    /// Deletes a port's flow tables, if it has any.
    fn untrack(&self, port: u16) -> Result<(), Error>;

    /// Returns the number of frames that the program has dropped for `reason`.
    fn drops(&self, reason: Reason) -> Result<u64, Error>;
}
