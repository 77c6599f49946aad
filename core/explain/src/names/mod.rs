//! Finds the addresses of the destination's name, or the reason why it has none.

pub(crate) mod destination;
mod dns;
pub(crate) mod mdns;
mod project;
