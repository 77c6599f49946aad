//! Follows Docker and Podman.
//!
//! `docker` serves Docker's plugin calls, and reads the API that both runtimes have. `relay` is the separate process
//! that holds the plugin sockets. `expose` gives the chosen containers an address on the LAN.

pub(crate) mod docker;
pub(crate) mod expose;
pub(crate) mod relay;
