//! Tests whether the network between two hosts can carry overlay traffic. The test sends small and MTU-sized VXLAN
//! probes, then verifies a TCP transfer through a real VXLAN tunnel.
//!
//! [`check_peer`] runs the test against a peer's [`Responder`]. Control messages travel as gossip queries ([`QUERY`]),
//! which tests gossip as well. The responder observes probes on a raw socket, which receives a copy of each packet that
//! passes the firewall and does not interfere with VXLAN devices. Probes use the highest VNI and an experimental
//! EtherType, so no device accepts them. [`measure_path`] sends only the probes, for the daemon's background check.

#![forbid(unsafe_code)]

mod client;
mod packet;
mod path;
mod probes;
mod protocol;
mod responder;
mod tunnel;

pub use client::{COMMON_MTUS, Outcome, Peer, check_gossip, check_peer, check_port};
pub use path::{Path, measure_path};
pub use plan::TestEnd;
pub use protocol::{Request, Start, parse_request, parse_results};
pub use responder::Responder;
pub use tunnel::{OpenTunnel, Tunnel};

/// Name of the gossip query that carries the test's control messages.
pub const QUERY: &str = "trunkline-check";
