//! A DHCPv4 client as a value (RFC 2131): frames and the time go in, frames and the outcome come out.
//!
//! It asks on behalf of an endpoint that has no link yet, or whose link is its container's own. So every question is a
//! broadcast from the endpoint's MAC address, and asks for a broadcast in answer, which reaches whoever listens on the
//! LAN. A lease is extended in the same way, by the question of a client that has restarted (INIT-REBOOT): a server
//! answers a renewal proper to the address itself (RFC 2131 section 4.1), where the container would hear it, and not
//! we.

#![forbid(unsafe_code)]

mod client;
mod exchange;
pub mod fake;
mod offer;
mod request;
pub mod v6;

pub use client::stable_mac;
pub use exchange::{Conversation, Exchange, Goal, Outcome, Turn};
pub use offer::{Reply, ReplyKind, Unusable, is_host};
pub use request::{decline, release};

/// The port that clients listen on.
const CLIENT: u16 = 68;
/// The port that servers and relays listen on.
const SERVER: u16 = 67;
