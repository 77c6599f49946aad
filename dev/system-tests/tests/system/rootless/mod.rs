//! Attacks by local users on the guard and on the socket for rootless Podman. `matrix::` runs Podman itself.

pub(crate) mod attacks;
pub(crate) mod lab;
pub(crate) mod overlay;
mod socket;
