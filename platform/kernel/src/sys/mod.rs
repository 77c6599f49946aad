//! Safe wrappers for the socket calls that rustix lacks, shared by all crates that use packet or netlink sockets.

pub(crate) mod mdns;
pub mod netlink;
mod packet;
pub(crate) mod socket;

pub use mdns::HostMdnsSocket;
pub use packet::{Frame, Interface, PacketSocket};
pub use socket::Instruction;
