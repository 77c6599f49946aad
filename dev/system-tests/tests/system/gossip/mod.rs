//! Tests of gossip, which hosts with an external store run with the distribution's `serf`.

mod agent;
mod events;
