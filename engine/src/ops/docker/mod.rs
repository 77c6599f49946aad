//! Operations for Docker's multi-step plugin protocol.
//!
//! Docker requests pools before it creates a network, requests addresses before it creates an endpoint, and moves the
//! link into the container itself. Other runtimes make a single call to [`crate::ops::attach`].

mod accept_ra;
pub(crate) mod binding;
mod definition;
pub(crate) mod endpoint;
mod hold;
pub(crate) mod lease;
pub(crate) mod link;
pub(crate) mod naming;
pub(crate) mod network;
pub(crate) mod pending_pools;
pub(crate) mod pool;
pub(crate) mod ports;
pub(crate) mod release;
pub(crate) mod restore;
pub(crate) mod session;
pub(crate) mod static_address;
pub(crate) mod swaps;
