//! What the engine is made of, besides its state: each part has its own data and its own lock, and knows no other.

pub(crate) mod counters;
pub(crate) mod events;
pub(crate) mod gossip;
pub(crate) mod held_ports;
pub(crate) mod intent;
pub(crate) mod lan;
pub(crate) mod lans;
pub(crate) mod locks;
pub(crate) mod peer_queries;
pub(crate) mod reachability;
pub(crate) mod this_host;
pub(crate) mod threads;
