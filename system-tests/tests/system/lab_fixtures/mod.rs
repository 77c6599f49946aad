//! Tests of the `testkit` crate, which the other system tests rely on.

mod daemon;
mod dockerd;
mod network;
mod servers;
