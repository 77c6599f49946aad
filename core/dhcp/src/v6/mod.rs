//! A DHCPv6 client (RFC 8415) that leases one address when the router advertises managed configuration.
//!
//! The endpoint is already up, so requests use its MAC and link-local addresses. Replies are addressed to the endpoint
//! and are captured on their way to its interface.

mod exchange;
#[cfg(feature = "fake")]
pub mod fake;
mod message;

pub use exchange::{Exchange, Goal, Outcome};
pub(crate) use message::options;
pub use message::{Kind, Reply, release};

/// The port that clients listen on.
pub(crate) const CLIENT_PORT: u16 = 546;
/// The port that servers and relays listen on.
pub(crate) const SERVER_PORT: u16 = 547;
