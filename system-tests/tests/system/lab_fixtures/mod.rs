//! Tests of the `lab` crate, which the other system tests rely on.

mod daemon;
mod dockerd;
mod network;
mod servers;
