//! Safe wrappers for the socket calls that rustix lacks, shared by all crates that use packet or netlink sockets.

pub mod netlink;
mod packet;
pub(crate) mod socket;

pub use packet::{Frame, PacketSocket};
pub use socket::Instruction;
