//! What the engine tells users and other hosts: events, findings, gossip and queries.

pub(crate) mod events;
pub(crate) mod findings;
pub(crate) mod gossip;
pub(crate) mod queries;
pub(crate) mod repairs;
