//! Sans-I/O clients for DHCPv4 (RFC 2131) and [DHCPv6](v6). The caller supplies frames and the current time.
//!
//! The DHCPv4 client acts for an endpoint whose interface does not exist yet or belongs to a container. It therefore
//! broadcasts from the endpoint's MAC address and accepts both broadcast and unicast replies.
//!
//! Leases are extended with INIT-REBOOT requests. The reply to a normal renewal is unicast to the leased address (RFC
//! 2131 section 4.1), so it would reach the container, and the daemon cannot always observe it.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//!
//! use model::{LeaseClient, MacAddr, Timestamp};
//! use trunkline_dhcp::{Action, Exchange, Goal, Outcome, StateMachine};
//!
//! let mac = MacAddr([2, 0, 0, 0, 0, 7]);
//! let timeout = Duration::from_secs(10);
//! let mut exchange = Exchange::new(LeaseClient::new(mac, mac), Goal::Obtain(None), 0x1234, Timestamp(0), timeout);
//!
//! // The caller sends the frame, and passes what arrives during the wait to `handle_frame`.
//! assert!(matches!(exchange.poll(Duration::ZERO), Action::Send(_)));
//! assert!(matches!(exchange.poll(Duration::ZERO), Action::Wait(_)));
//! assert_eq!(exchange.poll(timeout), Action::Done(Outcome::TimedOut(None)));
//! ```

#![forbid(unsafe_code)]

mod client;
mod describe;
mod exchange;
#[cfg(feature = "fake")]
pub mod fake;
mod offer;
mod options;
mod policy;
mod request;
pub mod v6;

pub use client::stable_mac;
pub use describe::describe;
pub use exchange::{Action, Disposition, Exchange, Goal, Outcome, Refusal, StateMachine};
pub use offer::{Reply, ReplyKind, Unusable, is_host};
pub use policy::Policy;
pub use request::{decline, release};

/// The port that clients listen on.
const CLIENT_PORT: u16 = 68;
/// The port that servers and relays listen on.
pub const SERVER_PORT: u16 = 67;
