//! Tests of encrypted overlays. They use wireguard-go if the kernel lacks WireGuard; `vm::encryption` never does.
//!
//! Each test names the reports of other projects whose failure it reproduces.

mod datapath;
mod keys;
mod managed;
mod nat;
