//! Tests whether the network between two hosts can carry overlay traffic. The test sends small and MTU-sized VXLAN
//! probes, then verifies a TCP transfer through a real VXLAN tunnel.
//!
//! A [`Session`] runs the test against a peer's [`Responder`]. The caller carries the [`Request`]s between them, on an
//! authenticated channel. The responder observes probes on a raw socket, which receives a copy of each packet that
//! passes the firewall and does not interfere with VXLAN devices. Probes use the highest VNI and an experimental
//! EtherType, so no device accepts them.

#![forbid(unsafe_code)]

mod client;
mod payload;
mod probes;
mod protocol;
mod responder;
mod tunnel;

pub use client::{COMMON_MTUS, Error, Query, Session};
pub use plan::TestEnd;
pub use probes::{Fragmentation, SMALL_PROBE_BYTES};
pub use protocol::Request;
pub use responder::Responder;
pub use tunnel::{OpenTunnel, Tunnel};
