//! Tests the enforcement of network policies on overlays and their egress, with real packets.

pub(crate) mod bypasses;
pub(crate) mod frames;
pub(crate) mod lab;
pub(crate) mod lifecycle;
mod multicast;
pub(crate) mod offload;
