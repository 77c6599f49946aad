//! Docker asks in steps and does much itself: pools before their network, addresses before their endpoint, and it moves
//! the endpoint's link into the container. What other engines ask is one call ([`crate::ops::endpoint`]).

mod address;
pub(crate) mod endpoint;
pub(crate) mod link;
pub(crate) mod names;
pub(crate) mod network;
pub(crate) mod pending_pools;
pub(crate) mod pool;
