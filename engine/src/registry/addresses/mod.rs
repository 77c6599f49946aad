//! The part of the registry that knows which addresses exist and which are free. Start with [`allocator`].
//!
//! Nothing here performs I/O.

pub(crate) mod address_space;
pub(crate) mod allocator;
pub(crate) mod contention;
pub(crate) mod excluded_addresses;
pub(crate) mod learned_subnets;
pub(crate) mod overlay_hosts;
pub(crate) mod pools;
